"""The applications' PostgreSQL. It holds oncegate's journal, so it is replicated like a cluster."""

import os
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from incidents.stack import free_port

from .processes import Group

TABLES = """
CREATE TABLE reservations (reference text PRIMARY KEY, writes integer DEFAULT 1);
CREATE TABLE payments (
    reference text PRIMARY KEY, cents integer, charge text, writes integer DEFAULT 1
)
"""


class Database:
    def __init__(self, cleanup: ExitStack, nodes: int) -> None:
        user = "nobody" if os.geteuid() == 0 else None  # The server refuses to run as root.
        self._group = group = cleanup.enter_context(Group(user, signal.SIGQUIT))
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        group.run(f"{self._programs}/initdb", "-D0", "-Ushop", "-Atrust", "--no-locale", "-N")
        quorum = [f"--synchronous_standby_names=ANY {nodes // 2} (*)"] if nodes > 1 else []
        self.url = self._start(0, *quorum)
        for node in range(1, nodes):
            group.run(f"{self._programs}/pg_basebackup", f"-D{node}", f"-d{self.url}", "-RNcfast")
            self._start(node)
        self.primary, *self.standbys = group.pids
        self.query(TABLES)

    def query(self, text: str) -> list[list[str]]:
        rows = self._group.run(f"{self._programs}/psql", "-XAtq", "-c", text, self.url)
        return [it.split("|") for it in rows.splitlines()]

    def _start(self, node: int, *settings: str) -> str:
        port = free_port()
        listener = "-h127.0.0.1", f"-p{port}", "--unix_socket_directories="
        self._group.spawn(f"{self._programs}/postgres", f"-D{node}", *listener, *settings)
        self._group.wait_for(self._probe, url := f"postgresql://shop@127.0.0.1:{port}/postgres")
        return url

    def _probe(self, url: str) -> None:
        if subprocess.call([self._programs / "pg_isready", "-q", "-d", url]):
            raise OSError("PostgreSQL accepts no connections")
