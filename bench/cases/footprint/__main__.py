"""Measures the bytes of a key on one node's disk, between all nodes, and in the backup.

Requests have UUID keys and five members, and go to the three nodes in turn.
"""

import asyncio
import signal
import uuid
from argparse import ArgumentTypeError, Namespace
from pathlib import Path

from rig import command
from rig.cluster import GATEWAY_PORT
from rig.store import Site
from rig.wire import Response, send

from . import responses
from .nodes import FirstCluster

# The continuous backup has caught up after this time.
BACKUP_SECONDS = 6


async def pay(cluster: FirstCluster, node: int, order: int, key: str) -> Response:
    body = {"order": order, "amount": 1999, "currency": "eur", "customer": "c_1", "capture": True}
    headers = {"authorization": "Bearer alice", "idempotency-key": key}
    response = await send(cluster.address(node, GATEWAY_PORT), "/v1/payments", body, headers, 30)
    if response.body != cluster.bodies[order]:
        raise RuntimeError(f"a payment got {response.status}: {response.body[:200]!r}")
    return response


def size_of(folder: Path) -> int:
    return sum(file.stat().st_size for file in folder.rglob("*") if file.is_file())


async def footprint(options: Namespace, bodies: list[bytes]) -> list[int]:
    keys = [str(uuid.uuid4()) for _ in bodies]
    orders = enumerate(keys)

    async def client() -> None:
        for order, key in orders:
            await pay(cluster, order % 3 + 1, order, key)

    site = Site("footprint", options.logs, round_trips=(0, 0, 0))
    async with FirstCluster(options.binary, site, bodies) as cluster:
        await cluster.settle(seconds=3)
        before = await cluster.peer_bytes()
        await asyncio.gather(*(client() for _ in range(int(options.clients))))
        await asyncio.sleep(BACKUP_SECONDS)
        traffic = await cluster.peer_bytes() - before
        backup = size_of(cluster.folder / "backups")

        for order, key in enumerate(keys[:100]):
            if "idempotent-replayed" not in (await pay(cluster, 1, order, key)).headers:
                raise RuntimeError("a retry was not replayed")

        # A node writes all of its records to their files as it stops.
        await cluster.stop(3, signal.SIGTERM)
        return [size_of(cluster.folder / "data/3/data/records"), traffic, backup]


async def measure(options: Namespace) -> bool:
    keys = int(options.keys)
    realistic = responses.bodies(options.responses or responses.objects(None), keys)

    print("| Response | Records on one node | Traffic between all nodes | Backup |")
    print("|--:|--:|--:|--:|")
    for bodies in realistic, [responses.TINY] * keys:
        totals = [sum(map(len, bodies)), *await footprint(options, bodies)]
        print("|", " | ".join(f"{total / keys:,.0f}" for total in totals), "|", flush=True)
    return True


def samples(name: str) -> list[object]:
    try:
        return responses.objects(Path(name))
    except (OSError, ValueError) as error:
        raise ArgumentTypeError(f"{name}: {error}") from error


if __name__ == "__main__":
    parser = command.parser("footprint", __doc__)
    add = parser.add_argument
    add("--keys", type=command.between(100, 1e6), default=12_000, help="(default: 12000)")
    add("--clients", type=command.between(1, 256), default=32, help="(default: 32)")
    add("--responses", type=samples, help="a JSON array or object of responses to imitate")
    command.run(measure(parser.parse_args()))
