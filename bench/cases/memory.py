"""Checks that a process fits its memory limit while a slow API holds its requests.

A process that the kernel kills starts again, as in a container. It should instead refuse the excess
before that runs, so that no client is charged and then fails.
"""

import asyncio
from argparse import Namespace
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

from rig import command, table
from rig.cgroup import MIB, Limits
from rig.clients import Clients, Load
from rig.cluster import FIRST_GATEWAY, PLAIN, Cluster
from rig.counts import Counts, count
from rig.store import Site


class Row(NamedTuple):
    mebibytes: int
    load: Load
    served_min: float = 0.05  # Refusing everything would also fit.
    process: int = 1


MEDIUM = Load(rate=150, handler_seconds=(10,), padding_bytes=100_000, response_bytes=50_000)
LARGE = Load(rate=20, handler_seconds=(15,), padding_bytes=900_000, response_bytes=1000)
SMALL = Load(rate=200, handler_seconds=(10,), padding_bytes=320, response_bytes=2000)
ROWS = {
    "medium": Row(512, MEDIUM),
    "large": Row(256, LARGE),
    "small": Row(256, SMALL, served_min=0.75),
    "gateway": Row(512, MEDIUM, process=FIRST_GATEWAY),
}


async def supervise(cluster: Cluster, process: int, load: asyncio.Task[None]) -> int:
    """Restart a process after each kill until the load ends, and return its peak memory."""
    child = cluster.running[process]
    peak = restarts = 0
    while not load.done():
        await asyncio.sleep(0.1)
        peak = max(peak, child.anonymous_bytes())
        if child.returncode is not None and cluster.cgroups[process].kills() > restarts:
            restarts += 1
            await child.start()

    await load
    await cluster.wait_ready(process)
    return peak


async def measure(options: Namespace, name: str) -> bool:
    row = ROWS[name]
    limit = options.mebibytes or row.mebibytes
    setup = replace(
        PLAIN,
        nodes=1,
        has_standalone_gateways=row.process == FIRST_GATEWAY,
        limits={row.process: Limits(memory_bytes=limit * MIB)},
        settings={"memory.bodies": options.bodies},
    )

    async with Cluster(options.binary, Site(f"memory-{name}", options.logs), setup) as cluster:
        clients = Clients(cluster, replace(row.load, rate=options.rate or row.load.rate))
        load = asyncio.create_task(clients.pay_for(options.seconds))
        peak = await supervise(cluster, row.process, load)
        kills = cluster.cgroups[row.process].kills()
        with_cache = cluster.cgroups[row.process].peak_bytes()
        invalid = clients.why_invalid()
        counts = await count(cluster, clients.payments)

    served = 1 - len(counts.failed_clients) / len(clients.payments)
    charged = counts.failed_clients & cluster.api.effects.keys()
    codes = Counter(each.failures[-1].code for each in clients.payments if not each.succeeded)
    harmed = counts.second_effects | counts.lost_effects | counts.keys_that_needed_an_operator
    is_met = not (kills or charged or harmed) and served >= row.served_min

    table.row(
        name,
        f"{limit} MiB",
        kills,
        f"{peak // MIB} MiB ({with_cache // MIB})",
        f"{served:.0%} of {len(clients.payments)}",
        *map(len, counts),
        len(charged),
        ", ".join(f"{times} {code}" for code, times in codes.items()),
        f"invalid: {invalid}" if invalid else "met" if is_met else "MISSED",
    )
    return is_met and not invalid


async def print_rows(options: Namespace) -> bool:
    memory = "Limit", "Kills", "Peak memory (with the page cache)"
    counts = table.titles(Counts._fields)
    table.heading("Row", *memory, "Served", *counts, "Charged and failed", "Failures", "Target")
    verdicts = [await measure(options, name) for name in options.rows]
    return all(verdicts)


if __name__ == "__main__":
    parser = command.parser("memory", __doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="named for the requests' size")
    add("--seconds", type=command.positive, default=40, help="of each row's load")
    add("--rate", type=command.positive, help="replaces each row's requests a second")
    add("--mebibytes", type=command.positive, help="replaces each row's limit")
    add("--bodies", metavar="SIZE", help="sets memory.bodies, such as 64MiB")
    command.run(print_rows(parser.parse_args()))
