"""The manual's load balancers in front of `cluster init --folders`, with a distant backup."""

import os
import random
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from pathlib import Path
from threading import Event, Thread
from typing import ClassVar

import pytest

BINARY = os.environ["ONCEGATE_BINARY"]
CHECKOUT = Path(os.environ["ONCEGATE_CHECKOUT"])
FILES = CHECKOUT / "docs/gateways"
TOOLS = Path(os.environ["ONCEGATE_TOOLS"])
PROGRAMS = f"{os.environ['PATH']}:/usr/sbin:{TOOLS}/bin:{TOOLS}/envoy/bin"

NGINX = "daemon off; master_process off; error_log stderr;"
COMMANDS = {
    "nginx": ["-p", ".", "-g", NGINX, "-c", "nginx.conf"],
    "haproxy": ["-db", "-f", "haproxy.cfg"],
    "envoy": ["--disable-hot-restart", "--concurrency", "1", "-c", "envoy.yaml"],
    "caddy": ["run", "--config", "Caddyfile"],
    "traefik": ["--configFile", "traefik.yaml"],
}
NGINX_PATHS = "".join(
    f"{it}_temp_path {it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
)

# The documented gateways: two in the local region, and one in another.
DOCUMENTED = ("10.0.1.11", "10.0.1.12", "10.0.2.11")
REGIONS = ("here", "here", "there")

# A link adds no time to TCP's handshake. With TLS, a request takes as long as 200 ms away.
DELAYS = {"here": "1ms", "there": "150ms"}

# Each process has its own IP address. Links listen on the first two ports, and nodes behind them.
GATEWAY, API, PEER, OWN_GATEWAY, OWN_API, BALANCER = range(28080, 28086)

POLICY_INIT = ["policy", "init", "--money=POST /payments", "--reference=/order_id"]
PROBE = "/.well-known/oncegate/readyz/traffic"


class Api(BaseHTTPRequestHandler):
    """Answers with its port, which tells the region, and with the host that the client named."""

    # The paths of the PUT and DELETE requests that have executed. They wait for `may_answer`.
    writes: ClassVar[list[str]] = []
    may_answer = Event()

    def do_PUT(self) -> None:
        self.writes.append(self.path)
        self.may_answer.wait(60)
        with suppress(OSError):
            self.do_POST()

    def do_DELETE(self) -> None:
        self.do_PUT()

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(201)
        self.send_header("x-port", str(self.connection.getsockname()[1]))
        self.send_header("x-host", self.headers["host"])
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Deployment:
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder, self.cleanup = folder, cleanup
        network = f"127.{random.randint(1, 254)}.{random.randint(1, 254)}"
        self.hosts = [f"{network}.{number}" for number in (1, 2, 3)]
        self.balancers = {name: f"{network}.{number}" for number, name in enumerate(COMMANDS, 10)}
        self.apis = {region: self.start_api() for region in DELAYS}
        self.links: list[subprocess.Popen[bytes]] = []

    def spawn(self, folder: Path, *command: str) -> subprocess.Popen[bytes]:
        with (folder / "log").open("a") as log:
            process = subprocess.Popen(
                command, cwd=folder, env={"HOME": str(folder)}, stdout=log, stderr=log
            )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def start_api(self) -> int:
        server = self.cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Api))
        Thread(target=server.serve_forever).start()
        self.cleanup.callback(server.shutdown)
        return server.server_port

    def start_cluster(self) -> None:
        subprocess.run([BINARY, *POLICY_INIT], cwd=self.folder, check=True)
        places = list(zip(self.hosts, REGIONS, strict=True))
        init = "cluster init shop --folders --policy policy.toml --upstream http://127.0.0.1:1"
        nodes = [f"--node={host}:{PEER}={region}" for host, region in places]
        subprocess.run([BINARY, *init.split(), *nodes], cwd=self.folder, check=True)

        for number, (host, region) in enumerate(places, 1):
            folder = self.folder / f"node-{number}"
            changes = {
                "/var/lib/oncegate": "data",
                "[::]:8080": f"{host}:{OWN_GATEWAY}",
                "[::]:7201": f"{host}:{OWN_API}",
                '127.0.0.1:1"': f'127.0.0.1:{self.apis[region]}"',
            }
            rewrite(folder / "oncegate.toml", changes)
            self.spawn(folder, BINARY, "serve", "--config=oncegate.toml", "--policy=policy.toml")
            ways = f"{host}:{GATEWAY}={host}:{OWN_GATEWAY}", f"{host}:{API}={host}:{OWN_API}"
            link = self.spawn(folder, BINARY, "bench", "link", "--delay", DELAYS[region], *ways)
            self.links.append(link)

    def start_balancer(self, name: str) -> None:
        folder, own = shutil.copytree(FILES, self.folder / name), self.balancers[name]
        changes = {
            "/etc/ssl/oncegate-ca.pem": str(self.folder / "ca.pem"),
            "7201": str(API),
            "8080": str(GATEWAY),
            "listen 8000": f"listen {own}:8000",
            "8000": str(BALANCER),
            "0.0.0.0": own,
            "/run/nginx.pid": "pid",
            # This is the default of HAProxy from 3.3 on.
            "mode http\n": "mode http\n    default-server sni req.hdr(host),field(1,:)\n",
            "\nhttp {": f"\nhttp {{ access_log off; {NGINX_PATHS}",
            **dict(zip(DOCUMENTED, self.hosts, strict=True)),
        }
        for file in folder.iterdir():
            rewrite(file, changes)
        program = shutil.which(name, path=PROGRAMS)
        assert program, f"{name} is not installed; .ci/install names its package"
        self.spawn(folder, program, *COMMANDS[name])

    def region_of_payment(self, name: str) -> str | None:
        headers = {"authorization": "Bearer key-of-a", "idempotency-key": str(uuid.uuid4())}
        with closing(HTTPConnection(self.balancers[name], BALANCER, timeout=10)) as connection:
            try:
                connection.request("POST", "/payments", b"{}", headers | {"host": "shop.example"})
                response = connection.getresponse()
            except (OSError, HTTPException):
                return None
        if response.status != 201:
            return None
        assert response.headers["x-host"] == "shop.example", name
        return next(it for it, port in self.apis.items() if port == int(response.headers["x-port"]))

    def passing_the_probe(self) -> list[str]:
        def passes(name: str) -> bool:
            with closing(HTTPConnection(self.balancers[name], BALANCER, timeout=60)) as connection:
                connection.request("GET", PROBE)
                return connection.getresponse().status == 200

        return list(filter(passes, COMMANDS))

    def write(self, name: str, method: str, is_keyed: bool) -> bool:
        """Send an unprotected request to a path of its own, and say whether it succeeded."""
        path = f"/{name}/{method}/{uuid.uuid4()}"
        headers = {"authorization": "Bearer key-of-a"}
        if is_keyed:
            headers["idempotency-key"] = str(uuid.uuid4())
        with closing(HTTPConnection(self.balancers[name], BALANCER, timeout=60)) as connection:
            try:
                connection.request(method, path, b"{}" if method == "PUT" else None, headers)
                return connection.getresponse().status == 201
            except (OSError, HTTPException):
                return False

    def not_served_by(self, region: str) -> list[str]:
        """The load balancers that never have several payments in a row executed in `region`."""

        def is_served(name: str) -> bool:
            return eventually(lambda: all(self.region_of_payment(name) == region for _ in range(6)))

        with ThreadPoolExecutor(len(COMMANDS)) as threads:
            served = list(threads.map(is_served, COMMANDS))
        return [name for name, is_served in zip(COMMANDS, served, strict=True) if not is_served]


def rewrite(file: Path, changes: dict[str, str]) -> None:
    """Replace texts in order. A path goes in last, because it can contain any number."""
    text = file.read_text()
    for old, new in sorted(changes.items(), key=lambda change: change[0].startswith("/")):
        text = text.replace(old, new)
    file.write_text(text)


def eventually(holds: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def is_listening(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with ExitStack() as cleanup:
        yield Deployment(tmp_path, cleanup)


def test_every_load_balancer_uses_tls_and_fails_over_without_resending_a_write(
    deployment: Deployment,
) -> None:
    deployment.start_cluster()
    assert eventually(lambda: all(is_listening(it, OWN_GATEWAY) for it in deployment.hosts))
    for name in COMMANDS:
        deployment.start_balancer(name)
    assert deployment.not_served_by("here") == []
    assert eventually(lambda: deployment.passing_the_probe() == list(COMMANDS))

    # Each write is lost with its gateway. The next one has not been sent, so it moves to another.
    def deliver(write: tuple[str, str, bool]) -> bool:
        return eventually(lambda: deployment.write(*write))

    writes = list(product(COMMANDS, ("PUT", "DELETE"), (False, True)))
    with ThreadPoolExecutor(len(writes)) as threads:
        delivered = threads.map(deliver, writes)
        assert eventually(lambda: len(Api.writes) >= len(writes))

        # The local nodes keep running, so the cluster keeps its majority.
        for link in deployment.links[:2]:
            link.kill()
            link.wait()
        Api.may_answer.set()
        assert all(delivered)

    assert [path for path in Api.writes if Api.writes.count(path) > 1] == []
    assert deployment.not_served_by("there") == []
    assert eventually(lambda: deployment.passing_the_probe() == [])
