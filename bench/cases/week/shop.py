"""Three nodes under the guide's policy, with encryption, a backup and realistic responses."""

import asyncio
import itertools
import shutil
import signal
import uuid
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from rig import api, files
from rig.closed_loop import Condition
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster, client_headers
from rig.store import Order, Site
from rig.wire import (
    Address,
    Reader,
    Writer,
    connect,
    listen,
    read_message,
    request,
    until,
)

from cases.footprint import responses

CONNECTIONS = 64

# Only the first of these routes lists references, so the keys of the second are in no index.
LASTING_PATHS = "/payments", "/orders"
EXPIRING_PATH = "/carts"


class Shop(Cluster):
    def __init__(self, binary: Path, site: Site, retention_seconds: int) -> None:
        expiring = files.operation(
            f"POST {EXPIRING_PATH}",
            retention=f"{retention_seconds}s",
            short_retention=True,
            retry_budget={"attempts": 1, "max_backoff": "500ms"},
        )
        setup = replace(
            PLAIN, first_policy={}, policy=expiring, has_own_api=True, init_flags=("--encrypt",)
        )
        super().__init__(binary, site, setup)
        self._bodies = itertools.cycle(responses.bodies(responses.objects(None), 800))

    async def prepare(self) -> None:
        server = await listen(self.loopback(api.PORT), self._respond)
        self.cleanup.callback(server.close)

        self.backup = self.folder / "data/backup"
        self.backup.mkdir(parents=True)
        self.setup = replace(self.setup, settings={"backup.url": str(self.backup)})
        await super().prepare()
        await self.settle(1)

    async def fill(self, paths: tuple[str, ...], goes_on: Condition) -> int:
        """Store keys on these routes in turn, as fast as the nodes take them. Return how many."""
        numbers = itertools.count()

        async def use_connection(gateway: Address) -> bool:
            """Return whether it lasted until the end."""
            reader, writer = await connect(gateway)
            with closing(writer):
                while goes_on():
                    number = next(numbers)
                    path = paths[number % len(paths)]
                    order = {"order_id": f"order-{number}", "amount": 1000, "currency": "eur"}
                    writer.write(request(gateway, path, order, client_headers(str(uuid.uuid4()))))

                    first, fields, _ = await read_message(reader)
                    if first.split()[1] != "201":
                        await self._store_one(path)
                    if fields.get("connection") == "close":
                        return False
            return True

        async def client(node: int) -> None:
            while not await use_connection(self.address(node, GATEWAY_PORT)):
                pass

        nodes = itertools.islice(itertools.cycle(self.nodes), CONNECTIONS)
        await asyncio.gather(*map(client, nodes))
        return next(numbers)

    async def _store_one(self, path: str) -> None:
        """Make up for a key that a saturated node has refused."""

        async def is_stored() -> bool:
            response = await self.attempt("A", Order(str(uuid.uuid4()), 0, 0, path=path))
            return response.status == 201

        await until("the nodes to accept a key", is_stored)

    async def wait_backed_up(self) -> None:
        now = datetime.now(UTC)

        async def is_complete() -> bool:
            status = await self.admin(1, "cluster")
            complete_until = status and status["backup"].get("complete_until")
            return bool(complete_until) and datetime.fromisoformat(complete_until) >= now

        await until("the backup to be complete", is_complete, seconds=3600)

    async def lose(self, node: int) -> None:
        await self.stop(node, signal.SIGKILL)
        await asyncio.to_thread(shutil.rmtree, self.folder / f"data/{node}")

    async def start_anew(self) -> None:
        """Lose every node, and start the first three without their data."""
        for node in list(self.running):
            await self.lose(node)
        for node in self.nodes[:3]:
            await self.start(node)
        await self.settle(1)

    async def drill(self) -> str:
        restore = "cluster", "restore", str(self.backup), f"--config={self._file(1)}"
        temporary = f"TMPDIR={self.folder}/data"
        return await self.run(1, "env", temporary, str(self.binary), *restore, "--drill", "--json")

    async def _respond(self, reader: Reader, writer: Writer) -> None:
        while True:
            await read_message(reader)
            body = next(self._bodies)
            head = "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\n"
            writer.write(f"{head}content-length: {len(body)}\r\n\r\n".encode() + body)
