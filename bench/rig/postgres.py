"""Debian's PostgreSQL in a testbed's first region. It syncs each commit on a majority."""

import signal
from pathlib import Path
from typing import Self

from .namespace import UNPRIVILEGED
from .process import Process
from .testbed import LOOPBACK, Testbed
from .wire import until

PORT = 5432


def url(port: int = PORT, scheme: str = "postgresql") -> str:
    return f"{scheme}://shop@{LOOPBACK}:{port}/postgres"


def _program(name: str) -> list[str]:
    versions = list(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not versions:
        raise RuntimeError("PostgreSQL is not installed; run bench/install.sh packages")
    return [*UNPRIVILEGED, str(max(versions).with_name(name))]


class Postgres:
    def __init__(self, testbed: Testbed) -> None:
        self._testbed = testbed
        self.servers: list[Process] = []  # The primary comes first.

    async def start(self, *settings: str, nodes: int = 1) -> Self:
        await self._run("initdb", "-Ddata/postgres-0", "-Ushop", "-Atrust", "-EUTF8", "--no-sync")
        quorum = [f"--synchronous_standby_names=ANY {nodes // 2} (*)"] if nodes > 1 else []
        await self._serve(0, *settings, *quorum)

        for node in range(1, nodes):
            await self._run("pg_basebackup", f"-Ddata/postgres-{node}", f"-d{url()}", "-RNcfast")
            await self._serve(node, *settings)
        return self

    async def query(self, text: str) -> list[list[str]]:
        rows = await self._run("psql", "-XAtq", "-c", text, url())
        return [row.split("|") for row in rows.splitlines()]

    async def _run(self, name: str, *arguments: str) -> str:
        return await self._testbed.output(*_program(name), *arguments)

    async def _serve(self, node: int, *settings: str) -> None:
        name = f"postgres-{node}"
        listener = f"-h{LOOPBACK}", f"-p{PORT + node}", "--unix_socket_directories="
        command = [*_program("postgres"), f"-Ddata/{name}", *listener, *settings]

        # After a kill, it would leave its shared memory behind.
        server = await self._testbed.spawn(name, command, ends_with=signal.SIGQUIT)
        self.servers.append(server)

        async def is_ready() -> bool:
            server.check_running()
            return "is ready to accept" in server.log.read_text()

        await until(f"{name} to be ready", is_ready)
