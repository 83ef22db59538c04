"""Checks that a node fits its memory limit while it backs up small keys that soon expire.

With --no-cgroup, only `memory.limit` is set, which shows how far a node exceeds its limit.
"""

import asyncio
import tempfile
from argparse import Namespace
from dataclasses import replace

from rig import command, files, table
from rig.cgroup import MIB, Limits
from rig.closed_loop import ClosedLoop, lasting
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster, Setup
from rig.store import Site

CONNECTIONS = 128
VARIANTS = "backup", "no-backup"
ORDERS = files.operation(
    "POST /orders",
    retention="20s",
    short_retention=True,
    retry_budget={"attempts": 1, "max_backoff": "1s"},
)


def setup(options: Namespace, backup: str | None) -> Setup:
    return replace(
        PLAIN,
        nodes=1,
        has_own_api=True,
        policy=files.tenant() + ORDERS,
        init_flags=(f"--backup={backup}",) if backup else (),
        limits={} if options.no_cgroup else {1: Limits(memory_bytes=options.mebibytes * MIB)},
        settings={"memory.limit": f"{options.mebibytes}MiB", "cluster.shards": options.shards},
    )


async def measure(options: Namespace, variant: str, backup: str | None) -> bool:
    site = Site(f"backup-memory-{variant}", options.logs)
    async with Cluster(options.binary, site, setup(options, backup)) as cluster:
        await cluster.start_bench_api()
        node = cluster.running[1]
        gateways = [cluster.address(1, GATEWAY_PORT)]
        clients = ClosedLoop(gateways, "/orders", {}, CONNECTIONS, CONNECTIONS / options.rate)
        load = asyncio.create_task(clients.run(lasting(options.seconds)))

        peak = 0
        while not load.done():
            await asyncio.sleep(0.05)
            peak = max(peak, node.anonymous_bytes())
        if not options.no_cgroup and cluster.cgroups[1].kills():
            raise RuntimeError(f"the kernel killed the node at {peak // MIB} MiB")

        responses = {status: len(times) for status, times in (await load).items()}
        lags = await cluster.metric("backup_lag_seconds")

    served = sum(count for status, count in responses.items() if status in (200, 201))
    failed = [
        f"{count} with status {status}"
        for status, count in responses.items()
        if status not in (200, 201)
    ]
    is_met = peak < options.mebibytes * MIB and not failed
    table.row(
        variant,
        f"{served / options.seconds:.0f}",
        ", ".join(failed) or 0,
        f"{peak // MIB} MiB",
        f"{max(lags):.1f} s" if backup else "",
        "met" if is_met else "MISSED",
    )
    return is_met


async def print_rows(options: Namespace) -> bool:
    table.heading("Variant", "Keys a second", "Failures", "Peak memory", "Final lag", "Target")
    verdicts = []
    for variant in options.variants:
        with tempfile.TemporaryDirectory() as folder:
            backup = folder if variant == "backup" else None
            verdicts.append(await measure(options, variant, backup))
    return all(verdicts)


if __name__ == "__main__":
    parser = command.parser("backup-memory", __doc__)
    add = parser.add_argument
    add("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    add("--seconds", type=command.positive, default=90, help="of each variant's load")
    add("--rate", type=command.positive, default=2000, help="keys a second, at most")
    add("--shards", type=command.positive, default=3, help="of the node")
    add("--mebibytes", type=command.positive, default=128, help="the node's limit")
    add("--no-cgroup", action="store_true", help="lets the node exceed its limit")
    command.run(print_rows(parser.parse_args()))
