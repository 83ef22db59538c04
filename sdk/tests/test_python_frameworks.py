"""A required journal in FastAPI, Flask and Django, on their real servers."""

import contextvars
import json
import os
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import werkzeug
from harness import HERE, TRACING, wait_for
from journal_harness import HEADER, PREFIX, background, fetch, marker
from oncegate import wsgi
from oncegate._journal.core.routes import Routes
from oncegate.journal import Journal, JournalError

ALICE = {"authorization": "alice"}
UNAUTHORIZED = (401, "not-begun"), (401, None)
OPTIONS = {
    "uvicorn": "--fd={} --lifespan=off --root-path=/root --no-access-log --workers=1",
    "gunicorn": "--bind=fd://{} --no-control-socket --timeout=0 --workers=1",
}


@dataclass
class Shop:
    url: str
    effects: Path
    log: Path
    key: str = "k"

    def post(
        self, code: str, path: str, pin: str = "", entry: str = "known", **headers: str
    ) -> tuple[int, str | None]:
        header = HEADER.replace('"k"', f'"{self.key}"') + f'; required; database="{pin}"'
        header += f"; entry={entry}" if entry else ""
        headers |= {"x-code": code, "idempotency-journal": header}
        response = fetch("POST", self.url + path, headers=headers)
        return response.status_code, marker(response)

    def learn_pin(self, code: str, path: str) -> str:
        status, refusal = self.post(code, path, entry="always", **ALICE)
        word, pin, _ = refusal.split('"')
        assert (status, word) == (503, "wrong-database; database=")
        return pin

    def charges(self) -> int:
        return len(self.effects.read_text().splitlines())


@contextmanager
def serving(framework: str, name: str, folder: Path, **settings: str) -> Iterator[Shop]:
    env = os.environ | {"FRAMEWORK": framework, "SERVER": name, "EFFECTS": str(folder / "effects")}
    env |= settings
    (folder / "effects").touch()
    with socket.create_server(("127.0.0.1", 0)) as listener, (folder / "log").open("a") as log:
        options = OPTIONS[name].format(listener.fileno()).split()
        command = [sys.executable, "-m", name, f"guarded_shops:{name}", *options]
        if "OTEL_TRACES_EXPORTER" in settings:
            command.insert(0, Path(sys.executable).with_name("opentelemetry-instrument"))
        process = subprocess.Popen(
            command, cwd=HERE, env=env, stdout=log, stderr=log, pass_fds=[listener.fileno()]
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    with process:
        try:
            yield Shop(url, folder / "effects", folder / "log")
        finally:
            process.terminate()


@pytest.fixture(
    scope="module",
    params=["fastapi-uvicorn", "flask-gunicorn", "django-gunicorn", "django-uvicorn"],
)
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Shop]:
    with serving(*request.param.split("-"), tmp_path_factory.mktemp("shop")) as server:
        yield server


@pytest.fixture
def shop(server: Shop, key: str) -> Shop:
    server.key = key
    server.effects.write_text("")
    server.log.write_text("")
    return server


def pay_with_either_value(shop: Shop, code: str, path: str = "/payments") -> None:
    """A refused caller pays on neither path, and an admitted one pays once."""
    pin = shop.learn_pin(code, path)
    paid = 200, f'complete; database="{pin}"'
    missing = 503, f'missing; database="{pin}"'

    for entry in ("always", "ordinary"):
        shop.key += entry
        before = shop.charges()
        assert shop.post(code, path, pin, entry) in UNAUTHORIZED
        assert shop.post(code, PREFIX + path, pin, "existing") in (missing, *UNAUTHORIZED)
        assert shop.post(code, PREFIX + path, pin, "existing", **ALICE) == missing
        assert shop.charges() == before

        assert shop.post(code, path, pin, entry, **ALICE) == paid
        assert shop.post(code, PREFIX + path, pin, "existing", **ALICE) == paid
        assert shop.charges() == before + 1


@pytest.mark.parametrize("code", ["new", "misplaced"])
def test_the_wrapper_can_be_on_either_side_of_authentication(shop: Shop, code: str) -> None:
    pay_with_either_value(shop, code)
    assert "Traceback" not in shop.log.read_text()


@pytest.mark.parametrize("framework", ["flask", "django"])
def test_an_application_can_be_mounted_in_fastapi(framework: str, tmp_path: Path) -> None:
    with serving(framework, "uvicorn", tmp_path, MOUNT="/shop") as shop:
        pay_with_either_value(shop, "both", "/shop/payments")

        # With `always`, the mounted application's wrapper is enough.
        pin = shop.learn_pin("inner", "/shop/payments")
        before = shop.charges()
        shop.key = "inner"
        assert shop.post("inner", "/shop/payments", pin, "always") == (401, None)
        assert shop.post("inner", "/shop/payments", pin, "always", **ALICE)[0] == 200
        assert shop.charges() == before + 1

        # A layer between the wrappers drops the marker, so the outer one can prove nothing.
        shop.key = "dropped"
        dropping = ALICE | {"x-drop": "1"}
        assert shop.post("both", "/shop/payments", pin, "always", **dropping) == (200, None)


@pytest.mark.parametrize("stack", ["fastapi-uvicorn", "flask-gunicorn", "django-gunicorn"])
def test_automatic_tracing_changes_nothing(stack: str, tmp_path: Path) -> None:
    framework, name = stack.split("-")
    settings = TRACING | ({"DJANGO_SETTINGS_MODULE": "shop_settings"} if "django" in stack else {})
    with serving(framework, name, tmp_path, **settings) as shop:
        pay_with_either_value(shop, "new")
        wait_for(lambda: '"SpanKind.SERVER"' in shop.log.read_text())


@pytest.mark.parametrize("framework", ["flask", "django"])
def test_gunicorn_can_serve_below_a_script_name(framework: str, tmp_path: Path) -> None:
    with serving(framework, "gunicorn", tmp_path, SCRIPT_NAME="/shop") as shop:
        pin = shop.learn_pin("new", "/shop/payments")
        assert shop.post("new", "/shop/payments", pin, "ordinary") == (401, "not-begun")
        for entry in ("ordinary", "always"):
            paid = shop.post("new", "/shop/payments", pin, entry, **ALICE)
            assert (paid, shop.charges()) == ((200, f'complete; database="{pin}"'), 1)


def test_a_handler_that_begins_by_hand_contradicts_no_wrapper(tmp_path: Path) -> None:
    journal = Journal(lambda: sqlite3.connect(tmp_path / "journal.db"))
    journal.create_tables()
    header = f"{HEADER}; continued"

    def respond(handler: Callable[[], list[tuple[str, str]]]) -> str | None:
        def application(_: object, start: Any) -> list[bytes]:
            start("500 Internal Server Error", handler())
            return []

        client = werkzeug.Client(wsgi.JournalMiddleware(application))
        return marker(client.post(headers={"idempotency-journal": header}))

    contexts = []
    assert respond(lambda: contexts.append(contextvars.copy_context()) or []) == "not-begun"
    with pytest.raises(JournalError, match="before its response starts"):
        contexts[0].run(journal.begin, header)

    assert respond(lambda: [("Idempotency-Journal", "incomplete")]) == "incomplete"
    assert respond(lambda: background(journal.begin, header).result() and []) is None


def test_the_prefix_needs_an_entry_and_leaves_no_trace(shop: Shop) -> None:
    path = f"{PREFIX}/payments?order=7"
    pin = shop.learn_pin("new", "/payments")
    assert shop.post("new", path, pin, "", **ALICE) == (404, 'refused; reason="header"')
    assert shop.post("new", path, pin) == (401, "not-begun")
    assert shop.post("new", path, pin, **ALICE, **{"x-fail": "1"}) == (500, "not-begun")
    assert shop.effects.read_text() == ""

    assert shop.post("new", path, pin, **ALICE) == (200, f'complete; database="{pin}"')
    [paths] = shop.effects.read_text().splitlines()
    assert "/payments?order=7" in paths and ".oncegate" not in paths


def test_code_without_the_library_runs_nothing(shop: Shop) -> None:
    for path in ("/payments", "/acme/payments"):
        assert shop.post("old", PREFIX + path, authorization="alice") == (404, None)
    assert shop.post("new", f"{PREFIX}/acme/payments") == (404, 'refused; reason="route"')
    assert shop.effects.read_text() == ""

    assert shop.post("old", "/acme/payments") == (200, None)
    assert "/acme/payments" in shop.effects.read_text()


def test_routes_match_the_shared_vectors() -> None:
    vectors = json.loads((HERE / "vectors/routes.json").read_text())
    for case in vectors["cases"]:
        assert Routes([case["route"]]).include(case["method"], case["path"], "") == case["matches"]
    for routes in ([], "POST /payments", *([route] for route in vectors["invalid"])):
        with pytest.raises(ValueError, match="route"):
            Routes(routes)
