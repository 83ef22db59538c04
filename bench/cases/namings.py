"""Compares a cluster that has two former namings with one that has none, under the same policy."""

from argparse import Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from statistics import median

from rig import command, files, table
from rig.cluster import PLAIN, Cluster
from rig.network import REGIONS
from rig.store import Site

# Each policy gives every request another name.
POLICIES = [
    f"[defaults]\n{setting}\n{files.tenant()}"
    for setting in ("", "isolate = 'credential'", "scope = 'account'")
]


@asynccontextmanager
async def renamed(options: Namespace, former: int, placement: str) -> AsyncIterator[Cluster]:
    site = Site(f"namings-{former}", options.logs, round_trips=(0.08, 0.08, 0.08))
    setup = replace(PLAIN, placement=placement, has_own_api=True, policy=POLICIES[2 - former])

    async with Cluster(options.binary, site, setup) as cluster:
        await cluster.start_bench_api()
        await cluster.settle(2)

        # Both kinds of cluster hold the records of the same load.
        for policy in POLICIES[1:]:
            await cluster.throughput(seconds=1, warm_up=0)
            if former:
                await cluster.apply(policy)

        status = await cluster.admin(1, "cluster", timeout=30)
        if (status.get("former_namings") or {}).get("count", 0) != former:
            raise RuntimeError(f"the cluster does not have {former} former namings")
        yield cluster


async def compare(options: Namespace) -> bool:
    runs: dict[int, list[tuple[float, float]]] = {0: [], 2: []}
    for former in table.interleaved(list(runs), options.runs):
        async with renamed(options, former, PLAIN.placement) as cluster:
            runs[former].append(await cluster.throughput(options.seconds))

    table.heading("Measurement", "No former naming", "Two", "Ratio")
    for index, name in enumerate(("Claims a second", "Requests a second")):
        none, two = ([run[index] for run in own] for own in runs.values())
        table.row(name, f"{median(none):.0f}", f"{median(two):.0f}", table.Ratio(two, none))

    waits = []
    for former in runs:
        async with renamed(options, former, REGIONS) as cluster:
            [claims] = await cluster.bench("claims", [1], connections=8, seconds=options.seconds)
            waits.append(claims["p50_ms"])
    table.row("A claim across 80 ms, in ms", *map(round, waits), f"{waits[1] / waits[0]:.2f}")
    return True


if __name__ == "__main__":
    parser = command.parser("namings", __doc__)
    parser.add_argument("--runs", type=command.positive, default=6, help="each on a new cluster")
    parser.add_argument("--seconds", type=command.positive, default=4, help="of each load")
    command.run(compare(parser.parse_args()))
