"""`oncegate verify` against handlers with a journal: wrong ones, and the two examples."""

import json
import os
import re
import runpy
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from databases import Servers
from harness import APP, EXHAUSTIVE, HERE, free_ports

EXAMPLE = HERE.parent.parent / "examples/payments"
POLICY = """
auth.passthrough = { tenant = "shop", credentials = "stable" }
[[operation]]
match = "POST /{mistake}"
on_unknown = "resume"
journal = "always"
[[operation]]
match = "POST /blind"
forward.key = "scoped"
[operation.reconcile]
url = "URL/lookup?key={upstream_key}"
found = { "/paid" = true }
not_found = { "/paid" = false }
release_after = "10m"
"""
ONCE, TWICE, LOST = "ran once", "ran twice", "lost an effect"
# A scenario that exposes each mistake, its verdict, and words that every failure's advice has.
MISTAKES = {
    "outside": ('crash after "charge"', TWICE, "outside every step"),
    "late-commit": ('crash after "save"', LOST, "outside the step's transaction"),
    "key": ('crash inside "charge"', TWICE, "Send it the key"),
    "timestamp": ('crash inside "charge"', LOST, "timestamp"),
    "branch": ('crash before "charge"', LOST, "another branch"),
    "early-branch": ('crash before "charge"', LOST, "before its journal began"),
    "swallowed": ('error in "charge"', ONCE, "swallows an error"),
    "swallowed-inside": ('failed call in "charge"', LOST, "recorded a call that failed"),
    "all-final": ('error in "charge"', LOST, "any error as final"),
    "unjournaled": ("clean request", "not checked", "Begin a journal"),
    "blind": ("gateway dies", TWICE, "does not find a request that ran"),
}


@contextmanager
def serving(command: list[str], probe: str, log: Path, **env: str) -> Iterator[str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(EXAMPLE)
        process = runpy.run_path(str(EXAMPLE / "stack.py"))["Process"]
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    url, path = f"http://127.0.0.1:{port}", f"{os.environ['PYTHONPATH']}:{EXAMPLE}:{HERE}"
    env = {"ONCEGATE_VERIFY": "1", "PORT": port, "PYTHONPATH": path, "no_proxy": "127.0.0.1"} | env
    app = process([it.replace("{port}", port) for it in command], url + probe, log, env)
    try:
        app.wait_until_ready()
        yield url
    finally:
        app.kill()


def verify(policy: Path, url: str, path: str, body: str, *counts: str) -> dict[str, Any]:
    """Return the scenarios by name."""
    command = [os.environ["ONCEGATE_BINARY"], "verify", policy, "POST", path, "--upstream", url]
    command += ["--accept-effects", "--json", "-H", "Authorization: Bearer dev", "--body", body]
    result = subprocess.run([*command, *(f"--count={it}" for it in counts)], stdout=subprocess.PIPE)
    report = json.loads(result.stdout)
    assert report["error"] is None, path
    assert result.returncode == any(it["failed"] for it in report["scenarios"])
    return {it["name"]: it for it in report["scenarios"]}


def assert_ran_once(scenarios: dict[str, Any]) -> None:
    del scenarios["refreshed credential"], scenarios["second caller"]
    assert [it for it in scenarios.values() if it["verdict"] != "ran once" or it["advice"]] == []
    assert len(scenarios) == 20


def verify_shop(databases: Servers, folder: Path, names: list[str], **env: str) -> dict[str, Any]:
    command = [sys.executable, "-m", "flask", "--app=verify_shop", "run", "--port={port}"]
    env["DATABASE_URL"] = databases.create("postgresql").replace(":", "+psycopg:", 1)
    app = serving(command, "/lookup?key=", folder / "log", COUNTS=str(folder), **env)
    with app as url, ThreadPoolExecutor(len(names)) as pool:
        (policy := folder / "policy.toml").write_text(POLICY.replace("URL", url))

        def run(name: str) -> tuple[str, dict[str, Any]]:
            (folder / name).write_text("0 0")
            counted = ["rows"] if name == "uncounted" else ["rows", "charges"]
            counts = (f"read rows charges <'{folder / name}'; echo ${it}" for it in counted)
            return name, verify(policy, url, f"/{name}", '{"order":"{id}"}', *counts)

        return dict(pool.map(run, names))


def test_each_mistake_gets_its_own_advice(databases: Servers, tmp_path: Path) -> None:
    reports = verify_shop(databases, tmp_path, ["correct", "uncounted", "orm", *MISTAKES])
    assert "ORM's own session" in reports["orm"]["clean request"]["advice"]
    assert_ran_once(reports["correct"])
    assert reports["uncounted"]['crash inside "charge"']["verdict"] == "not checked"
    for mistake, (scenario, verdict, advice) in MISTAKES.items():
        failures = {name: it for name, it in reports[mistake].items() if it["failed"]}
        assert failures.get(scenario, {}).get("verdict") == verdict, (mistake, failures)
        assert [it for it in failures.values() if advice not in it["advice"]] == [], mistake


def test_steps_are_not_checked_without_the_variable(databases: Servers, tmp_path: Path) -> None:
    scenarios = verify_shop(databases, tmp_path, ["key"], ONCEGATE_VERIFY="")["key"]
    assert scenarios["steps"]["verdict"] == "not checked"
    assert "ONCEGATE_VERIFY=1" in scenarios["steps"]["advice"]


@pytest.mark.parametrize("client", ["python", "typescript"] if EXHAUSTIVE else ["python"])
def test_the_example_passes(client: str, databases: Servers, tmp_path: Path) -> None:
    database = databases.create("postgresql")
    command, env = ["node", str(APP / "app.js")], {"DATABASE_URL": database}
    if client == "python":
        command = [sys.executable, "-m", "uvicorn", "app:app", "--port={port}"]
        env["DATABASE_URL"] = database.replace(":", "+asyncpg:", 1)
    with runpy.run_path(str(EXAMPLE / "provider.py"))["Provider"]() as provider:
        env |= {"PROVIDER_URL": provider.url, "STRIPE_API_KEY": "sk_test_dummy"}
        rows = "SELECT count(*) + (SELECT count(*) FROM reservations) FROM payments"
        counts = f"psql '{database}' -Atc '{rows}'", f"curl -fsS --noproxy '*' {provider.url}"
        body = '{"reference":"{id}","cents":1200,"card":"pm_card_visa"}'
        try:
            with serving(command, "/payments?reference=", tmp_path / "log", **env) as url:
                scenarios = verify(EXAMPLE / "policy.toml", url, "/payments", body, *counts)
        finally:
            provider.shutdown()
    assert_ran_once(scenarios)


@pytest.mark.skipif(not EXHAUSTIVE, reason="needs EXHAUSTIVE=1")
@pytest.mark.parametrize("folder", ["payments", "express"], ids=["python", "typescript"])
def test_the_readme_command_passes(folder: str, databases: Servers, tmp_path: Path) -> None:
    section = (EXAMPLE.parent / folder / "README.md").read_text().partition("## Verify it")[2]
    script = section.split("```")[1].removeprefix("sh")
    ports = {port: str(next(free_ports())) for port in ("3000", "9000", "12111")}
    script = re.sub("|".join(ports), lambda port: ports[port[0]], script)

    # This is the checkout as `run.sh` leaves it.
    (tmp_path / "examples").symlink_to(EXAMPLE.parent)
    (tmp_path / "oncegate").symlink_to(os.environ["ONCEGATE_BINARY"])
    (tmp_path / ".oncegate").mkdir()
    (tmp_path / ".oncegate/payments").symlink_to(sys.prefix)
    (tmp_path / ".oncegate/express").symlink_to(APP)

    env = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "no_proxy": "127.0.0.1"}
    env["DATABASE_URL"] = databases.create("postgresql")
    output = subprocess.check_output(["bash", "-c", script], cwd=tmp_path, env=env, text=True)
    (tmp_path / "report").write_text(output)
    assert "\nNo failure" in output
    assert "ok   kill after POST /v1/payment_intents ran once" in output
