"""Two replicas of the API behind nginx or oncegate proxies, all on loopback."""

import hashlib
import itertools
import json
import os
import random
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path

from . import stream
from .clients import TOKEN, send

GUNICORN = "gunicorn incidents.app:wsgi --preload --bind=127.0.0.1:{port}"
UVICORN = "uvicorn incidents.app:asgi --port={port} --lifespan=off --no-access-log"
SERVERS = {
    "gunicorn-sync": [sys.executable, "-m", *GUNICORN.split(), "--workers=4"],
    "gunicorn-gthread": [sys.executable, "-m", *GUNICORN.split(), "--workers=2", "--threads=8"],
    "uvicorn": [sys.executable, "-m", *UVICORN.split(), "--workers=2"],
    "node": ["node", str(Path(__file__).with_name("app.cjs")), "{port}"],
}
PROXIES = ("nginx", "oncegate", "resume")

# These are below the ephemeral range, so a restarted process gets its own port back.
_ports = itertools.count(random.randrange(10_000, 14_000))


def free_port() -> int:
    while True:
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port := next(_ports))).close()
            return port


class Process:
    def __init__(self, command: list[str], port: int, directory: Path, env: dict[str, str]) -> None:
        self._command, self.port, self._directory = command, port, directory
        self._env = os.environ | env | {"HOME": str(directory)}
        self.start()

    def start(self) -> None:
        with (self._directory / f"{self.port}.log").open("a") as log:
            self.child = subprocess.Popen(
                self._command,
                cwd=self._directory,
                env=self._env,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + 90
        while send(self.port, "/healthz").status != 200:
            if self.child.poll() is not None or time.monotonic() > deadline:
                log = (self._directory / f"{self.port}.log").read_text()
                raise RuntimeError(f"{' '.join(self._command)} did not start:\n{log}")
            time.sleep(0.1)

    def signal_with_workers(self, number: signal.Signals) -> None:
        if self.child.poll() is None:
            os.killpg(self.child.pid, number)

    def kill(self) -> None:
        self.signal_with_workers(signal.SIGKILL)
        self.child.wait()


class Stack:
    def __init__(self, cleanup: ExitStack, directory: Path, server: str, database: str) -> None:
        self._cleanup, self._directory = cleanup, directory
        self._admin_port: int | None = None
        self._stream_port = free_port()
        cleanup.enter_context(stream.serving(self._stream_port))
        self.proxies: list[Process] = []
        self.replicas = [self._replica(server, index, database) for index in range(2)]
        for replica in self.replicas:
            replica.wait_until_ready()

    def install(self, binary: Path) -> None:
        """Choose the oncegate binary of every later start."""
        link = self._directory / "oncegate"
        link.unlink(missing_ok=True)
        link.symlink_to(binary.resolve())

    def start_proxies(self, proxy: str, count: int, checks_health: bool) -> None:
        """Clients use the first proxy. With oncegate, the last is also the cluster's node."""
        if proxy == "nginx":
            self.proxies = [self._nginx() for _ in range(count)]
        else:
            self.proxies = self._oncegate(count, proxy == "resume", checks_health)
        for process in self.proxies:
            process.wait_until_ready()

    def stop_proxy_gracefully(self) -> None:
        self.proxies[0].child.send_signal(signal.SIGTERM if self._admin_port else signal.SIGQUIT)

    def restart_proxy(self) -> None:
        """Stop oncegate and start it again, as a supervisor does. nginx reloads instead."""
        proxy = self.proxies[0]
        if self._admin_port is None:
            proxy.child.send_signal(signal.SIGHUP)
            return
        proxy.child.terminate()
        proxy.child.wait()
        proxy.start()
        proxy.wait_until_ready()

    def fail(self, replica: int, status: int | None, headers: dict[str, str] | None = None) -> None:
        """Make a replica answer every payment with `status`, or work again."""
        draft = self._directory / "draft"
        draft.write_text(json.dumps(status and {"status": status, "headers": headers or {}}))
        draft.replace(self._directory / f"failure-{replica}")

    def clear_ledgers(self) -> None:
        for name in ("requests", "charges"):
            (self._directory / name).write_text("")

    def requests(self) -> int:
        return len((self._directory / "requests").read_text().splitlines())

    def double_charges(self) -> int:
        """Count the orders that reached the provider under more than one key."""
        charges = set((self._directory / "charges").read_text().splitlines())
        return sum(count > 1 for count in Counter(it.split()[0] for it in charges).values())

    def indeterminate_keys(self) -> int | None:
        if self._admin_port is None:
            return None
        count, after = 0, ""
        while True:
            page = json.loads(send(self._admin_port, f"/v1/admin/records?limit=100{after}").body)
            count, after = count + len(page["records"]), f"&after={page['next']}"
            if page["next"] is None:
                return count

    def _replica(self, server: str, index: int, database: str) -> Process:
        self.fail(index, None)
        port = free_port()
        command = [it.replace("{port}", str(port)) for it in SERVERS[server]]
        return self._spawn(command, port, DATABASE_URL=database, FAILURE=f"failure-{index}")

    def _nginx(self) -> Process:
        port, buffers = free_port(), ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        servers = " ".join(f"server 127.0.0.1:{it.port} max_fails=0;" for it in self.replicas)
        (self._directory / f"{port}.conf").write_text(f"""
            daemon off; pid {port}.pid; error_log stderr;
            events {{ worker_connections 1024; }}
            http {{
                access_log off;
                {" ".join(f"{it}_temp_path buffers;" for it in buffers)}
                upstream api {{ {servers} }}
                server {{
                    listen 127.0.0.1:{port};
                    location / {{ proxy_pass http://api; }}
                    location {stream.PATH} {{ proxy_pass http://127.0.0.1:{self._stream_port}; }}
                }}
            }}
        """)
        return self._spawn(["nginx", "-e", "stderr", "-p", ".", "-c", f"{port}.conf"], port)

    def _oncegate(self, count: int, resumes: bool, checks_health: bool) -> list[Process]:
        (self._directory / "policy.toml").write_text(policy(resumes))
        (secret := self._directory / "secret").touch(0o600)
        secret.write_text(secrets.token_hex())
        peer, processes = f"127.0.0.1:{free_port()}", []
        node_table = f'node = {{ id = 1, data_dir = "data", peer_listen = "{peer}" }}'
        for node in [""] * (count - 1) + [node_table]:
            port, self._admin_port = free_port(), free_port()
            (self._directory / f"{port}.toml").write_text(f"""
                {node}
                api = {{ listen = "127.0.0.1:{self._admin_port}" }}
                [cluster]
                name = "shop"
                shards = 1
                secret_file = "secret"
                peers = [{{ id = 1, addr = "{peer}", region = "local" }}]
                [gateway]
                listen = "127.0.0.1:{port}"
                upstream = {[f"http://127.0.0.1:{it.port}" for it in self.replicas]}
                {'health_check = { path = "/healthz" }' if checks_health else ""}
                {"" if node else 'region = "local"'}
                [[gateway.service]]
                name = "events"
                upstream = "http://127.0.0.1:{self._stream_port}"
            """)
            command = ["serve", "--policy=policy.toml"] if node else ["gateway"]
            processes.append(self._spawn(["./oncegate", *command, f"--config={port}.toml"], port))
        return processes

    def _spawn(self, command: list[str], port: int, **env: str) -> Process:
        process = Process(command, port, self._directory, env)
        self._cleanup.callback(process.kill)
        return process


def policy(resumes: bool) -> str:
    key, admin = (hashlib.sha256(it.encode()).hexdigest() for it in (TOKEN, f"{TOKEN}-admin"))
    return f"""
        admin = [{{ name = "benchmark", role = "operator", token_sha256 = "{admin}" }}]
        service = [{{ name = "events", path = "{stream.PATH}" }}]
        [[tenant]]
        name = "shop"
        credentials = [{{ name = "web", api_key_sha256 = "{key}", use = ["gateway"] }}]
        [[operation]]
        match = "POST /refunds"
        money = true
        [[operation]]
        match = "POST /payments"
        money = true
        {'on_unknown = "resume"' if resumes else ""}
    """
