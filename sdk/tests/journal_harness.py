"""Runs the journal applications, and plays their providers. It can hold a handler at any point."""

import base64
import json
import os
import re
import ssl
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from functools import lru_cache
from http.client import HTTPConnection, HTTPException
from typing import Any

import httpx
import pytest
from databases import connect, execute, query
from harness import APP, DRIVERS, HERE, TIMEOUT, Server, wait_for

# Saves loading the system's certificates for each client.
NO_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
DAY = 86_400
DECLINED = {"declined": True}
HEADER = f'"k"; since={time.time_ns() // 10**6}; digest="d"; retention={DAY}; provider={DAY}'
PREFIX = "/.oncegate/journal/v1/required/attempt/of"
_WRONG_DATABASE = 'wrong-database; database="([A-Za-z0-9-]{1,128})"(; has-journal)?'
CHARGE, RECEIPT, SAVE = ("call", "charge"), ("call_once", "receipt"), ("transaction", "save")
STEPS = [CHARGE, RECEIPT, SAVE]
REFUND = ("call", "refund")
# With `REFUSED`, the transaction has a final error after its insert, and the handler refunds.
REFUNDING = [CHARGE, (*SAVE, {"final": True, "undo": [REFUND]})]
REFUSED = {"sent:save": 402}
REFUND_POINTS = ["sent:charge", "before:save", "sent:save", "sending:refund", "sent:refund", "end"]
# At "sending", a step has started but its provider knows nothing. At "sent", it has taken effect.
INSIDE = [f"{stage}:{name}" for _, name in STEPS for stage in ("before", "sending", "sent")]
POINTS = ["plan", *INSIDE, "end"]
IN_RECEIPT = ("sending:receipt", "sent:receipt")
COMMANDS = {
    "typescript": ["node", APP / "journal-app.js"],
    "go": [*DRIVERS["go"], "journal"],
    "java": [*DRIVERS["java"], "journal"],
}
JAVA_WITH_SPRING = ["java", f"@{os.environ['JAVA_DRIVER']}-spring"]
# A variant is LANGUAGE-ADAPTER-DATABASE. The adapter may be empty, and a language alone has its
# default driver and PostgreSQL. Python has a framework in the place of the language.
FULL_VARIANTS = [*COMMANDS, "threads-sqlalchemy-mysql", "asyncio-asyncpg-postgresql"]
# These run only the tests that are marked `compact`.
COMPACT_VARIANTS = [
    # Python
    "threads-psycopg-postgresql",
    "asyncio-psycopg-postgresql",
    "flask-function-mariadb",
    "flask-function-sqlite",
    "threads-sqlalchemy-postgresql",
    "asyncio-sqlalchemy-postgresql",
    "asyncio-sqlalchemy-sqlite",
    "django-django-postgresql",
    "django-django-mysql",
    # TypeScript
    "typescript-prisma-postgresql",
    "typescript-typeorm-mysql",
    "typescript-knex-postgresql",
    "typescript-drizzle-postgresql",
    "typescript-postgres-postgresql",
    "typescript-mysql2-mysql",
    # Go
    "go-gorm-mysql",
    "go-pgx-postgresql",
    # Java
    "java-spring-mysql",
    "java-template-postgresql",
]


def fetch(method: str, url: str, **options: Any) -> httpx.Response:
    """Creating an httpx client costs more than the request, and a shared one is slow when busy."""
    request = httpx.Request(method, url, **options)
    address = request.url
    try:
        with closing(HTTPConnection(address.host, address.port, timeout=TIMEOUT)) as connection:
            connection.request(method, address.raw_path.decode(), request.content, request.headers)
            reply = connection.getresponse()
            return httpx.Response(reply.status, headers=reply.getheaders(), content=reply.read())
    except (OSError, HTTPException) as error:
        raise httpx.TransportError(repr(error)) from error


_kept_connection = lru_cache(maxsize=1)(connect)


def quick_query(url: str, text: str) -> list[tuple[Any, ...]]:
    """The main thread keeps its connection, because PostgreSQL starts a process for each one."""
    is_main = threading.current_thread() is threading.main_thread()
    return execute(_kept_connection(url), text) if is_main else query(url, text)


def background(function: Callable[..., Any], *args: object, **kwargs: object) -> Future[Any]:
    executor = ThreadPoolExecutor(1)
    future = executor.submit(function, *args, **kwargs)
    executor.shutdown(wait=False)
    return future


def _planned(kind: str, name: str, options: dict[str, Any] | None = None) -> dict[str, Any]:
    step: dict[str, Any] = {"kind": kind, "name": name} | (options or {})
    for member in {"undo", "calls"} & step.keys():
        step[member] = [_planned(*inner) for inner in step[member]]
    return step


class Run:
    """The script of one attempt. `fails` maps points to the statuses that are returned there."""

    def __init__(self, hold: str = "", fails: dict[str, int] | None = None, **plan: Any) -> None:
        defaults = {"status": 201, "catch": False, "throw": False, "reject": 0}
        steps = [_planned(*it) for it in plan.pop("steps", STEPS)]
        self.results: dict[str, object] = plan.pop("results", {})
        self.plan = defaults | plan | {"steps": steps}
        self.hold, self.fails = hold, dict(fails or {})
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
        self.refunds: set[str] = set()
        self.calls: list[str] = []
        self.receipts = 0
        self.observe: Callable[[str], object] = lambda point: None
        control.payments[self.id] = self

    def header(self, later: int = 0, digest: str = "a41b", extra: str = "") -> str:
        terms = f"retention={7 * DAY}; provider={DAY}{extra}"
        return f'"{self.id}"; since={self.since + later}; digest="{digest}"; {terms}'

    def rows(self, database: str) -> list[str]:
        rows = quick_query(database, f"SELECT run FROM payments WHERE id = '{self.id}'")
        return [it for (it,) in rows]

    def effects(self, database: str) -> tuple[int, int, int]:
        """The numbers of charges, receipts and rows."""
        return len(set(self.keys)), self.receipts, len(self.rows(database))

    def balance(self, database: str) -> tuple[int, int, int]:
        """The numbers of charges, refunds and rows."""
        return len(set(self.keys)), len(self.refunds), len(self.rows(database))

    def assert_refunded_once(self, database: str, response: httpx.Response) -> None:
        assert self.balance(database) == (1, 1, 0), response.text
        assert response.json()["save"] == DECLINED

    def assert_paid_once(self, database: str, response: httpx.Response) -> None:
        assert response.is_success, response.text
        rows, results = self.rows(database), response.json()
        assert (len(set(self.keys)), self.receipts, rows) == (1, 1, [results["save"]])
        assert (results["charge"]["id"], results["receipt"]) == (self.keys[0], None)
        assert results["charge"]["note"] == Control.NOTE


class Control(Server):
    CODE = "insufficient_funds"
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
        return status or 200, headers, json.dumps({"code": self.CODE} if status == 402 else answer)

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
        payment.calls.append(call["name"])
        if status := run.reach(f"sending:{call['name']}"):
            return status, {}
        result = call["run"]
        with self._lock:
            if call["name"] == "refund":
                payment.refunds.add(result := call["key"])
            elif key := call.get("key"):
                payment.keys.append(key)
                result = {"id": key, "call": len(payment.keys), "note": self.NOTE}
            elif call["name"] == "receipt":
                payment.receipts += 1
                result = None
        return run.reach(f"sent:{call['name']}"), run.results.get(call["name"], result)


def parts_of(variant: str) -> list[str]:
    return variant.split("-") if "-" in variant else [variant, "", "postgresql"]


def create_database(databases: Any, variant: str) -> str:
    url = databases.create(parts_of(variant)[2])
    # No unique index hides a second execution.
    query(url, "CREATE TABLE payments (id text, run text)")
    return url


class Application:
    def __init__(
        self, variant: str, database: str, control: Control, cluster: str = "", idle: int = 2
    ) -> None:
        language, adapter, _ = parts_of(variant)
        python = [sys.executable, HERE / "journal_app.py", language, adapter]
        settings = {"DATABASE_URL": database, "CONTROL_URL": control.url, "IDLE_SECONDS": str(idle)}
        settings["ONCEGATE_VERIFY"] = os.environ.get("ONCEGATE_VERIFY", "1")
        env = os.environ | settings | {"ONCEGATE_URL": cluster or control.url, "ADAPTER": adapter}
        command = COMMANDS.get(language, python)
        if language == "java" and adapter:
            command = [*JAVA_WITH_SPRING, "Driver", "journal"]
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


class Request(Payment):
    """Plays the gateway for one payment. The header False stands for none."""

    def __init__(self, app: Any, control: Control) -> None:
        super().__init__(control)
        self.app, self.url = app, app.url
        self.path = "/plain/pay"

    def post(self, header: str | bool | None = None) -> httpx.Response:
        headers = {} if header is False else {"idempotency-journal": header or self.header()}
        return fetch("POST", self.url + self.path, json={"id": self.id}, headers=headers)

    def send(self, header: str | bool | None = None, **run: Any) -> str | None:
        """Makes an attempt, and returns its marker."""
        self.script = [Run(**run)]
        self.response = self.post(header)
        return marker(self.response)

    def report(self, extra: str = "", **run: Any) -> dict[str, Any]:
        """Makes an attempt, and returns its report with the rest of its `marker`."""
        return decoded(self.send(self.header(extra=f"; report{extra}"), **run))

    def hold(
        self, point: str, header: str | None = None, **plan: Any
    ) -> Callable[[], httpx.Response]:
        """Makes an attempt up to a point. The returned function lets it go on to its response."""
        self.script = [run := Run(point, **plan)]
        response = background(self.post, header)
        wait_for(lambda: run.arrived.wait(1) or response.done())
        assert run.arrived.is_set(), (point, response.result().text)
        return lambda: run.released.set() or response.result()

    def finish(self, header: str | None = None) -> None:
        assert self.send(header) == "complete"
        self.assert_paid_once(self.app.database, self.response)

    def count(self) -> tuple[int, int, int]:
        return self.effects(self.app.database)

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        return quick_query(self.app.database, f"{statement} WHERE journal_key = '{self.id}'")

    def admin(self, action: str, **arguments: object) -> bool:
        return self.app.admin(action, **{"journal": self.id} | arguments)


class RequiredRequest(Request):
    """Plays the gateway for an operation whose journal is required."""

    def __init__(self, app: Any, control: Control, entry: str = "known") -> None:
        super().__init__(app, control)
        self.pin = ""
        self.enter(entry)

    def enter(self, entry: str | None, route: str = "/plain/pay") -> "RequiredRequest":
        """Sends the next attempts with this `entry`, on the path that belongs to it."""
        self.entry = entry
        self.path = route if entry in ("always", "ordinary") else PREFIX + route
        return self

    def header(self, later: int = 0, digest: str = "a41b", extra: str = "") -> str:
        entry = f"; entry={self.entry}" if self.entry else ""
        return super().header(later, digest, f'; required; database="{self.pin}"{entry}{extra}')

    def repin(self) -> "RequiredRequest":
        """Pins the database that refuses the current pin."""
        refusal = self.send()
        named = re.fullmatch(_WRONG_DATABASE, refusal or "")
        assert named, (refusal, self.response.text)
        self.pin = named[1]
        return self

    def marked(self, start: str) -> str:
        return f'{start}; database="{self.pin}"'

    def finish(self, header: str | None = None) -> None:
        assert self.send(header) == self.marked("complete")
        self.assert_paid_once(self.app.database, self.response)


def marker(response: httpx.Response) -> str | None:
    return response.headers.get("idempotency-journal")


def decide(action: str, step: dict[str, Any], result: str = "") -> str:
    """The parameters for a decision about a reported step. The last `provider` counts."""
    text = base64.urlsafe_b64encode(result.encode()).decode().rstrip("=")
    named = f'step="{step["name"]}"; start="{step["start"]}"'
    named += f'; result="{text}"' if result else ""
    return f"; provider=0; decision={action}; {named}; remembered={DAY}"


def decoded(value: str | None) -> dict[str, Any]:
    bare, _, text = (value or "").partition('; report="')
    assert "=" not in text
    return {"marker": bare} | json.loads(base64.urlsafe_b64decode(f"{text[:-1]}==") or "{}")


def blocked(step: str) -> str:
    return f'blocked; step="{step}"'


def needs_database(app: Any, *schemes: str) -> None:
    if not app.database.startswith(schemes):
        pytest.skip(f"applies only to {' or '.join(schemes)}")


def needs_server(app: Any) -> None:
    if app.variant.endswith("sqlite"):
        pytest.skip("SQLite has no server")
