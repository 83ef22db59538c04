"""Measures what more nodes add, when each has its own CPU quota and one shard.

A miss has one of three causes, which the table shows: a claim costs more CPU time, the leaders or
replicas are uneven, or the nodes cannot use their quotas because the machine is busy.
"""

import time
from argparse import Namespace
from dataclasses import replace
from statistics import median

from rig import command, table
from rig.cgroup import Limits
from rig.cluster import PLAIN, Cluster
from rig.process import cpu_seconds
from rig.store import Site

# The share of a proportional gain, so six nodes must grant 1.85 times the claims of three.
EFFICIENCY_MIN = 0.925

# The balancer moves a leader only after five quiet seconds.
SETTLE_SECONDS = 7


async def log_entries(cluster: Cluster) -> float:
    return sum(await cluster.metric("entry_commands_count"))


async def measure(options: Namespace, nodes: int) -> float:
    setup = replace(
        PLAIN,
        nodes=nodes,
        init_flags=(f"--shards={options.shards or nodes}",),
        # A node sizes its threads for whole cores, and the cluster forms sooner with one.
        limits=dict.fromkeys(range(1, nodes + 1), Limits(cores=max(1, options.cores))),
    )
    load = {"connections": options.connections * nodes, "warm_up": 0}

    async with Cluster(options.binary, Site(f"scale-{nodes}", options.logs), setup) as cluster:
        await cluster.settle(SETTLE_SECONDS)
        for node in cluster.nodes:
            cluster.limit(node, Limits(cores=options.cores))
        await cluster.bench("claims", cluster.nodes, seconds=2, **load)

        entries_before = await log_entries(cluster)
        before = {child: cpu_seconds([child]) for child in cluster.running.values()}
        began = time.monotonic()
        result, *_ = await cluster.bench("claims", cluster.nodes, seconds=options.seconds, **load)
        quota = options.cores * (time.monotonic() - began)
        used = [cpu_seconds([child]) - seconds for child, seconds in before.items()]
        entries = await log_entries(cluster) - entries_before
        members = (await cluster.admin(1, "cluster", timeout=30))["nodes"]

    claims = result["requests"]
    if not claims:
        raise RuntimeError(f"{nodes} nodes granted no claim")

    table.row(
        nodes,
        f"{result['per_second']:.0f}",
        f"{result['p99_ms']:.0f} ms",
        f"{sum(used) / claims * 1e6:.0f} µs",
        f"{claims / entries:.1f}",
        " ".join(f"{seconds / quota:.0%}" for seconds in used),
        " ".join(str(member["leads"]) for member in members),
        " ".join(str(member["replicas"]) for member in members),
    )
    return float(result["per_second"])


async def compare(options: Namespace) -> bool:
    causes = "CPU per claim", "Claims per log entry", "Quota used", "Leaders", "Replicas"
    table.heading("Nodes", "Claims a second", "p99", *causes)
    rates: dict[int, list[float]] = {nodes: [] for nodes in sorted(options.nodes)}
    for nodes in table.interleaved(list(rates), options.runs):
        rates[nodes].append(await measure(options, nodes))

    fewest = min(rates)
    is_met = True
    table.heading("Nodes", "Claims a second", f"÷ {fewest} nodes", "Target")
    for nodes, runs in rates.items():
        ratio = table.Ratio(runs, rates[fewest])
        target = max(1, EFFICIENCY_MIN * nodes / fewest)
        is_met &= ratio.median >= target
        table.row(nodes, f"{median(runs):.0f}", ratio, f"{target:.2f}")
    return is_met or options.no_targets


if __name__ == "__main__":
    parser = command.parser("scale", __doc__)
    add = parser.add_argument
    add("--nodes", type=int, nargs="+", choices=range(3, 13), default=[3, 6], help="(default: 3 6)")
    add("--cores", type=command.between(0.1, 64), default=0.25, help="each node's quota")
    add("--shards", type=command.positive, help="(default: one for each node)")
    add("--connections", type=command.positive, default=64, help="for each node")
    add("--runs", type=command.positive, default=3, help="of each size")
    add("--seconds", type=command.positive, default=15, help="of each run")
    add("--no-targets", action="store_true", help="passes however slow the nodes are")
    command.run(compare(parser.parse_args()))
