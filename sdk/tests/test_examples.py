"""Both examples pay once through changes of their code and database, and with tracing on."""

import hashlib
import json
import os
import re
import runpy
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from databases import Relay, Servers, query
from harness import APP, EXHAUSTIVE, HERE, TRACING, wait_for

EXAMPLE = HERE.parents[1] / "examples/payments"
BINARY = os.environ["ONCEGATE_BINARY"]
OLD_CODE = [sys.executable, str(HERE / "unjournaled_shop.py")]
OPERATOR = f"""
[[admin]]
name = "test"
role = "operator"
token_sha256 = "{hashlib.sha256(b"operator").hexdigest()}"
"""
# Node.js loads this before the application. It prints spans, and adds comments to statements.
NODE_TRACING = """
const { PgInstrumentation } = require("@opentelemetry/instrumentation-pg");
const { HttpInstrumentation } = require("@opentelemetry/instrumentation-http");
const { NodeTracerProvider, SimpleSpanProcessor, ConsoleSpanExporter } =
  require("@opentelemetry/sdk-trace-node");

const spanProcessors = [new SimpleSpanProcessor(new ConsoleSpanExporter())];
new NodeTracerProvider({ spanProcessors }).register();
new PgInstrumentation({ addSqlCommenterCommentToQueries: true });
new HttpInstrumentation();
require("node:http");
require("pg");
"""


class Shop:
    def __init__(self, stack: Any, url: str, relay: Relay, servers: Servers) -> None:
        self.servers = servers
        self.stack = stack
        self.url = url
        self.relay = relay

    def deploy(self, number: int, command: list[str] | None = None, **env: str) -> None:
        replica = self.stack.replicas[number]
        replica.kill()
        replica.command = command or replica.command
        replica.env |= env
        replica.start()
        replica.wait_until_ready()

    def leave_unfinished(self, order: str) -> None:
        """The card is charged, but the payment cannot be saved in this database."""
        division = f"1 / (reference <> '{order}')::int"  # A mere violation would cause a refund.
        query(self.url, f"ALTER TABLE payments ADD CONSTRAINT bug CHECK ({division} = 1)")
        wait_for(lambda: self.stack.pay(order).is_success or self.stack.provider.charges[order])
        assert self.effects(order, self.url) == (1, 0)

    def finish(self, order: str) -> None:
        wait_for(lambda: self.stack.pay(order).status_code == 201)

    def effects(self, order: str, *urls: str) -> tuple[int, int]:
        rows = [query(url, f"SELECT 1 FROM payments WHERE reference = '{order}'") for url in urls]
        return self.stack.provider.charges[order], sum(map(len, rows))


def with_routes(language: str, example: dict[str, Any], folder: Path) -> list[str]:
    """The command for a copy of the example that lists its route, as `"required"` needs."""
    if language == "python":
        source, copy = EXAMPLE / "app.py", folder / "listed.py"
        bare, listed = "(JournalMiddleware)", '(JournalMiddleware, routes=["POST /payments"])'
        command = [it.replace("app:app", "listed:app") for it in example["APPLICATION"]]
        command = ["env", f"PYTHONPATH={folder}:{os.environ['PYTHONPATH']}", *command]
    else:
        source, copy = APP / "app.js", APP / "listed.js"
        bare, listed = "withJournal(server)", 'withJournal(server, { routes: ["POST /payments"] })'
        command = ["node", str(copy)]

    assert bare in source.read_text()
    copy.write_text(source.read_text().replace(bare, listed))
    return command


def with_tracing(language: str, example: dict[str, Any], _: Path) -> list[str]:
    if language == "python":
        settings = [f"{name}={value}" for name, value in TRACING.items()]
        instrument = str(Path(sys.executable).with_name("opentelemetry-instrument"))
        return ["env", *settings, instrument, *example["APPLICATION"]]

    (APP / "example-tracing.cjs").write_text(NODE_TRACING)
    libraries = f"NODE_PATH={os.environ['ONCEGATE_TOOLS']}/callers/node_modules"
    return ["env", libraries, "node", f"--require={APP}/example-tracing.cjs", str(APP / "app.js")]


@contextmanager
def open_shop(language: str, journal: str, folder: Path) -> Iterator[Shop]:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(EXAMPLE)
        example = runpy.run_path(str(EXAMPLE / "stack.py"))
    command = (with_routes if journal == "required" else with_tracing)(language, example, folder)
    policy = example["IMPATIENT_POLICY"].replace('"always"', f'"{journal}"') + OPERATOR

    # A standby copies the whole server, so this one has no other test's databases.
    with Servers() as servers, closing(Relay()) as relay:
        url = servers.create("postgresql")
        address = relay.in_front_of(url)
        if language == "python":
            address = address.replace(":", "+asyncpg:", 1)
        with example["running"](BINARY, address, policy, command) as stack:
            yield Shop(stack, url, relay, servers)


def roll_back_and_mix(shop: Shop) -> None:
    new_code = [replica.command for replica in shop.stack.replicas]
    shop.leave_unfinished("interrupted")
    for number in (0, 1):
        shop.deploy(number, OLD_CODE)
    query(shop.url, "ALTER TABLE payments DROP CONSTRAINT bug")

    # Old code runs a first attempt, as it would without a journal, but never a resend.
    for order in ("old", "old"):
        shop.finish(order)
    wait_for(lambda: shop.stack.pay("crashed").is_success or shop.stack.provider.charges["crashed"])
    for order in ("interrupted", "crashed"):
        response = shop.stack.pay(order)
        assert response.json().get("retryable"), response.text

    shop.deploy(0, new_code[0])
    for order in ("interrupted", "old", "mixed-1", "mixed-2", "mixed-3"):
        shop.finish(order)
    assert shop.effects("interrupted", shop.url) == (1, 1)

    # Nothing shows the new code whether the old one has charged.
    wait_for(lambda: shop.stack.pay("crashed").json()["code"] == "outcome-indeterminate")
    assert list(shop.stack.provider.charges.values()) == [1] * 6
    shop.deploy(1, new_code[1])


def add_a_second_database(shop: Shop) -> None:
    query(shop.url, f"CREATE DATABASE {urlsplit(shop.url).path[1:]}_2")
    shop.leave_unfinished("pinned")
    shop.deploy(1, DATABASE_URL=shop.stack.replicas[0].env["DATABASE_URL"] + "_2")
    assert not shop.stack.pay("pinned").is_success

    query(shop.url, "ALTER TABLE payments DROP CONSTRAINT bug")
    for order in ("pinned", "either-1", "either-2"):
        shop.finish(order)
        assert shop.effects(order, shop.url, f"{shop.url}_2") == (1, 1)
    shop.deploy(1, DATABASE_URL=shop.stack.replicas[0].env["DATABASE_URL"])


def fail_over(shop: Shop, standby: str, folder: Path) -> None:
    shop.finish("vanished")
    shop.leave_unfinished("lost")
    query(standby, "SELECT pg_promote()")
    shop.relay.switch(urlsplit(standby).port or 0)
    shop.finish("new")
    wait_for(lambda: shop.stack.pay("lost").json()["code"] == "outcome-indeterminate")
    assert shop.effects("lost", standby) == (1, 0)

    accept = [BINARY, "records", "accept-database", "--operation=payments", "--reason=failover"]
    operator = {"ONCEGATE_API": f"http://{shop.stack.apis[0]}", "ONCEGATE_TOKEN": "operator"}
    subprocess.run(accept, env=os.environ | operator, check=True)
    shop.finish("lost")
    assert shop.effects("lost", standby) == shop.effects("new", standby) == (1, 1)

    # This database also lacks the payments of the old code and of the second database.
    paid = shop.stack.provider.charges.keys() - {"crashed"}
    rowless = {order for order in paid if shop.effects(order, standby) == (1, 0)}
    assert "vanished" in rowless
    assert find_lost_payments(operator | {"DATABASE_URL": standby}, folder) == rowless


def find_lost_payments(settings: dict[str, str], folder: Path) -> set[str]:
    """Runs the manual's commands, and returns the orders that they list."""
    manual = (HERE.parents[1] / "docs/journal/production.md").read_text()
    section = manual.partition("### Find payments that lost their rows")[2]
    commands = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0]

    (folder / "oncegate").symlink_to(BINARY)
    env = os.environ | settings | {"PATH": f"{folder}:{os.environ['PATH']}"}
    subprocess.run(["bash", "-ec", commands], cwd=folder, env=env, check=True)
    lines = (folder / "lost.ndjson").read_text().splitlines()
    return {json.loads(line)["references"]["/reference"] for line in lines}


@pytest.mark.parametrize("language", ["python", "typescript"] if EXHAUSTIVE else ["python"])
def test_required_pays_once_through_changes_of_code_and_database(
    language: str, tmp_path: Path
) -> None:
    with open_shop(language, "required", tmp_path) as shop:
        roll_back_and_mix(shop)
        add_a_second_database(shop)
        with Servers() as servers:
            fail_over(shop, servers.standby(shop.url), tmp_path)


@pytest.mark.parametrize("language", ["python", "typescript"] if EXHAUSTIVE else ["typescript"])
def test_a_traced_example_needs_nobody_after_a_rise_of_the_timeline(
    language: str, tmp_path: Path
) -> None:
    with open_shop(language, "always", tmp_path) as shop:
        shop.finish("before")
        shop.leave_unfinished("interrupted")

        # The bug stays until the new timeline, so that the payment cannot finish on the old one.
        shop.servers.restart(shop.url, is_promoted=True)
        query(shop.url, "ALTER TABLE payments DROP CONSTRAINT bug")
        wait_for(lambda: shop.effects("interrupted", shop.url) == (1, 1))

        for order in ("before", "interrupted", "after"):
            shop.finish(order)
            assert shop.effects(order, shop.url) == (1, 1)
        assert any(
            re.search("trace_?[Ii]d", replica.log.read_text()) for replica in shop.stack.replicas
        )
