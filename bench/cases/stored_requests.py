"""Measures `resume_for` on three nodes in front of nginx, against its targets.

Both sides of each comparison resume, and encrypt their records.
"""

import asyncio
import secrets
import time
from argparse import Namespace
from dataclasses import replace
from statistics import median, quantiles

from rig import api, command, files, nginx, table
from rig.closed_loop import ClosedLoop, lasting, times
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster
from rig.process import cpu_seconds
from rig.store import Site
from rig.wire import until

BODY = {"note": secrets.token_hex(506)}

# The API fails the last two during an outage. Clients of the backlog get their response at once.
OPERATIONS = {
    "/plain": {},
    "/stored": {"resume_for": "24h"},
    "/single": {"resume_for": "24h"},
    "/backlog": {"resume_for": "24h", "answer_within": "2s"},
}
NGINX_HTTP = """
    keepalive_requests 10000000;
    map $status $marker { 201 complete; default incomplete; }
    map $status$uri $pause { 500/backlog 2; }
"""
NGINX_SERVER = """
    root .;
    add_header Idempotency-Journal '$marker; database=""' always;
    add_header Retry-After $pause always;
    location ~ single|backlog {
        if (-f $document_root/outage) { return 500 '{}'; }
        return 201 '{}';
    }
    location / { return 201 '{}'; }
"""


def clients(cluster: Cluster, path: str, connections: int, interval: float = 0) -> ClosedLoop:
    gateways = [cluster.address(node, GATEWAY_PORT) for node in cluster.nodes]
    return ClosedLoop(gateways, path, BODY, connections, interval)


async def abandon(cluster: Cluster, path: str, requests: int) -> None:
    """Begin an outage, in which these requests are left to the cluster."""
    (cluster.folder / "outage").touch()
    waits = await clients(cluster, path, min(requests, 32)).run(times(requests))
    if len(waits[504]) != requests:
        raise RuntimeError(f"only {len(waits[504])} of {requests} requests were left waiting")


async def end_outage(cluster: Cluster, waiting: int) -> float:
    """Return the seconds until the waiting requests have finished."""
    finished = r'background_attempts_total\{.*"finished".*\}'
    goal = sum(await cluster.metric(finished)) + waiting

    async def have_finished() -> bool:
        return sum(await cluster.metric(finished)) >= goal

    (cluster.folder / "outage").unlink()
    began = time.monotonic()
    await until("the stored requests to finish", have_finished, 300)
    return time.monotonic() - began


async def cost(cluster: Cluster, seconds: float) -> bool:
    runs: dict[str, list[tuple[float, float, float]]] = {"/plain": [], "/stored": []}
    for path in table.interleaved(list(runs), 8):
        writes_before = sum(await cluster.metric("entry_commands_sum"))
        cpu_before = cpu_seconds(cluster.running.values())
        waits = await clients(cluster, path, 64).run(lasting(seconds))
        if 201 not in waits:
            raise RuntimeError(f"{path} served nothing in {seconds} s; statuses: {list(waits)}")

        served = len(waits[201])
        cpu = cpu_seconds(cluster.running.values()) - cpu_before
        writes = sum(await cluster.metric("entry_commands_sum")) - writes_before
        runs[path].append((served / seconds, writes / served, cpu / served * 1e6))

    plain, stored = (list(map(median, zip(*own, strict=True))) for own in runs.values())
    names = "Requests a second", "Replicated writes for each", "CPU for each, in µs"
    for name, own, other in zip(names, stored, plain, strict=True):
        table.row(name, f"{own:.2f} with `resume_for`, {other:.2f} without ({own / other:.2f})")
    return bool(stored[0] >= 0.9 * plain[0] and stored[1] < plain[1] + 0.1)


async def recovery(cluster: Cluster, outage: float) -> bool:
    """After an outage of a minute, a request's pauses have their greatest length."""
    await asyncio.gather(abandon(cluster, "/single", 3), asyncio.sleep(outage))
    took = await end_outage(cluster, 3)
    table.row("Time to finish after the API has recovered", f"{took:.0f} s")
    return took <= 30


async def drain(cluster: Cluster, backlog: int, seconds: float) -> None:
    live = clients(cluster, "/stored", 48, interval=0.48)  # 100 requests a second.
    before = await live.run(lasting(3 * seconds))
    await abandon(cluster, "/backlog", backlog)
    await asyncio.sleep(5)

    drained = asyncio.create_task(end_outage(cluster, backlog))
    during = await live.run(lambda: not drained.done())
    table.row(f"{backlog} waiting requests", f"Finished in {await drained:.0f} s")
    for percent in (50, 99):
        own, other = (
            1000 * quantiles(waits[201], n=100, method="inclusive")[percent - 1]
            for waits in (during, before)
        )
        table.row(f"Live p{percent}", f"{own:.1f} ms meanwhile, {other:.1f} ms before")


async def measure(options: Namespace) -> bool:
    policy = files.tenant()
    for path, settings in OPERATIONS.items():
        policy += files.operation(f"POST {path}", on_unknown="resume", journal="always", **settings)
    setup = replace(PLAIN, policy=policy, has_own_api=True, init_flags=("--encrypt",))

    async with Cluster(options.binary, Site("stored-requests", options.logs), setup) as cluster:
        await nginx.start(cluster, api.PORT, NGINX_HTTP, NGINX_SERVER)
        await cluster.settle(2)
        for path in OPERATIONS:
            await clients(cluster, path, 6).run(lasting(0.5))

        table.heading("Measurement", "Result")
        met = {
            "cost": await cost(cluster, options.seconds),
            "recovery": await recovery(cluster, options.outage),
        }
        await drain(cluster, options.backlog, options.seconds)

    print("\nMissed targets:", ", ".join(name for name in met if not met[name]) or "none")
    return all(met.values()) or options.no_targets


if __name__ == "__main__":
    parser = command.parser("stored-requests", __doc__)
    add = parser.add_argument
    add("--backlog", type=command.positive, default=10_000, help="waiting requests")
    add("--seconds", type=command.between(0.1, 600), default=3, help="of each of 16 runs")
    add("--outage", type=command.between(30, 3600), default=65, help="in seconds")
    add("--no-targets", action="store_true", help="passes however slow the nodes are")
    command.run(measure(parser.parse_args()))
