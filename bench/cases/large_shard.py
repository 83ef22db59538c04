"""Sends payments while a full compaction rewrites one large shard.

A single node has one shard, so no other replica can hide a stall. It gets --mebibytes of lasting
responses, mixed with a few of a second tenant. Erasing that tenant then rewrites every file, which
is the longest full compaction. Keys that soon expire may never start one, because leveled
compactions free their space. Such keys arrive at --rate during the erasure. The run needs three
times the shard's size on the disk.
"""

import asyncio
import json
import sys
import time
from argparse import Namespace
from dataclasses import replace
from pathlib import Path

from rig import command, files, table
from rig.cgroup import MIB
from rig.clients import Clients, Load, percentile
from rig.closed_loop import ClosedLoop, times
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster
from rig.counts import count
from rig.store import Order, Site

PAYMENTS = Load(rate=50, handler_seconds=(0,))

# The API counts all background requests under this one key.
FILLER = "filler"

# The tenant that is erased, and its API key.
LEAVER = "leaver"

LASTING_CONNECTIONS = 48
LEAVER_CONNECTIONS = 2
EXPIRING_CONNECTIONS = 64
EXPIRING_BYTES = 8192

# A compaction that rewrites less of the shard has not tested its size.
REWRITTEN_SHARE_MIN = 0.9

POLICY = (
    files.tenant()
    + files.tenant(LEAVER, api_key=LEAVER)
    + files.operation("POST /payments", money=True)
    + files.operation(
        "POST /carts",
        retention="4s",
        short_retention=True,
        retry_budget={"attempts": 1, "max_backoff": "500ms"},
    )
)


class LargeShard(Cluster):
    def __init__(self, options: Namespace) -> None:
        setup = replace(PLAIN, nodes=1, policy=POLICY, settings={"cluster.shards": 1})
        super().__init__(options.binary, Site("large-shard", options.logs), setup)

    def senders(self, path: str, response_bytes: int, connections: int) -> ClosedLoop:
        body = Order(FILLER, 0, response_bytes).body()
        return ClosedLoop([self.address(1, GATEWAY_PORT)], path, body, connections)

    async def fill(self, keys: int, response_bytes: int) -> None:
        lasting = self.senders("/orders", response_bytes, LASTING_CONNECTIONS)
        leaver = replace(lasting, connections=LEAVER_CONNECTIONS, api_key=LEAVER)

        async def send(count: int) -> int:
            """Return how many lasting keys were stored."""
            load = asyncio.create_task(lasting.run(times(count)))
            await leaver.run(lambda: not load.done())
            return len((await load)[201])

        # A saturated node refuses some keys, which the next round makes up for.
        while keys > 0:
            stored = await send(keys)
            if stored == 0:
                raise RuntimeError("the node stores no more keys")
            keys -= stored

    def compacted_bytes(self) -> int:
        """What the thread for full compactions has written."""
        for thread in Path(f"/proc/{self.running[1].pid}/task").iterdir():
            if (thread / "comm").read_text() == "compact-full\n":
                return int((thread / "io").read_text().split("wchar:")[1].split()[0])
        raise RuntimeError("the node has no thread for full compactions")

    async def erase(self) -> None:
        """Return once the erased bytes have left the node's files."""
        flags = f"--tenant={LEAVER}", "--reason=benchmark", "--wait=30m", "--json"
        report = json.loads(await self.cli(1, "records", "erase", *flags))
        if not (report["files"] and report["files"]["complete"]):
            raise RuntimeError(f"the erasure has not finished: {report}")

    async def erase_while_keys_expire(self, rate: int) -> dict[int, list[float]]:
        """Return the latencies of those keys by status."""
        expiring = self.senders("/carts", EXPIRING_BYTES, EXPIRING_CONNECTIONS)
        expiring = replace(expiring, interval=EXPIRING_CONNECTIONS / rate)

        erasure = asyncio.create_task(self.erase())
        latencies = await expiring.run(lambda: not erasure.done())
        await erasure
        return latencies


async def main(options: Namespace) -> bool:
    async with LargeShard(options) as node:
        keys = options.mebibytes * MIB // options.response_bytes
        await node.fill(keys, options.response_bytes)
        print(f"stored {keys:,} lasting keys", file=sys.stderr)

        size = max(await node.metric("store_bytes"))
        written_before = node.compacted_bytes()
        began = time.monotonic()
        clients = Clients(node, PAYMENTS)
        async with clients.arriving():
            expiring = await node.erase_while_keys_expire(options.rate)
        seconds = time.monotonic() - began

        written = node.compacted_bytes() - written_before
        if written < REWRITTEN_SHARE_MIN * options.mebibytes * MIB:
            raise RuntimeError(f"the compaction has rewritten only {written // MIB:,} MiB")

        del node.api.effects[FILLER]
        counts = await count(node, clients.payments)

    sent = sum(map(len, expiring.values()))
    table.heading("Measurement", "Result")
    table.row("Lasting keys", f"{keys:,}, with {options.response_bytes:,} bytes each")
    table.row("Size of the shard", f"{size / MIB:,.0f} MiB")
    table.row("The erasure", f"Rewrote {written // MIB:,} MiB in {seconds:.0f} s")
    table.row("Expiring keys meanwhile", f"{len(expiring[201]):,} of {sent:,} served")
    table.row("Payments meanwhile", f"{len(clients.payments):,}")
    table.row("Their p99", f"{1000 * percentile(clients.payments, 99):,.0f} ms")
    table.row("The slowest", f"{1000 * percentile(clients.payments, 100):,.0f} ms")
    table.row("Harm", str(counts))
    return not any(counts)


if __name__ == "__main__":
    parser = command.parser("large-shard", __doc__)
    add = parser.add_argument
    add("--mebibytes", type=command.positive, default=8192, help="of lasting responses")
    add("--response-bytes", type=command.positive, default=32768, help="which do not compress")
    add("--rate", type=command.positive, default=250, help="of expiring keys in the compaction")
    command.run(main(parser.parse_args()))
