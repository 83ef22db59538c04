"""The prefix of a required journal in FastAPI, Flask and Django, on their real servers."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import HERE
from journal_harness import HEADER, PREFIX, fetch, marker
from oncegate.journal._routes import Routes

OPTIONS = {
    "uvicorn": "--fd={} --lifespan=off --root-path=/root --no-access-log --workers=1",
    "gunicorn": "--bind=fd://{} --no-control-socket --timeout=0 --workers=1",
}


@dataclass
class Shop:
    url: str
    effects: Path
    log: Path

    def post(self, code: str, path: str, pin: str = "", **headers: str) -> tuple[int, str | None]:
        headers |= {"x-code": code, "idempotency-journal": f'{HEADER}; required; database="{pin}"'}
        response = fetch("POST", self.url + path, headers=headers)
        return response.status_code, marker(response)


@pytest.fixture(
    scope="module",
    params=["fastapi-uvicorn", "flask-gunicorn", "django-gunicorn", "django-uvicorn"],
)
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Shop]:
    framework, name = request.param.split("-")
    folder = tmp_path_factory.mktemp(framework)
    env = os.environ | {"FRAMEWORK": framework, "SERVER": name, "EFFECTS": str(folder / "effects")}
    with socket.create_server(("127.0.0.1", 0)) as listener, (folder / "log").open("a") as log:
        options = OPTIONS[name].format(listener.fileno()).split()
        command = [sys.executable, "-m", name, f"guarded_shops:{name}", *options]
        process = subprocess.Popen(
            command, cwd=HERE, env=env, stderr=log, pass_fds=[listener.fileno()]
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    with process:
        yield Shop(url, folder / "effects", folder / "log")
        process.terminate()


@pytest.fixture
def shop(server: Shop) -> Shop:
    server.effects.write_text("")
    server.log.write_text("")
    return server


def test_authentication_by_path_still_answers_401(shop: Shop) -> None:
    path = f"{PREFIX}/payments?order=7"
    status, refusal = shop.post("new", path, authorization="alice")
    word, pin, _ = refusal.split('"')
    assert (status, word) == (503, "wrong-database; database=")
    assert "Traceback" not in shop.log.read_text()

    assert shop.post("new", path, pin) == (401, "not-begun")
    assert shop.post("misplaced", path, pin) == (500, 'refused; reason="position"')
    failure = shop.post("new", path, pin, authorization="alice", **{"x-fail": "1"})
    assert failure == (500, "not-begun")
    assert shop.effects.read_text() == ""

    assert shop.post("new", path, pin, authorization="alice") == (
        200,
        f'complete; database="{pin}"',
    )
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
