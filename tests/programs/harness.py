"""Processes, a gateway, a counting API and an HTTP client, all on loopback."""

import collections
import contextlib
import functools
import hashlib
import http.client
import json
import os
import secrets
import signal
import socket
import ssl
import struct
import subprocess
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

ROOT = Path(__file__).resolve().parents[2]
TOOLS = Path(os.environ["ONCEGATE_TOOLS"])
TIMEOUT = 60
# The tenant whose API key `Gateway.post` sends.
TENANT = f"""
[[tenant]]
name = "dev"
[[tenant.credentials]]
name = "dev"
api_key_sha256 = "{hashlib.sha256(b"dev").hexdigest()}"
use = ["gateway", "claims"]
"""
MONEY = TENANT + "[defaults]\nmoney = true\n"

_ports = set()


@functools.cache
def install(name):
    """Runs scripts/programs/NAME.sh once, and returns the directory that it fills."""
    subprocess.run([ROOT / "scripts/programs" / f"{name}.sh"], check=True)
    return TOOLS / name


def documented(page, language):
    """The code blocks in `language` of a page under docs/."""
    blocks = (ROOT / "docs" / page).read_text().split(f"```{language}\n")[1:]
    return [block.split("```")[0] for block in blocks]


def fresh_key():
    return secrets.token_hex(16)


def free_port():
    """A new port below the ephemeral range, so that no outgoing connection takes it."""
    while True:
        port = 20000 + secrets.randbelow(12000)
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            if port not in _ports:
                _ports.add(port)
                return port


def wait_for(condition, timeout=TIMEOUT):
    """Returns the first true value of `condition`. A connection error counts as false."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if value := condition():
                return value
        time.sleep(0.05)
    raise TimeoutError


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def text(self):
        return self.body.decode(errors="replace")

    @property
    def code(self):
        """The code of the gateway's own error, or an empty string."""
        return self.headers.get("idempotency-problem", "").split(";")[0]

    @property
    def is_replay(self):
        return self.headers.get("idempotent-replayed") == "true"

    def json(self):
        return json.loads(self.body)


def request(port, method="GET", path="/", headers=None, body=None):
    """Sends one request on a new connection, and never resends it."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
    with contextlib.closing(connection):
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


class Process:
    """A program in its own process group. With `port`, this waits until it listens there."""

    def __init__(self, command, directory, port=None, env=None):
        self.port = port
        self.log = directory / f"{Path(command[0]).name}-{secrets.token_hex(3)}.log"
        with self.log.open("wb") as log:
            self.child = subprocess.Popen(
                [str(word) for word in command],
                cwd=directory,
                env=os.environ | (env or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            if port:
                self.wait_for(lambda: is_listening(port))
        except BaseException:
            self.stop()
            raise

    def output(self):
        return self.log.read_text(errors="replace")

    def wait_for(self, condition):
        """Like `wait_for`, but fails at once if the program exits."""

        def holds():
            assert self.child.poll() is None, f"{self.child.args} has exited:\n{self.output()}"
            return condition()

        return wait_for(holds)

    def stop(self):
        """Kills the program and its children."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()


class Gateway(Process):
    """`oncegate dev` with one node.

    `upstream` is a port or a URL, `policy` is the text of a policy file, and `settings` are those
    of the table [gateway]. `port` is the gateway's, and `api_port` has the claims API and metrics.
    """

    def __init__(self, directory, upstream, policy=MONEY, binary=None, **settings):
        port, self.api_port = free_port(), free_port()
        (directory / f"policy-{port}.toml").write_text(policy)
        url = f"http://127.0.0.1:{upstream}" if isinstance(upstream, int) else upstream
        command = [binary or os.environ["ONCEGATE_BINARY"], "dev", "--nodes", 1, "--upstream", url]
        command += ["--listen", f"127.0.0.1:{port}", "--api", f"127.0.0.1:{self.api_port}"]
        command += ["--policy", f"policy-{port}.toml", "--data-dir", f"data-{port}"]
        for name, value in settings.items():
            text = value if isinstance(value, str) else json.dumps(value)
            command += ["--set", f"gateway.{name}={text}"]
        super().__init__(command, directory, port)

    def wait_until_ready(self):
        self.wait_for(lambda: request(self.api_port, path="/readyz").status == 200)

    def upgrade(self):
        """Restarts with the binary under test, on the same ports and data."""
        self.child.terminate()
        self.child.wait(TIMEOUT)
        command = [os.environ["ONCEGATE_BINARY"], *self.child.args[1:]]
        super().__init__(command, self.log.parent, self.port)
        self.wait_until_ready()

    def post(self, path, key, body="{}", headers=None):
        """Posts JSON as the tenant `dev`. `headers` has lowercase names, and None removes one."""
        usual = {"authorization": "Bearer dev", "content-type": "application/json"}
        merged = usual | {"idempotency-key": key} | (headers or {})
        sent = {name: value for name, value in merged.items() if value is not None}

        def attempt():
            response = request(self.port, "POST", path, sent, body)
            return response.code not in ("shard-unavailable", "key-in-progress") and response

        return self.wait_for(attempt)


class Api(ThreadingHTTPServer):
    """An HTTP/1.1 API that counts the POST requests of each Idempotency-Key in `executions`.

    The query says what follows the count: `sleep=SECONDS`, then `drop=close` or `drop=reset`, or a
    response with `status=CODE` and each `header=NAME:VALUE`. A GET gets the status in `health`.
    `tls` is a file with a certificate and its key.
    """

    request_queue_size = 128

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            self.answer(self.server.health)

        def do_POST(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            number = self.server.count(self.headers.get("idempotency-key", "").strip('"'))
            pairs = parse_qsl(urlsplit(self.path).query)
            query = dict(pairs)
            time.sleep(float(query.get("sleep", 0)))
            if query.get("drop") == "reset":
                linger = struct.pack("ii", 1, 0)
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                self.connection.close()
            if "drop" in query:
                self.close_connection = True
                return
            headers = [value.split(":", 1) for name, value in pairs if name == "header"]
            self.answer(int(query.get("status", 201)), headers, json.dumps({"execution": number}))

        def answer(self, status, headers=(), body="{}"):
            self.send_response_only(status)
            usual = [("content-type", "application/json"), ("content-length", len(body))]
            for name, value in [*usual, *headers]:
                self.send_header(name, value)
            self.end_headers()
            with contextlib.suppress(OSError):
                self.wfile.write(body.encode())

    def __init__(self, port=None, tls=None):
        self.port, self.health = port or free_port(), 200
        self.executions, self._lock = collections.Counter(), threading.Lock()
        super().__init__(("127.0.0.1", self.port), self.Handler)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls)
            self.socket = context.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def count(self, key):
        with self._lock:
            self.executions[key] += 1
            return self.executions[key]

    def stop(self):
        """Refuses new connections. Open ones continue."""
        self.shutdown()
        self.server_close()
