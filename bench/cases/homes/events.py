"""Eight shards have a home in region A, and eight have none. A failed claim ends the run."""

import asyncio
import json
import signal
import time
from argparse import Namespace
from collections.abc import Awaitable
from dataclasses import replace
from statistics import median

from rig import files, table
from rig.cluster import PLAIN, Cluster
from rig.store import Site
from rig.wire import until

HOME_SHARDS = 8
HOMES = files.toml({"homes": [{"name": "home", "shards": HOME_SHARDS, "prefer": "A"}]})
POLICY = HOMES + files.tenant() + files.tenant("resident", api_key="resident", home="home")
SETUP = replace(
    PLAIN, nodes=5, placement="ABC", init_flags=("--shards=16",), has_own_api=True, policy=POLICY
)


async def settle_at_home(cluster: Cluster, shards: int = HOME_SHARDS) -> None:
    async def is_at_home() -> bool:
        cluster.check_running()
        leaders = await cluster.leaders() or []
        return {cluster.region_of(node) for node in leaders[:shards]} == {"A"}

    await until("region A to lead the homes' shards", is_at_home)

    # The balancer moves a leader only after five quiet seconds.
    await cluster.settle(7)


async def latency(cluster: Cluster, seconds: int) -> None:
    for node, title in ((1, "the tenant's home region"), (2, "another region")):
        load = {"api_key": "resident", "connections": 1, "seconds": seconds}
        [claims] = await cluster.bench("claims", [node], **load)
        table.row(f"Claim from {title}", f"{claims['p50_ms']:.0f} ms median")

    waits = []
    for node in cluster.nodes:
        replays, *_ = await cluster.bench("replays", [node], connections=4, seconds=seconds)
        waits.append(replays["p50_ms"])
    table.row("Replay at any gateway", f"{min(waits):.1f}–{max(waits):.1f} ms median")


async def during(cluster: Cluster, title: str, event: Awaitable[None], clients: int = 4) -> None:
    """Claim keys in every region for as long as an event lasts."""
    results: list[dict[str, float]] = []

    async def timed() -> float:
        await asyncio.sleep(1)
        began = time.monotonic()
        await event
        return time.monotonic() - began

    async def claim(node: int) -> None:
        while not took.done():
            load = {"connections": clients, "seconds": 3, "warm_up": 0}
            results.extend(await cluster.bench("claims", [node], **load))

    took = asyncio.create_task(timed())
    try:
        await asyncio.gather(took, *map(claim, (1, 2, 3)))
    finally:
        took.cancel()

    table.row(
        title,
        f"Took {took.result():.0f} s; none of {sum(each['requests'] for each in results)} failed;"
        f" median {median(each['p50_ms'] for each in results):.0f} ms,"
        f" maximum {max(each['max_ms'] for each in results):.0f} ms",
    )


async def transfer_six(cluster: Cluster) -> None:
    shards = (await cluster.admin(2, "cluster", timeout=30))["shards"]
    for shard in shards[HOME_SHARDS : HOME_SHARDS + 6]:
        follower = next(node for node in shard["replicas"] if node != shard["leader"])
        await cluster.cli(2, "cluster", "transfer", f"--shard={shard['id']}", f"--to={follower}")
        await asyncio.sleep(0.9)


async def restart(cluster: Cluster, *nodes: int) -> None:
    for node in nodes:
        await cluster.stop(node, signal.SIGTERM)
        await cluster.start(node)
    await settle_at_home(cluster)


async def kill(cluster: Cluster, title: str, *nodes: int) -> None:
    pids = ",".join(str(cluster.running[node].pid) for node in nodes)
    [result] = await cluster.bench("failover", [2], api_key="resident", kill=pids)
    table.row(title, f"All of the home's shards grant claims after {result['slowest_ms']:.0f} ms")
    await restart(cluster, *nodes)


async def import_records(cluster: Cluster, megabytes: int) -> None:
    path = cluster.folder / "data/records.ndjson"
    with path.open("w") as file:
        for number in range(100 * megabytes):
            tenant = ("shop", "resident")[number % 2]
            name = {"tenant": tenant, "operation": "POST /old", "key": str(number)}
            response = {"status": 200, "json": "x" * 9900}
            print(json.dumps({**name, "payload": number, "response": response}), file=file)
    await cluster.cli(2, "records", "import", str(path), "--parallel=64")


async def measure(options: Namespace, site: Site) -> str | None:
    async with Cluster(options.binary, site, SETUP) as cluster:
        await cluster.start_bench_api()
        await settle_at_home(cluster)

        table.heading("Scenario", "Result")
        await latency(cluster, options.seconds)
        await during(cluster, "Six leadership transfers", transfer_six(cluster), clients=32)
        await during(cluster, "Graceful node restart, until leaders settle", restart(cluster, 4))
        await kill(cluster, "A node that leads half of the home's shards is killed", 1)
        await kill(cluster, "The home's region, with two nodes, is lost", 1, 4)

        await import_records(cluster, options.megabytes)
        await during(cluster, "No event", asyncio.sleep(options.seconds))
        await during(cluster, f"A sixth node joins; {options.megabytes} MB", cluster.add_node())
        return cluster.network.why_invalid()
