"""Starts an application in a real host, and counts its effects through four scenarios.

The application is a command with this environment:

    PORT          The loopback port on which it serves HTTP. `{port}` in the command is the same.
    ONCEGATE_URL  A claims endpoint, whose API key is `dev`.
    PROVIDER_URL  The provider. Each POST to it is one effect for the `id` in its JSON body.
    TIMEOUT_MS    The limit of the host's timeout layer, if it has one.

`POST /pay` and `POST /money` have the middleware, with the caller `alice`, and the same handler:
it posts the request's body to the provider, without a timeout or retries, and responds with 201
and the provider's body. `/pay` has the default policy, and `/money` has `money = true`. Any other
request gets any response. After SIGTERM, the application shuts down as its guide says, and exits.

A test gets a `Host` from the fixture `start_host`, and compares each scenario's `Counts`:

    host = start_host(["node", "shop.js"], cwd=APP)
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    assert host.timeout(has_layer=True) in (PAID_ONCE, LEFT_UNKNOWN)

The tests are in `test_hosted_LANGUAGE.py`. CI runs one case for each class of fault. Mark the
others `on_demand`, so that only `scripts/hosts.sh` runs them.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import httpx
from harness import TIMEOUT, Server, free_ports, http, wait_for

SHORT_TIMEOUT_MS = 1000
LONG_TIMEOUT_MS = 60_000


class Counts(NamedTuple):
    effects: int
    # What a last retry gets: "replay" of the first payment, a problem's code, or else the status.
    retry: str | int


PAID_ONCE = Counts(1, "replay")
LEFT_UNKNOWN = Counts(1, "outcome-indeterminate")


class Provider(Server):
    """Has its effect at once. Inside `holding`, it delays its first response for that ID."""

    def __init__(self):
        self.effects = Counter()
        self._held = {}
        self._lock = threading.Lock()
        super().__init__()

    def respond(self, request, body):
        payment = json.loads(body)["id"]
        with self._lock:
            self.effects[payment] += 1
            number = self.effects[payment]
        if number == 1 and (released := self._held.get(payment)):
            released.wait(TIMEOUT)
        receipt = json.dumps({"id": payment, "effect": number})
        return 200, [("content-type", "application/json")], receipt

    @contextlib.contextmanager
    def holding(self, payment):
        self._held[payment] = threading.Event()
        try:
            yield
        finally:
            self._held.pop(payment).set()


def problem_code(response):
    return response.headers.get("idempotency-problem", "").partition(";")[0]


class Host:
    """Each scenario starts the application if that is not running with the timeout it needs."""

    def __init__(self, command, endpoint, provider, path="/pay", env=None, **popen_options):
        self.port = next(free_ports())
        self.url = f"http://127.0.0.1:{self.port}"
        self.path = path
        self.provider = provider
        self.process = None
        self._command = [str(word).replace("{port}", str(self.port)) for word in command]
        contract = {"PORT": str(self.port), "ONCEGATE_URL": endpoint, "PROVIDER_URL": provider.url}
        self._env = os.environ | contract | (env or {})
        self._popen_options = popen_options
        self._timeout_ms = None

    def start(self, timeout_ms=LONG_TIMEOUT_MS):
        if self.process and self._timeout_ms == timeout_ms:
            return
        self.close()
        self._timeout_ms = timeout_ms
        env = self._env | {"TIMEOUT_MS": str(timeout_ms)}
        # With its own process group, `close` also ends the workers of a forking server.
        self.process = subprocess.Popen(
            self._command, env=env, process_group=0, **self._popen_options
        )
        wait_for(self._is_ready)

    def close(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def pay(self, key, amount=1):
        body = {"id": key, "amount": amount}
        return http.post(self.url + self.path, json=body, headers={"idempotency-key": key})

    def counts(self, key):
        """Retries until the key is no longer in progress."""

        def final_response():
            response = self.pay(key)
            is_in_progress = problem_code(response) == "key-in-progress"
            is_timeout = response.status_code in (408, 503, 504)
            return None if is_in_progress or is_timeout else response

        response = wait_for(final_response)
        is_replay = response.status_code == 201 and response.json() == {"id": key, "effect": 1}
        retry = "replay" if is_replay else problem_code(response) or response.status_code
        return Counts(self.provider.effects[key], retry)

    def retry(self):
        self.start()
        key = uuid.uuid4().hex
        assert [self.pay(key).status_code for _ in range(2)] == [201, 201]
        return self.counts(key)

    def another_body(self):
        self.start()
        key = uuid.uuid4().hex
        assert [self.pay(key, amount).status_code for amount in (1, 2)] == [201, 422]
        return self.counts(key)

    def timeout(self, has_layer=False):
        """The host's timeout layer gives up during the payment, or else the client does."""
        self.start(SHORT_TIMEOUT_MS if has_layer else LONG_TIMEOUT_MS)
        key = uuid.uuid4().hex
        with ThreadPoolExecutor() as pool, self.provider.holding(key):
            if has_layer:
                self.counts(uuid.uuid4().hex)  # A cold host could time out before its handler.
                first = pool.submit(self.pay, key)
                wait_for(lambda: self.provider.effects[key])
                # Some layers respond only when the handler returns.
                with contextlib.suppress(TimeoutError):
                    first.result(3 * SHORT_TIMEOUT_MS / 1000)
            else:
                self.pay_and_leave(key)
            self.pay(key)
        return self.counts(key)

    def shutdown(self):
        """SIGTERM arrives during a payment whose client has left."""
        self.start()
        key = uuid.uuid4().hex
        with self.provider.holding(key):
            self.pay_and_leave(key)
            self.process.terminate()
            # A host that does not wait for the payment gets the time to show that.
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(1)
        self.process.wait(TIMEOUT)
        self.close()
        self.start()
        response = self.pay(key)
        # The lease of a key that nobody has reported outlasts the test.
        if problem_code(response) == "key-in-progress":
            return Counts(self.provider.effects[key], "key-in-progress")
        return self.counts(key)

    def pay_and_leave(self, key):
        """Disconnects as soon as the provider has been called."""
        body = httpx.Request("POST", self.url, json={"id": key, "amount": 1}).content
        head = (
            f"POST {self.path} HTTP/1.1\r\nhost: 127.0.0.1:{self.port}\r\n"
            f"content-type: application/json\r\ncontent-length: {len(body)}\r\n"
            f"idempotency-key: {key}\r\n\r\n"
        )
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            connection.sendall(head.encode() + body)
            wait_for(lambda: self.provider.effects[key])

    def _is_ready(self):
        assert self.process.poll() is None, "the application has exited"
        return http.get(f"{self.url}/ready")
