"""Measures five nodes in three regions, with tenants that are at home in A.

events   Claims and replays, and then transfers, a restart, two kills and a joining node
kinds    The latency that a gateway adds for each kind of home
"""

from argparse import Namespace

from rig import command
from rig.store import Site

from . import events, kinds

PARTS = {"events": events.measure, "kinds": kinds.measure}


def duration(text: str) -> float:
    seconds = float(text[:-2]) / 1000 if text.endswith("ms") else float(text.removesuffix("s"))
    if not 0 < seconds <= 5:
        raise ValueError(text)
    return seconds


async def measure(options: Namespace) -> bool:
    is_valid = True
    for part in options.parts:
        site = Site(f"homes-{part}", options.logs, round_trips=[2 * options.delay] * 3)
        if invalid := await PARTS[part](options, site):
            print(f"\nInvalid: {invalid}")
            is_valid = False
    return is_valid


if __name__ == "__main__":
    parser = command.parser("homes", __doc__)
    add = parser.add_argument
    add("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    add("--delay", type=duration, default="40ms", help="between regions, one way (default: 40ms)")
    add("--seconds", type=command.positive, default=10, help="of each load")
    add("--megabytes", type=command.positive, default=200, help="of records when a node joins")
    command.run(measure(parser.parse_args()))
