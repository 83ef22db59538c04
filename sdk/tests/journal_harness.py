"""Runs the journal applications, and plays their providers. It can hold a handler at any point."""

import json
import os
import ssl
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import httpx
from databases import query
from harness import APP, DRIVERS, HERE, TIMEOUT, Server, wait_for

# Saves loading the system's certificates for each request.
NO_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
DAY = 86_400
CHARGE, RECEIPT, SAVE = ("call", "charge"), ("call_once", "receipt"), ("transaction", "save")
STEPS = [CHARGE, RECEIPT, SAVE]
# At "sending", a step has started but its provider knows nothing. At "sent", it has taken effect.
INSIDE = [f"{stage}:{name}" for _, name in STEPS for stage in ("before", "sending", "sent")]
POINTS = ["plan", *INSIDE, "end"]
IN_RECEIPT = ("sending:receipt", "sent:receipt")
COMMANDS = {
    "typescript": ["node", APP / "journal-app.js"],
    "go": [*DRIVERS["go"], "journal"],
    "java": [*DRIVERS["java"], "journal"],
}


def fetch(method: str, url: str, **options: Any) -> httpx.Response:
    """Uses a client of its own, because httpx's pool is slow with a hundred requests in flight."""
    return httpx.request(method, url, timeout=TIMEOUT, trust_env=False, verify=NO_TLS, **options)


def background(function: Callable[..., Any], *args: object, **kwargs: object) -> Future[Any]:
    executor = ThreadPoolExecutor(1)
    future = executor.submit(function, *args, **kwargs)
    executor.shutdown(wait=False)
    return future


class Run:
    """The script of one attempt. `fails` maps points to the statuses that are returned there."""

    def __init__(self, hold: str = "", fails: dict[str, int] | None = None, **plan: Any) -> None:
        defaults = {"status": 201, "catch": False, "throw": False, "reject": 0}
        steps = [{"kind": kind, "name": name} for kind, name in plan.pop("steps", STEPS)]
        self.plan = defaults | plan | {"steps": steps}
        self.hold, self.fails = hold, fails or {}
        self.arrived, self.released = threading.Event(), threading.Event()

    def reach(self, point: str) -> int | None:
        if point == self.hold:
            self.arrived.set()
            self.released.wait(TIMEOUT)
        return self.fails.get(point)


class Payment:
    """One request, with everything that its providers have seen."""

    def __init__(self, control: "Control") -> None:
        self.id, self.since = uuid.uuid4().hex, int(1000 * time.time())
        self.script: list[Run] = []
        self.default = Run()
        self.keys: list[str] = []
        self.receipts = 0
        self.observe: Callable[[str], object] = lambda point: None
        control.payments[self.id] = self

    def header(self, later: int = 0, digest: str = "a41b", extra: str = "") -> str:
        terms = f"retention={7 * DAY}; provider={DAY}{extra}"
        return f'"{self.id}"; since={self.since + later}; digest="{digest}"; {terms}'

    def rows(self, database: str) -> list[str]:
        return [it for (it,) in query(database, f"SELECT run FROM payments WHERE id = '{self.id}'")]

    def effects(self, database: str) -> tuple[int, int, int]:
        """The numbers of charges, receipts and rows."""
        return len(set(self.keys)), self.receipts, len(self.rows(database))

    def assert_paid_once(self, database: str, response: httpx.Response) -> None:
        assert response.is_success, response.text
        rows, results = self.rows(database), response.json()
        assert (len(set(self.keys)), self.receipts, rows) == (1, 1, [results["save"]])
        assert (results["charge"]["id"], results["receipt"]) == (self.keys[0], None)
        assert results["charge"]["note"] == Control.NOTE


class Control(Server):
    NOTE = "Zoë's 💳 \\ \0 %s :key $1 ?"

    def __init__(self) -> None:
        self.payments: dict[str, Payment] = {}
        self._runs: dict[str, tuple[Payment, Run]] = {}
        self._lock = threading.Lock()
        self._last_call = 0.0
        super().__init__()

    def wait_until_quiet(self) -> None:
        """Gives handlers for which no client waits the time to do their worst."""
        self._last_call = time.monotonic()
        wait_for(lambda: time.monotonic() > self._last_call + 0.5)

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(ConnectionError):  # The application was killed.
            super().finish_request(request, client_address)

    def respond(self, request: Any, body: bytes) -> tuple[int, list[tuple[str, str]], str]:
        self._last_call = time.monotonic()
        status, answer = self._answer(request.path, json.loads(body))
        headers = [("content-type", "application/json"), ("connection", "close")]
        return status or 200, headers, json.dumps(answer)

    def _answer(self, path: str, call: dict[str, Any]) -> tuple[int | None, object]:
        if path == "/plan":
            payment, name = self.payments[call["id"]], uuid.uuid4().hex
            with self._lock:
                run = payment.script.pop(0) if payment.script else payment.default
            self._runs[name] = payment, run
            return run.reach("plan"), run.plan | {"run": name}
        payment, run = self._runs[call["run"]]
        if path == "/at":
            payment.observe(call["point"])
            return run.reach(call["point"]), {}
        if status := run.reach(f"sending:{call['name']}"):
            return status, {}
        result = call["run"]
        with self._lock:
            if key := call.get("key"):
                payment.keys.append(key)
                result = {"id": key, "call": len(payment.keys), "note": self.NOTE}
            elif call["name"] == "receipt":
                payment.receipts += 1
                result = None
        return run.reach(f"sent:{call['name']}"), result


def create_database(databases: Any, variant: str) -> str:
    """A variant is a language, or Python's FRAMEWORK-DRIVER-DATABASE."""
    url = databases.create("postgresql" if variant in COMMANDS else variant.split("-")[2])
    # No unique index hides a second execution.
    query(url, "CREATE TABLE payments (id text, run text)")
    return url


class Application:
    def __init__(
        self, variant: str, database: str, control: Control, cluster: str = "", idle: int = 2
    ) -> None:
        python = [sys.executable, HERE / "journal_app.py", *variant.split("-")[:2]]
        settings = {"DATABASE_URL": database, "CONTROL_URL": control.url, "IDLE_SECONDS": str(idle)}
        env = os.environ | settings | {"ONCEGATE_URL": cluster or control.url}
        command = COMMANDS.get(variant, python)
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env
        )
        self.port = int(self.process.stdout.readline())
        self.url = f"http://127.0.0.1:{self.port}"

    def admin(self, action: str, **arguments: object) -> bool:
        return fetch("POST", f"{self.url}/admin", json={"action": action} | arguments).is_success

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()
