"""Checks that a crowd of slow requests costs other payments nothing, and kills no process.

The API holds the crowd's requests, and then answers them all at once. No client retries, so every
refusal shows. Afterwards, each request that has executed must have its replay.
"""

import asyncio
from argparse import Namespace
from collections import Counter

from rig import command, table
from rig.cgroup import MIB
from rig.cluster import Cluster
from rig.counts import indeterminate_keys
from rig.store import Site

from .rows import ROWS, Row
from .scene import Scene

COLUMNS = "Ran at once", "Results", "Others served", "Their longest wait", "Replays"


def listed(results: Counter[str]) -> str:
    return ", ".join(f"{times} {result}" for result, times in results.most_common())


async def play(row: Row, scene: Scene) -> int:
    """Run a row, and return the peak memory of its limited process, or else of its gateway."""

    async def script() -> None:
        await row.script(scene)
        await scene.release()

    cluster = scene.cluster
    process = next(iter(cluster.cgroups), cluster.gateways[0])
    playing = asyncio.create_task(script())
    peak = 0
    while not playing.done():
        await asyncio.sleep(0.05)
        sockets = sum(group.socket_bytes() for group in cluster.cgroups.values())
        peak = max(peak, cluster.running[process].anonymous_bytes() + sockets)

    await playing
    return peak


async def measure(options: Namespace, name: str) -> bool:
    row = ROWS[name]
    async with Cluster(options.binary, Site(f"crowds-{name}", options.logs), row.setup) as cluster:
        scene = Scene(cluster, options.rate)
        await scene.start_api()
        await cluster.settle(1)
        peak = await play(row, scene)

        is_killed = any(group.kills() for group in cluster.cgroups.values())
        replays = Counter[str]() if is_killed else await scene.replays()
        blocked = set() if is_killed else await indeterminate_keys(cluster)

    served = sum(call.result == "served" for call in scene.bystanders)
    repeated = sum(times > 1 for times in scene.effects.values())
    is_harmless = not (is_killed or repeated or blocked) and replays.keys() <= {"served"}
    is_met = is_harmless and served == len(scene.bystanders)
    is_met &= scene.most_running >= row.running_min

    table.row(
        name,
        scene.most_running,
        listed(Counter(call.result for call in scene.calls.values())),
        f"{served} of {len(scene.bystanders)}",
        f"{max(call.seconds for call in scene.bystanders):.2f} s",
        listed(replays),
        repeated,
        len(blocked),
        f"{peak // MIB} MiB",
        "KILLED" if is_killed else "met" if is_met else "MISSED",
    )
    return is_met


async def print_rows(options: Namespace) -> bool:
    harm = "Second effects", "Keys that needed an operator"
    table.heading("Row", *COLUMNS, *harm, "Peak memory, with sockets under a limit", "Target")
    verdicts = [await measure(options, name) for name in options.rows]
    return all(verdicts)


if __name__ == "__main__":
    parser = command.parser("crowds", __doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--rate", type=command.positive, default=1000, help="of a crowd, a second")
    command.run(print_rows(parser.parse_args()))
