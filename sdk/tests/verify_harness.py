"""Runs a handler under `oncegate verify`, and under faults that share no code with it."""

import json
import os
import shlex
import socket
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import httpx
from databases import query
from harness import HERE, Server, free_ports, wait_for
from journal_harness import DAY, decoded, fetch, marker

TAKEOVER = 'on_unknown = "takeover"\ndownstream = [{ idempotent = true }]'
RESUME = 'on_unknown = "resume"'
REQUIRED = f'{RESUME}\njournal = "required"'
ALWAYS = f'{RESUME}\njournal = "always"'
RELEASE = """references = ["/id"]
forward.key = "scoped"
[operation.reconcile]
url = "BANK/lookup?{/id}&key={upstream_key}"
found = { "/paid" = true }
not_found = { "/paid" = false }
release_after = "10m"
"""
# The table of `policy init --lookup`. The path of the lookup says whom it asks.
BY_ORDER = """money = true
store = { "500" = "unknown" }
references = ["/id"]
[operation.reconcile]
url = "BANK/PATH?{/id}&nocache={random}"
found = { "/paid" = true }
not_found = { "/paid" = false, "/error" = { exists = false } }
release_after = "1m"
unique = true
"""
Reply = tuple[int, list[tuple[str, str]], str]


def python(arguments: str) -> str:
    return f"{shlex.join([sys.executable, str(HERE / 'verify_handlers.py')])} {arguments}"


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Bank(Server):
    """A provider with idempotency keys. It also serves the counts and the reconciler's lookup."""

    def __init__(self, database: str, certificates: Path | None = None) -> None:
        self.database = database
        self.charges = Counter[str]()
        self.refunds = Counter[str]()
        self.fault = ""
        self.kill: Callable[[], None] = lambda: None
        self._replies: dict[str, tuple[object, str]] = {}
        super().__init__(certificates)

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(ConnectionError, ValueError):  # The application was killed.
            super().finish_request(request, client_address)

    def rows(self, order: str = "%") -> list[str]:
        found = query(self.database, f"SELECT run FROM payments WHERE id LIKE '{order}'")
        return [row for (row,) in found]

    def respond(self, request: Any, body: bytes) -> Reply | str:
        path, _, parameters = request.path.partition("?")
        if request.command == "GET":
            return 200, [], json.dumps(self._read(path, order=parameters.partition("&")[0]))
        if "transfer-encoding" in request.headers:
            while size := int(request.rfile.readline(), 16):
                body += request.rfile.read(size + 2)[:size]
            request.rfile.readline()

        fault = self.fault if path == "/charges" else ""
        if fault in ("402", "503"):
            return int(fault), [], '{"code": "refused"}'
        if fault != "kill before":
            reply = self._act(path, request.headers["idempotency-key"], json.loads(body))
        if fault.startswith("kill"):
            self.kill()
            return "fail"
        if fault == "silence":
            request.rfile.read()
            return "fail"
        return (504, [], "{}") if fault == "504" else reply

    def _read(self, path: str, order: str) -> object:
        if path == "/lookup":
            return {"paid": bool(self.rows(order))}
        if path == "/provider-lookup":
            is_pending = self.charges[order] and not self.rows(order)
            return {"paid": None if is_pending else bool(self.charges[order])}
        return len(self.rows()) if path == "/rows" else self.charges.total()

    def _act(self, path: str, key: str, call: dict[str, Any]) -> Reply:
        if not key or key not in self._replies:
            self._replies[key] = call, json.dumps({"id": uuid.uuid4().hex})
            if path == "/charges":
                self.charges[call["id"]] += 1
            else:
                self.refunds[call["id"]] = self.charges[call["id"]]
        first, reply = self._replies[key]
        return (200, [], reply) if call == first else (400, [], "{}")


class Script(Server):
    """Makes the journal application of any language follow one plan, and pay through `provider`."""

    def __init__(self, plan: dict[str, Any]) -> None:
        self.plan = {"status": 201, "catch": False, "throw": False, "reject": 0} | plan
        self.provider = ""
        super().__init__()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(ConnectionError, ValueError, httpx.TransportError):  # It was killed.
            super().finish_request(request, client_address)

    def respond(self, request: Any, body: bytes) -> Reply:
        call = json.loads(body)
        headers = [("content-type", "application/json"), ("connection", "close")]
        if request.path == "/plan":
            return 200, headers, json.dumps(self.plan | {"run": call["id"]})
        if call.get("name") != "charge":
            return 200, headers, "{}"
        charge = {"json": {"id": call["run"]}, "headers": {"idempotency-key": call["key"]}}
        reply = httpx.post(f"http://{self.provider}/charges", **charge, trust_env=False)
        return reply.status_code, headers, reply.text


class Shop:
    """An application's command, with its policy, database and provider."""

    def __init__(self, folder: Path, database: str, command: str, policy: str) -> None:
        for table in ("payments", "locks"):
            query(database, f"CREATE TABLE {table} (id text, run text)")
        self.folder = folder
        self.command = command
        self.policy = policy
        self.bank = Bank(database)
        self.script: Script | None = None
        self.port = next(free_ports())
        self.upstream = f"http://127.0.0.1:{self.port}"
        self.relay_port = next(free_ports())
        self.process: subprocess.Popen[bytes] | None = None

    def environment(self, provider_port: int) -> dict[str, str]:
        provider = f"127.0.0.1:{provider_port}"
        settings = {"DATABASE_URL": self.bank.database, "PORT": str(self.port)}
        if self.script:
            self.script.provider = provider
            settings |= {"CONTROL_URL": self.script.url, "ONCEGATE_URL": self.script.url}
        return os.environ | settings | {"PROVIDER": provider, "IDLE_SECONDS": "60", "ADAPTER": ""}

    def real_faults(self) -> list[str]:
        run = f"{self.command} >>log 2>&1"
        return [f"--run={run}", f"--provider={self.relay_port}={self.bank.url}"]

    def spawn_verify(self, *options: str) -> subprocess.Popen[str]:
        (self.folder / "policy.toml").write_text(
            'auth.passthrough = { tenant = "shop", credentials = "stable" }\n[[operation]]\n'
            f'match = "POST /plain/pay"\n{self.policy.replace("BANK", self.bank.url)}'
        )
        command = [os.environ["ONCEGATE_BINARY"], "verify", "policy.toml", "POST", "/plain/pay"]
        command += [f"--upstream={self.upstream}", "--accept-effects", *options]
        command += ["-H", "Authorization: Bearer dev", "--body", '{"id":"{id}"}']
        for name in ("charges", "rows"):
            command.append(f"--count=curl -fsS --noproxy '*' {self.bank.url}/{name}")
        env = self.environment(self.relay_port)
        return subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, cwd=self.folder, env=env
        )

    def verify(self, *options: str) -> dict[str, Any]:
        """Return the report, with its scenarios by name."""
        process = self.spawn_verify("--json", *options)
        output, _ = process.communicate()
        (self.folder / "report.json").write_text(output)
        report = json.loads(output)
        assert "sk_test" not in output
        assert process.returncode == (not report["passed"])
        return report | {"scenarios": {line["name"]: line for line in report["scenarios"]}}

    def start(self) -> None:
        """Starts the application without `verify`, unless it is running."""
        if not self.process:
            env = self.environment(self.bank.server_port)
            command = ["sh", "-c", f"exec env {self.command} >>log 2>&1"]
            self.process = subprocess.Popen(command, cwd=self.folder, env=env)
            wait_for(lambda: is_listening(self.port))

    def kill(self) -> None:
        if process := self.process:
            process.kill()
            process.wait()
            self.process = None

    def close(self) -> None:
        self.kill()
        self.bank.close()
        if self.script:
            self.script.close()


@contextmanager
def nginx(shop: Shop, locations: str) -> Iterator[None]:
    """Puts nginx before the shop's application, for which `APP` stands in `locations`."""
    port = next(free_ports())
    uses = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = "".join(f"{use}_temp_path {use};" for use in uses)
    locations = locations.replace("APP", f"proxy_pass {shop.upstream};")
    (shop.folder / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {} "
        f"http {{ access_log off; {folders} server {{ listen 127.0.0.1:{port}; {locations} }} }}"
    )
    command = ["nginx", "-p", str(shop.folder), "-c", "nginx.conf", "-e", "nginx.log"]
    with subprocess.Popen(command) as process:
        try:
            wait_for(lambda: is_listening(port))
            shop.upstream = f"http://127.0.0.1:{port}"
            yield
        finally:
            process.kill()


class Purchase:
    """Plays the gateway for one order, and judges it by that order's own charges and rows."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.id = uuid.uuid4().hex
        self.headers = {"authorization": "Bearer dev"}
        if RESUME in shop.policy:
            terms = f'since={time.time_ns() // 10**6}; digest="d"; retention={DAY}; provider={DAY}'
            self.headers["idempotency-journal"] = f'"{self.id}"; {terms}; report'

    def attempt(self, fault: str = "", die_at: int = 0) -> httpx.Response | None:
        shop = self.shop
        shop.start()
        shop.bank.fault = fault
        shop.bank.kill = shop.process.kill
        url = f"http://127.0.0.1:{shop.port}/plain/pay"
        headers = self.headers | {"die-at": str(die_at)}
        try:
            return fetch("POST", url, json={"id": self.id}, headers=headers)
        except httpx.TransportError:
            shop.kill()
            return None

    def harm(self, response: httpx.Response | None, lasting_fault: str = "") -> str | None:
        """Finishes the request after its first attempt, and says what has gone wrong."""
        for _ in range(3):
            state = (marker(response) or "") if response else "incomplete"
            if state.startswith("blocked"):
                return None if decoded(state)["reason"] == "unrepeatable" else "stuck"
            if not state.startswith("incomplete") and response.status_code != 502:
                return self._judge(response)
            # Without a setting, the key waits for an operator. A lookup ends what it finds.
            if not self.shop.policy or (self.shop.policy == RELEASE and self._rows()):
                return None
            response = self.attempt(lasting_fault)
        return "stuck"

    def _rows(self) -> list[str]:
        return self.shop.bank.rows(self.id)

    def _judge(self, response: httpx.Response) -> str | None:
        rows = self._rows()
        effects = {self.shop.bank.charges[self.id] - self.shop.bank.refunds[self.id], len(rows)}
        if max(effects) > 1:
            return "twice"
        if not response.is_success or response.json().get("status") == "failed":
            return None if effects == {0} else "lost"
        if effects != {1}:
            return "lost"
        return None if response.json().get("row") in (None, *rows) else "wrong response"


def harms(shop: Shop) -> Iterator[str | None]:
    """What each real fault does to a new order."""
    for fault in ("kill after", "kill before", "504", "503", "402", "silence"):
        # A scripted application has only one status, so it cannot report a decline.
        if fault == "402" and shop.script and not shop.script.plan["catch"]:
            continue
        purchase = Purchase(shop)
        yield purchase.harm(purchase.attempt(fault), fault if fault == "402" else "")

    for point in count(1):
        purchase = Purchase(shop)
        if response := purchase.attempt(die_at=point):
            break
        yield purchase.harm(None)

    # The last kill follows the response, which may or may not have reached the gateway.
    shop.kill()
    yield purchase.harm(response)
    yield purchase.harm(None)
