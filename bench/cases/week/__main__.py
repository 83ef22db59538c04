"""Times a lookup, a rebuild, a restore, and payments while keys expire, at two sizes of a cluster.

Three nodes under the guide's policy get --keys keys through their gateways, and three others a
tenth of that. The keys that expire belong to one more route, whose retention is --seconds. They
expire as fast as the nodes could store them. A million keys need about 8 GB of disk.
"""

import asyncio
import json
import sys
import time
import uuid
from argparse import Namespace
from collections.abc import Awaitable
from typing import NamedTuple

from rig import command, table
from rig.cgroup import MIB
from rig.clients import Clients, Load, percentile
from rig.closed_loop import lasting, times
from rig.process import cpu_seconds
from rig.store import Order, Site

from .shop import EXPIRING_PATH, LASTING_PATHS, Shop

PAYMENTS = Load(rate=50, handler_seconds=(0,))
SAMPLES = 10

LOOKUP_SECONDS_MAX = 1
RESTORE_TO_REBUILD_MAX = 1.5


class Payments(NamedTuple):
    p99: float
    failed: int


class Recovery(NamedTuple):
    seconds: float
    cpu_per_node: float


class Result(NamedTuple):
    keys: int
    fill: float
    fill_cpu: float
    memory: int
    lookup: float
    rebuild: Recovery
    restore: Recovery
    quiet: Payments
    expiring: Payments
    expired: int

    def failed_payments(self) -> int:
        return self.quiet.failed + self.expiring.failed

    def meets_targets(self) -> bool:
        is_restore_fast = self.restore.seconds <= RESTORE_TO_REBUILD_MAX * self.rebuild.seconds
        return is_restore_fast and self.lookup < LOOKUP_SECONDS_MAX

    def cells(self) -> dict[str, str]:
        return {
            "Requests a second": f"{self.keys / self.fill:,.0f}",
            "CPU per request, all nodes": f"{1e6 * self.fill_cpu / self.keys:,.0f} µs",
            "Memory of a node": f"{self.memory // MIB} MiB",
            f"The slowest of {SAMPLES} `records show`": f"{self.lookup:.2f} s",
            "Rebuild of a node": f"{self.rebuild.seconds:.0f} s",
            "CPU of the new node in the rebuild": f"{self.rebuild.cpu_per_node:.0f} s",
            "Restore of the cluster": f"{self.restore.seconds:.0f} s",
            "CPU of each node in the restore": f"{self.restore.cpu_per_node:.0f} s",
            "p99 of payments": f"{1000 * self.quiet.p99:.0f} ms",
            "p99 while keys expire": f"{1000 * self.expiring.p99:.0f} ms",
            "Keys that expired": f"{self.expired:,}",
            "Failed payments": f"{self.failed_payments():,}",
        }


async def timed(work: Awaitable[object]) -> float:
    began = time.monotonic()
    await work
    return time.monotonic() - began


async def responses_to(shop: Shop, orders: list[Order]) -> list[bytes]:
    """A drill's nodes never become ready, so this does not wait for the load balancer."""
    shop.withdrawn.clear()
    responses = [await shop.attempt("A", order) for order in orders]
    if failed := [response for response in responses if response.status != 201]:
        raise RuntimeError(f"a request has failed: {failed[0]}")
    return [response.body for response in responses]


async def pay(shop: Shop, seconds: int) -> Payments:
    clients = Clients(shop, PAYMENTS)
    await clients.pay_for(seconds)
    if failed := [payment for payment in clients.payments if not payment.succeeded]:
        print(f"{len(failed)} payments have failed: {failed[0].failures}", file=sys.stderr)
    if reason := clients.why_invalid():
        print(f"warning: a p99 is invalid, because {reason}", file=sys.stderr)

    p99 = percentile(clients.payments, 99)
    print(f"paid with a p99 of {1000 * p99:.0f} ms", file=sys.stderr)
    return Payments(p99, len(failed))


async def rebuild_node(shop: Shop) -> Recovery:
    await shop.lose(3)
    began = time.monotonic()
    node = await shop.replace_node(3)
    seconds = time.monotonic() - began

    print(f"rebuilt a node in {seconds:.0f} s", file=sys.stderr)
    return Recovery(seconds, cpu_seconds([shop.running[node]]))


async def restore_cluster(shop: Shop, keys: int) -> Recovery:
    await shop.wait_backed_up()
    await shop.start_anew()
    began = time.monotonic()
    restored = json.loads(await shop.drill())["records"]
    seconds = time.monotonic() - began
    if restored < keys:
        raise RuntimeError(f"only {restored:,} of {keys:,} keys were restored")

    print(f"restored the cluster in {seconds:.0f} s", file=sys.stderr)
    nodes = list(shop.running.values())
    return Recovery(seconds, cpu_seconds(nodes) / len(nodes))


async def measure(options: Namespace, keys: int) -> Result:
    async with Shop(options.binary, Site("week", options.logs), options.seconds) as shop:
        paths = LASTING_PATHS * (SAMPLES // len(LASTING_PATHS))
        samples = [Order(str(uuid.uuid4()), 0, 0, path=path) for path in paths]
        first_responses = await responses_to(shop, samples)
        nodes = list(shop.running.values())
        cpu_before = cpu_seconds(nodes)
        fill = await timed(shop.fill(LASTING_PATHS, times(keys)))
        memory = max(node.anonymous_bytes() for node in nodes)
        await shop.wait_backed_up()
        fill_cpu = cpu_seconds(nodes) - cpu_before
        print(f"stored {keys:,} keys in {fill:.0f} s ({fill_cpu:.0f} s of CPU)", file=sys.stderr)

        quiet = await pay(shop, options.seconds)
        lookups = [await timed(shop.cli(1, "records", "show", order.key)) for order in samples]
        print(f"found each key within {max(lookups):.2f} s", file=sys.stderr)

        has_time, has_keys = lasting(options.seconds), times(keys)
        retention = asyncio.create_task(asyncio.sleep(options.seconds))
        expired = await shop.fill((EXPIRING_PATH,), lambda: has_time() and has_keys())
        await retention
        expiring = await pay(shop, options.seconds)

        rebuild = await rebuild_node(shop)
        restore = await restore_cluster(shop, keys)
        if await responses_to(shop, samples) != first_responses:
            raise RuntimeError("the restored cluster replays other responses")

    return Result(
        keys,
        fill,
        fill_cpu,
        memory,
        max(lookups),
        rebuild,
        restore,
        quiet,
        expiring,
        expired,
    )


async def main(options: Namespace) -> bool:
    small = await measure(options, max(1, options.keys // 10))
    large = await measure(options, options.keys)

    table.heading("Measurement", f"{small.keys:,} keys", f"{large.keys:,} keys")
    for title, cell in small.cells().items():
        table.row(title, cell, large.cells()[title])

    if small.failed_payments() or large.failed_payments():
        return False
    return bool(options.no_targets) or large.meets_targets()


if __name__ == "__main__":
    parser = command.parser("week", __doc__)
    add = parser.add_argument
    add("--keys", type=command.positive, default=5_000_000, help="in the larger cluster")
    add("--seconds", type=command.positive, default=60, help="of payments, for each p99")
    add("--no-targets", action="store_true", help="passes however slow the tasks are")
    command.run(main(parser.parse_args()))
