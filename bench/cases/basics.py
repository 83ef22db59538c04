"""Measures three nodes at rest, under the loads of `oncegate bench`, and when one is killed."""

import asyncio
from argparse import Namespace
from dataclasses import replace

from rig import command, table
from rig.cgroup import MIB
from rig.cluster import PLAIN, Cluster
from rig.process import cpu_seconds
from rig.store import Site

# The kind of load, its nodes and its connections.
LOADS = [("claims", [1], 1), ("claims", [1, 2, 3], 64), ("gateway", [1], 1), ("replays", [1], 16)]


async def report_rest(cluster: Cluster, seconds: float) -> None:
    nodes = cluster.running.values()
    before = cpu_seconds(nodes)
    await asyncio.sleep(seconds)
    share = (cpu_seconds(nodes) - before) / seconds / len(nodes)
    memory = max(node.anonymous_bytes() for node in nodes)
    print(f"An idle node uses {share:.1%} of a core, and {memory // MIB} MiB beside its binary.")


async def measure(options: Namespace) -> bool:
    setup = replace(PLAIN, has_own_api=True, init_flags=(f"--shards={options.shards}",))
    async with Cluster(options.binary, Site("basics", options.logs), setup) as cluster:
        await cluster.start_bench_api()
        await cluster.settle(2)
        await report_rest(cluster, options.seconds)

        table.heading("Requests", "Connections", "Per second", "Median", "p99")
        for kind, nodes, clients in LOADS:
            results = await cluster.bench(kind, nodes, connections=clients, seconds=options.seconds)
            for result in results[:2]:
                waits = (f"{result[name]:.2f} ms" for name in ("p50_ms", "p99_ms"))
                table.row(result["what"], clients, f"{result['per_second']:.0f}", *waits)

        [failover] = await cluster.bench("failover", [2], kill=cluster.running[1].pid)
        print(f"\nEvery shard grants claims {failover['slowest_ms']:.0f} ms after a node's kill.")
    return True


if __name__ == "__main__":
    parser = command.parser("basics", __doc__)
    parser.add_argument("--seconds", type=command.positive, default=10, help="of each load")
    parser.add_argument("--shards", type=command.positive, default=3, help="of the cluster")
    command.run(measure(parser.parse_args()))
