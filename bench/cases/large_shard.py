"""Sends payments while a full compaction rewrites one large shard.

A single node has one shard, so no other replica can hide a stall. It gets --mebibytes of lasting
responses, mixed with enough expiring ones that every file is worth rewriting. More keys then expire
until the compaction starts, and keep arriving at --rate until it has freed their space. The run
needs three times the shard's size on the disk.
"""

import asyncio
import sys
import time
from argparse import Namespace
from dataclasses import replace
from pathlib import Path

from rig import command, files, table
from rig.cgroup import MIB
from rig.clients import Clients, Load, percentile
from rig.closed_loop import ClosedLoop, Condition
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster
from rig.counts import count
from rig.store import Order, Site
from rig.wire import until

PAYMENTS = Load(rate=50, handler_seconds=(0,))

# The API counts all background requests under this one key.
FILLER = "filler"

# Their ratio leaves more garbage than a file keeps, and less than starts a compaction.
LASTING_CONNECTIONS = 48
EXPIRING_CONNECTIONS = 18

EXPIRING = files.operation(
    "POST /carts",
    retention="4s",
    short_retention=True,
    retry_budget={"attempts": 1, "max_backoff": "500ms"},
)
POLICY = files.tenant() + files.operation("POST /payments", money=True) + EXPIRING


class LargeShard(Cluster):
    def __init__(self, options: Namespace) -> None:
        setup = replace(PLAIN, nodes=1, policy=POLICY, settings={"cluster.shards": 1})
        super().__init__(options.binary, Site("large-shard", options.logs), setup)
        self.response_bytes: int = options.response_bytes

    async def store(
        self, path: str, connections: int, goes_on: Condition, rate: float | None = None
    ) -> int:
        """Send new keys, by default as fast as the node takes them. Return how many it stored."""
        body = Order(FILLER, 0, self.response_bytes).body()
        interval = connections / rate if rate else 0
        clients = ClosedLoop([self.address(1, GATEWAY_PORT)], path, body, connections, interval)
        return len((await clients.run(goes_on))[201])

    async def fill(self, keys: int) -> None:
        unsent = keys

        def takes_one() -> bool:
            nonlocal unsent
            unsent -= 1
            return unsent >= 0

        def has_more() -> bool:
            return unsent > 0

        # A saturated node refuses some keys, which the next round makes up for.
        while keys > 0:
            unsent = keys
            stored, _ = await asyncio.gather(
                self.store("/orders", LASTING_CONNECTIONS, takes_one),
                self.store("/carts", EXPIRING_CONNECTIONS, has_more),
            )
            if stored == 0:
                raise RuntimeError("the node stores no more keys")
            keys -= stored

    def compacted_bytes(self) -> int:
        """What the thread for full compactions has written."""
        for thread in Path(f"/proc/{self.running[1].pid}/task").iterdir():
            if (thread / "comm").read_text() == "compact-full\n":
                return int((thread / "io").read_text().split("wchar:")[1].split()[0])
        raise RuntimeError("the node has no thread for full compactions")

    async def stored_bytes(self) -> float:
        return max(await self.metric("store_bytes"))

    async def expire_until_compacting(self) -> None:
        before = self.compacted_bytes()

        async def has_started() -> bool:
            return self.compacted_bytes() > before

        start = asyncio.create_task(until("a full compaction", has_started, seconds=1800))
        await self.store("/carts", 4, lambda: not start.done())
        await start

    async def expire_until_compacted(self, rate: int, peak_bytes: float) -> None:
        async def has_shrunk() -> bool:
            nonlocal peak_bytes
            stored = await self.stored_bytes()
            peak_bytes = max(peak_bytes, stored)
            return stored < 0.9 * peak_bytes

        end = asyncio.create_task(until("the store to shrink", has_shrunk, seconds=1800))
        await self.store("/carts", EXPIRING_CONNECTIONS, lambda: not end.done(), rate)
        await end


async def main(options: Namespace) -> bool:
    async with LargeShard(options) as node:
        keys = options.mebibytes * MIB // options.response_bytes
        await node.fill(keys)
        print(f"stored {keys:,} lasting keys", file=sys.stderr)

        written_before = node.compacted_bytes()
        await node.expire_until_compacting()
        began = time.monotonic()
        size_before = await node.stored_bytes()
        clients = Clients(node, PAYMENTS)
        async with clients.arriving():
            await node.expire_until_compacted(options.rate, size_before)
        seconds = time.monotonic() - began
        size_after = await node.stored_bytes()
        written = node.compacted_bytes() - written_before

        del node.api.effects[FILLER]
        counts = await count(node, clients.payments)

    table.heading("Measurement", "Result")
    table.row("Lasting keys", f"{keys:,}, with {options.response_bytes:,} bytes each")
    table.row("Size before and after", f"{size_before / MIB:,.0f} and {size_after / MIB:,.0f} MiB")
    table.row("The compaction", f"Wrote {written // MIB:,} MiB in {seconds:.0f} s")
    table.row("Payments meanwhile", f"{len(clients.payments):,}")
    table.row("Their p99", f"{1000 * percentile(clients.payments, 99):,.0f} ms")
    table.row("The slowest", f"{1000 * percentile(clients.payments, 100):,.0f} ms")
    table.row("Harm", str(counts))
    return not any(counts)


if __name__ == "__main__":
    parser = command.parser("large-shard", __doc__)
    add = parser.add_argument
    add("--mebibytes", type=command.positive, default=8192, help="of lasting responses")
    add("--response-bytes", type=command.positive, default=8192, help="which do not compress")
    add("--rate", type=command.positive, default=250, help="of expiring keys in the compaction")
    command.run(main(parser.parse_args()))
