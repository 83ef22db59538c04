"""Throwaway database servers on loopback, and a relay that watches their traffic."""

import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import tempfile
import threading
import time
import uuid
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from select import select
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql  # type: ignore[import-untyped]


def connect(url: str) -> Any:
    parts = urlsplit(url)
    if parts.scheme == "sqlite":
        return sqlite3.connect(parts.path[1:], timeout=60)
    if parts.scheme == "mysql":
        address = {"host": parts.hostname, "port": parts.port, "ssl_disabled": True}
        return pymysql.connect(**address, user="test", database=parts.path[1:] or None)
    return psycopg.connect(url, autocommit=True)


def query(url: str, text: str) -> list[tuple[Any, ...]]:
    with closing(connect(url)) as connection:
        return execute(connection, text)


def execute(connection: Any, text: str) -> list[tuple[Any, ...]]:
    cursor = connection.cursor()
    cursor.execute(text)
    rows = list(cursor.fetchall()) if cursor.description else []
    connection.commit()
    return rows


def _postgres_programs() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def _with_port(url: str, port: int) -> str:
    return url.replace(f":{urlsplit(url).port}/", f":{port}/")


class Servers(ExitStack):
    """Starts each server when its first database is created."""

    def __init__(self, is_durable: bool = False) -> None:
        super().__init__()
        self._is_durable = is_durable
        self._urls: dict[str, str] = {}
        self._running: dict[int | None, tuple[subprocess.Popen[bytes], str, dict[str, Any]]] = {}

    def create(self, kind: str, name: str = "") -> str:
        """Return the URL of an empty "postgresql", "mysql", "mariadb" or "sqlite" database."""
        name = name or f"test_{uuid.uuid4().hex}"
        if kind == "sqlite":
            return f"sqlite:///{self.enter_context(tempfile.TemporaryDirectory())}/{name}"
        if kind not in self._urls:
            self._urls[kind] = self._start(kind)
        query(self._urls[kind], f"CREATE DATABASE {name}")
        return f"{self._urls[kind].rpartition('/')[0]}/{name}"

    def pooler(self, url: str) -> str:
        """Start PgBouncer in transaction mode before a PostgreSQL database, and return its URL."""
        directory, options = self._workspace()
        port = _free_port()
        (directory / "pgbouncer.ini").write_text(
            f"[databases]\n{urlsplit(url).path[1:]} = host=127.0.0.1 port={urlsplit(url).port}"
            f" user=test\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
            "unix_socket_dir =\nauth_type = any\npool_mode = transaction\n"
            "server_round_robin = 1\nignore_startup_parameters = extra_float_digits\n"
        )
        return self._run("/usr/sbin/pgbouncer pgbouncer.ini", options, _with_port(url, port))

    def standby(self, url: str) -> str:
        """Start a standby of a PostgreSQL server that receives no later commit.

        Return the URL of the database on it. `SELECT pg_promote()` there is a failover.
        """
        directory, options = self._workspace()
        backup = f"{_postgres_programs()}/pg_basebackup -D data -d {url} -c fast --no-sync"
        subprocess.run(backup.split(), check=True, **options)
        subprocess.run(["touch", directory / "data/standby.signal"], check=True, **options)
        port = _free_port()
        return self._run(f"{self._postgres()} --port={port}", options, _with_port(url, port))

    def restart(self, url: str, is_promoted: bool = False) -> None:
        """Stop a server cleanly, and start it on the same disk and port.

        With `is_promoted`, PostgreSQL comes back on its next timeline, as it does under Patroni.
        """
        server, command, options = self._running[urlsplit(url).port]
        server.send_signal(signal.SIGINT if url.startswith("postgresql") else signal.SIGTERM)
        server.wait()
        if is_promoted:
            subprocess.run(["touch", "data/standby.signal"], check=True, **options)
        self._run(command, options, url)
        if is_promoted:
            query(url, "SELECT pg_promote()")

    def _workspace(self) -> tuple[Path, dict[str, Any]]:
        """A new directory, and the options for a process that works in it."""
        directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        log = self.enter_context((directory / "log").open("w"))
        options: dict[str, Any] = {"cwd": directory, "stdout": log, "stderr": log}
        if os.geteuid() == 0:  # The servers refuse to run as root.
            options["user"] = "nobody"
            shutil.chown(directory, "nobody")
        return directory, options

    def _postgres(self) -> str:
        command = f"{_postgres_programs()}/postgres -D data -h 127.0.0.1 -N 200"
        command += f" --fsync={self._is_durable} --unix_socket_directories="
        return command if self._is_durable else f"{command} --autovacuum=off --shared_buffers=16MB"

    def _start(self, kind: str) -> str:
        directory, options = self._workspace()
        if kind == "postgresql":
            setup = "-D data -U test -A trust -E UTF8 --no-locale --no-sync"
            subprocess.run([_postgres_programs() / "initdb", *setup.split()], check=True, **options)
            command = self._postgres()
        elif kind == "mysql":
            options.pop("user", None)  # The tools may be in a directory that only root can read.
            command = f"{os.environ['ONCEGATE_TOOLS']}/mysql/bin/mysqld --no-defaults --user=root"
            command += f" --datadir={directory}/data --innodb-redo-log-capacity=8M --skip-log-bin"
            command += f" --innodb-flush-log-at-trx-commit={self._is_durable:d} --tls-version="
            command += "" if self._is_durable else " --innodb-flush-method=nosync"
            command += " --performance-schema=0 --innodb-doublewrite=0 --auto-generate-certs=0"
            subprocess.run([*command.split(), "--initialize-insecure"], check=True, **options)
            (directory / "init").write_text("CREATE USER test;\nGRANT ALL ON *.* TO test;\n")
            command += f" --init-file={directory}/init --bind-address=127.0.0.1 --socket=socket"
            command += " --mysqlx=0 --skip-name-resolve"
        else:
            command = f"/usr/sbin/mariadbd --no-defaults --datadir={directory} --socket=socket"
            subprocess.run(["mkdir", ".tmp"], check=True, **options)
            command += f" --tmpdir={directory}/.tmp"
            command += " --bind-address=127.0.0.1 --skip-grant-tables --innodb-log-file-size=8M"
            command += f" --skip-name-resolve --innodb-flush-log-at-trx-commit={self._is_durable:d}"
        port = _free_port()
        address = f"test@127.0.0.1:{port}"
        url = f"postgresql://{address}/postgres" if kind == "postgresql" else f"mysql://{address}/"
        return self._run(f"{command} --port={port}", options, url)

    def _run(self, command: str, options: dict[str, Any], url: str) -> str:
        """Start a server, and return `url` once it accepts connections."""
        server = subprocess.Popen(command.split(), **options)
        self._running[urlsplit(url).port] = server, command, options
        self.callback(server.wait)
        has_children = command.split()[0].endswith("postgres")
        self.callback(server.send_signal, signal.SIGQUIT if has_children else signal.SIGKILL)
        deadline = time.monotonic() + 90
        while server.poll() is None and time.monotonic() < deadline:
            with suppress(psycopg.OperationalError, pymysql.OperationalError):
                connect(url).close()
                return url
            time.sleep(0.1)
        raise RuntimeError((options["cwd"] / "log").read_text())


class Relay:
    """Forwards TCP connections to the loopback port `target`, and counts their round trips.

    It closes the connection instead of delivering the reply to the round trip number `cut_at`.
    """

    def __init__(self, target: int = 0) -> None:
        self.target, self.round_trips, self.cut_at = target, 0, 0
        self._clients: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def in_front_of(self, url: str) -> str:
        self.target = urlsplit(url).port or 0
        return url.replace(f":{self.target}/", f":{self.port}/")

    def switch(self, target: int) -> None:
        """Change the target, and end the connections to the former one."""
        self.target = target
        while self._clients:
            with suppress(OSError):
                self._clients.pop().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while client := self._listener.accept()[0]:
                self._clients.append(client)
                threading.Thread(target=self._forward, args=(client,), daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        address, is_asked = ("127.0.0.1", self.target), False
        with suppress(OSError), client, socket.create_connection(address) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select([client, server], [], [])[0][0]).recv(1 << 16):
                if source is server and is_asked:
                    self.round_trips += 1
                    if self.round_trips == self.cut_at:
                        return
                is_asked = source is client
                (server if is_asked else client).sendall(data)
