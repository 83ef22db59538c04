"""Sends payments through the shipped load balancers while a region fails, and prints a table.

Each load balancer has two streams of clients: one reaches it directly, and one through a global
load balancer. The cluster has the guide's policy.
"""

import argparse
import sys
from functools import partial
from pathlib import Path

from rig import command, table
from rig.clients import Load
from rig.cluster import Cluster
from rig.counts import Counts, count
from rig.network import REGIONS
from rig.store import Site

from .apis import executed_keys
from .events import EVENTS
from .programs import KINDS
from .scene import Scene, Stream, setup
from .trial import TARGET_SECONDS, Trial

# The figures are seconds, so packets that are a few milliseconds late do not change them.
LATE_SHARE_MAX = 0.2

COLUMNS = (
    *("Event", "Load balancer", "Global layer", "Payments"),
    *table.titles(Counts._fields),
    *(f"Failed from {TARGET_SECONDS} s on", "Moved (s)", "Returned (s)", "Target"),
)


class Options(argparse.Namespace):
    binary: Path
    logs: Path | None
    balancers: list[str]
    events: list[str]
    seconds: float
    rate: float
    no_targets: bool


def misses(trial: Trial, stream: Stream, counts: Counts, is_timed: bool) -> list[str]:
    checks = {"second effects": counts.second_effects, "lost effects": counts.lost_effects}
    missed = [name for name, keys in checks.items() if keys]

    if trial.event.can_move(stream):
        if trial.seconds_to_move(stream) is None:
            missed.append("move")
        if is_timed and trial.late_failures(stream):
            missed.append("failed clients")
    if trial.event.gateways and trial.seconds_to_return(stream) is None:
        missed.append("return")
    return missed


def print_row(trial: Trial, stream: Stream, total: Counts, options: Options) -> bool:
    """Return whether the row has met its target."""
    keys = {payment.order.key for payment in trial.payments(stream)}
    counts = Counts(*(counted & keys for counted in total))
    times = trial.seconds_to_move(stream), trial.seconds_to_return(stream)

    missed = misses(trial, stream, counts, is_timed=not options.no_targets)
    invalid = None if options.no_targets else stream.clients.why_invalid(LATE_SHARE_MAX)
    if invalid:
        verdict = f"Invalid: {invalid}"
    elif missed:
        verdict = f"Missed: {', '.join(missed)}"
    else:
        verdict = "Met" if trial.event.can_move(stream) else "Needs the global layer"

    table.row(
        trial.event.title,
        stream.kind,
        "Yes" if stream.is_global else "No",
        len(keys),
        *map(len, counts),
        trial.late_failures(stream),
        *("–" if seconds is None else f"{seconds:.1f}" for seconds in times),
        verdict,
    )
    return not missed and not invalid


async def measure(options: Options) -> bool:
    async with Cluster(options.binary, Site("balancers", options.logs), setup()) as cluster:
        scene = Scene(cluster)
        await scene.start(options.balancers, Load(options.rate))

        trials = [Trial(scene, EVENTS[name]) for name in options.events]
        for trial in trials:
            # The worst case is that the struck region leads every shard.
            await cluster.settle(1, regions=REGIONS if options.no_targets else "A")
            await scene.wait_healthy()
            print(trial.event.title, file=sys.stderr)
            await trial.run(options.seconds)
            for process in cluster.processes:
                await cluster.wait_ready(process)

        payments = [payment for stream in scene.streams for payment in stream.clients.payments]
        effects = partial(executed_keys, scene.ledger)
        total = await count(cluster, payments, effects, trials[-1].repaired)

        table.heading(*COLUMNS)
        results = [
            print_row(trial, stream, total, options) for trial in trials for stream in trial.streams
        ]
    return all(results)


def parse_options() -> Options:
    parser = command.parser("balancers", __doc__)
    add = parser.add_argument
    add("--balancers", nargs="+", choices=KINDS, default=KINDS, help="default: all")
    add("--events", nargs="+", choices=EVENTS, default=list(EVENTS), help="default: all")
    add("--seconds", type=command.between(1, 120), default=12, help="that a fault lasts at least")
    add("--rate", type=command.between(1, 20), default=2, help="payments a second in each stream")
    add("--no-targets", action="store_true", help="lets traffic move late, as on a busy machine")
    return parser.parse_args(namespace=Options())


if __name__ == "__main__":
    command.run(measure(parse_options()))
