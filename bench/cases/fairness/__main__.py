"""Measures one tenant's latency with and without another's flood, which never backs off."""

import asyncio
import json
import sys
from argparse import Namespace
from dataclasses import replace

from rig import command, files, table
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster
from rig.packages import PYTHON_PATH
from rig.store import Site

from .tenant import Tenant

WARM_UP_SECONDS = 5
POLICY = files.tenant("victim", api_key="victim") + files.tenant("flood", api_key="flood")


async def report(cluster: Cluster, title: str, tenant: Tenant, after: float = 0) -> bool:
    """Return whether any request succeeded."""
    await asyncio.sleep(after)
    program = sys.executable, "-Bm", "cases.fairness.tenant", cluster.address(1, GATEWAY_PORT).host
    result = await cluster.output(*program, json.dumps(tenant), env={"PYTHONPATH": PYTHON_PATH})
    wait, statuses = json.loads(result)
    table.row(title, wait, statuses)
    return wait is not None


async def measure(options: Namespace) -> bool:
    victim = Tenant("victim", options.seconds, options.victim_ms, interval=0.01)
    flood_seconds = WARM_UP_SECONDS + options.seconds + 1
    flood = Tenant("flood", flood_seconds, options.flood_ms, options.connections, options.body)

    setup = replace(PLAIN, nodes=1, policy=POLICY)
    async with Cluster(options.binary, Site("fairness", options.logs), setup) as cluster:
        table.heading("Tenant", "Median of the successes", "Statuses")
        alone = await report(cluster, "The victim, alone", victim)
        together = await asyncio.gather(
            report(cluster, "The victim, in the flood", victim, after=WARM_UP_SECONDS),
            report(cluster, "The flood", flood),
        )
    return alone and all(together)


if __name__ == "__main__":
    parser = command.parser("fairness", __doc__)
    add = parser.add_argument
    add("--seconds", type=command.positive, default=10, help="of each measurement")
    add("--connections", type=command.positive, default=2500, help="of the flood")
    add("--body", type=command.positive, default=2, help="bytes that pad the flood's requests")
    add("--flood-ms", type=command.between(0, 50_000), default=3000, help="the API's time for each")
    add("--victim-ms", type=command.between(0, 50_000), default=0, help="the same for the victim")
    command.run(measure(parser.parse_args()))
