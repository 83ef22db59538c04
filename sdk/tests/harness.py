"""A cluster, client drivers and scripted HTTP servers, all on loopback."""

import base64
import contextlib
import functools
import hashlib
import json
import os
import queue
import random
import secrets
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

HERE = Path(__file__).parent
# The Node.js application that has the packed TypeScript client.
APP = Path(os.environ["TYPESCRIPT_DRIVER"]).parent
TIMEOUT = 90
EXHAUSTIVE = os.environ.get("EXHAUSTIVE") == "1"
# With these settings, `opentelemetry-instrument` prints each span at once, and sends nothing.
TRACING = {
    "OTEL_TRACES_EXPORTER": "console",
    "OTEL_METRICS_EXPORTER": "none",
    "OTEL_LOGS_EXPORTER": "none",
    "OTEL_BSP_SCHEDULE_DELAY": "50",
}
WORKER = {"authorization": "Bearer dev"}
ADMIN = {"authorization": "Bearer dev-admin"}
DRIVERS = {
    "python": [sys.executable, HERE / "driver.py"],
    "asyncio": [sys.executable, HERE / "driver.py", "--async"],
    "typescript": ["node", os.environ["TYPESCRIPT_DRIVER"]],
    "rust": [os.environ["RUST_DRIVER"]],
    "go": [os.environ["GO_DRIVER"]],
    "java": ["java", f"@{os.environ['JAVA_DRIVER']}"],
}

limits = httpx.Limits(max_keepalive_connections=0)
http = httpx.Client(timeout=TIMEOUT, trust_env=False, limits=limits)


def wait_for(condition, pause=0.02):
    deadline, longest = time.monotonic() + TIMEOUT, max(pause, 0.3)
    while time.monotonic() < deadline:
        with contextlib.suppress(httpx.TransportError):
            if value := condition():
                return value
        time.sleep(pause := min(1.5 * pause, longest))
    raise TimeoutError


def digest_form(key):
    digest = base64.urlsafe_b64encode(hashlib.sha256(key.encode()).digest())
    return f"oncegate-key:{digest.decode().rstrip('=')}"


@functools.cache
def free_ports():
    """Distinct ports below the ephemeral range, so that a restarted node gets its own back."""
    first = 10000 + 500 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
    for port in random.SystemRandom().sample(range(first, first + 500), 500):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port


class Cluster:
    def __init__(self, directory, upstream, size=3):
        self.directory, self.nodes = directory, {}
        ports = free_ports()
        peer, api, gateway = ([f"127.0.0.1:{next(ports)}" for _ in range(size)] for _ in range(3))
        self.endpoints = [f"http://{address}" for address in api]
        self.gateway = f"http://{gateway[0]}"
        peers = ",".join(f'{{id={n + 1}, addr="{peer[n]}", region="r{n}"}}' for n in range(size))
        (directory / "secret").touch(0o600)
        (directory / "secret").write_text(secrets.token_hex())
        for n in range(size):
            (directory / f"{n}.toml").write_text(f"""
                cluster = {{ name = "sdk", shards = 3, secret_file = "secret", peers = [{peers}] }}
                node = {{ id = {n + 1}, data_dir = "data-{n}", peer_listen = "{peer[n]}" }}
                api = {{ listen = "{api[n]}" }}
                [gateway]
                listen = "{gateway[n]}"
                upstream = "{upstream}"
                # The limit of middleware, so that the tests can compare the two.
                max_request_body = "1MiB"
            """)

    def start(self):
        """Starts the nodes that are not running."""
        for n in set(range(len(self.endpoints))) - self.nodes.keys():
            files = ["--config", self.directory / f"{n}.toml", "--policy", HERE / "policy.toml"]
            # The manual's programs have the API key "dev". Only a debug build heeds this variable.
            env = os.environ | {"ONCEGATE_TEST_PUBLISHED_CREDENTIALS": "1"}
            command = [os.environ["ONCEGATE_BINARY"], "serve", *files]
            self.nodes[n] = subprocess.Popen(command, env=env)
        wait_for(self._is_ready)

    def _is_ready(self):
        assert all(node.poll() is None for node in self.nodes.values()), "a node has exited"
        return all(http.get(f"{url}/readyz").is_success for url in self.endpoints)

    def kill(self, *numbers):
        for node in map(self.nodes.pop, numbers):
            node.kill()
            node.wait()

    @contextlib.contextmanager
    def frozen(self, *numbers):
        for n in numbers:
            self.nodes[n].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for n in numbers:
                self.nodes[n].send_signal(signal.SIGCONT)

    def record(self, operation, key):
        query = {"operation": operation, "key": key}
        return http.get(f"{self.endpoints[-1]}/v1/claims", params=query, headers=WORKER).json()

    def wait_state(self, operation, key, state):
        return wait_for(lambda: (it := self.record(operation, key)).get("state") == state and it)


class Driver:
    def __init__(self, language, endpoints, api_key="dev", timeout=60, ca=None):
        pipe = subprocess.PIPE
        env = os.environ | ({"DRIVER_CA": str(ca), "NODE_EXTRA_CA_CERTS": str(ca)} if ca else {})
        self.process = subprocess.Popen(DRIVERS[language], stdin=pipe, stdout=pipe, env=env)
        self.events = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()
        self.send([endpoints, api_key, timeout])

    def _read(self):
        for line in self.process.stdout:
            self.events.put(json.loads(line))
        self.events.put("exited")

    def send(self, message):
        self.process.stdin.write(json.dumps(message).encode() + b"\n")
        self.process.stdin.flush()

    def next(self):
        return self.events.get(timeout=TIMEOUT)

    def ask(self, message):
        self.send(message)
        return self.next()

    def run(self, key, operation="jobs", payload=1, **options):
        return self.ask({"operation": operation, "key": key, "payload": payload} | options)

    def begin(self, *args, **kwargs):
        """Runs a key up to the middle of its work, and returns the fence."""
        event = self.run(*args, **kwargs)
        assert "fence" in event, event
        return event["fence"]

    def close(self):
        self.process.kill()
        self.process.wait()


def run_batch(worker, items, operation="jobs", **options):
    """Returns the number of successful executions, and the outcomes."""
    worker.send({"operation": operation, "items": items} | options)
    executions = 0
    while (event := worker.next()) == "executed":
        executions += 1
    return executions, event


class Server(ThreadingHTTPServer):
    """Sends what `respond` returns, or closes the connection if that is "fail"."""

    request_queue_size = 256

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            if (response := self.server.respond(self, body)) != "fail":
                status, headers, text = response
                self.send_response_only(status)
                for name, value in [*headers, ("content-length", len(text.encode()))]:
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(text.encode())

        do_GET = do_PATCH = do_PUT = do_POST

    def __init__(self, certificates=None):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.url = f"{'https' if certificates else 'http'}://127.0.0.1:{self.server_port}"
        if certificates:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(certificates / "server.pem", certificates / "server.key")
            self.socket = tls.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Upstream(Server):
    """The gateway's upstream. It is scripted like a driver's handler."""

    def __init__(self):
        self.events, self._actions = queue.Queue(), queue.Queue()
        self.send = self._actions.put
        super().__init__()

    def respond(self, request, body):
        self.events.put({"body": body.decode(), "fenced": "idempotency-fence" in request.headers})
        return self._actions.get(timeout=TIMEOUT)


class LossyProxy(Server):
    """Loses the calls that `drops` selects, and the responses that `loses` selects."""

    def __init__(self, endpoint, certificates=None):
        self.endpoint, self.paths, self.grants = endpoint, [], set()
        self.drops = self.loses = lambda path: False
        super().__init__(certificates)

    def respond(self, request, body):
        path = request.path.removeprefix("/v1/claims")
        if self.drops(path):
            return "fail"
        response = http.post(self.endpoint + request.path, content=body, headers=WORKER)
        self.paths.append(path)
        if response.status_code == 201:
            self.grants.add(response.json()["token"])
        return "fail" if self.loses(path) else (response.status_code, [], response.text)
