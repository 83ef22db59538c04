"""The TypeScript journal with real libraries. The assertions are in sdk/typescript/test."""

import os
import re
import runpy
import subprocess
import sys
from contextlib import closing

import pytest
from databases import Relay, Servers, query
from harness import APP, EXHAUSTIVE, HERE, TIMEOUT, Cluster
from journal_harness import CHARGE, SAVE, Application, Control, RequiredRequest, create_database

EXAMPLES = HERE.parent.parent / "examples"
ORMS = ["prisma", "typeorm", "knex", "drizzle"]
LIBRARIES = {
    "postgresql": [*ORMS, "pg", "postgres", "postgres3", "drizzleJs"],
    "mysql": [*ORMS, "mysql2"],
}
DEFERRED = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE check_violation; END';
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON payments INITIALLY DEFERRED
FOR EACH ROW WHEN (NEW.run = 'deferred') EXECUTE FUNCTION refuse()
"""


def node(*arguments: str) -> None:
    command = ["node", "--test-reporter=spec", *arguments]
    env = os.environ | {"VECTORS": str(HERE / "vectors")}
    subprocess.run(command, cwd=APP, env=env, check=True, timeout=TIMEOUT)


@pytest.mark.parametrize("kind", LIBRARIES)
def test_adapters(databases: Servers, kind: str) -> None:
    url = databases.create(kind)
    query(url, "CREATE TABLE payments (id text, run varchar(64) PRIMARY KEY)")
    query(url, "INSERT INTO payments VALUES ('', 'taken')")
    if kind == "postgresql":
        query(url, DEFERRED)
    node("adapter-checks.js", url, *LIBRARIES[kind])


def test_steps(databases: Servers) -> None:
    with runpy.run_path(str(EXAMPLES / "payments/provider.py"))["Provider"]() as provider:
        try:
            node("step-checks.js", databases.create("postgresql"), str(provider.server_port))
        finally:
            provider.shutdown()


def test_default_settings_work_behind_pgbouncer(databases: Servers) -> None:
    url = databases.create("postgresql")
    query(url, "CREATE TABLE payments (id text, run text)")
    names = LIBRARIES["postgresql"] if EXHAUSTIVE else ["pg", "postgres", "postgres3"]
    node("pooler-checks.js", databases.pooler(url), *names)


def test_servers_and_frameworks(databases: Servers, cluster: Cluster) -> None:
    node("server-checks.js", databases.create("postgresql"), cluster.endpoints[0])


def test_instrumentation_that_changes_statements(databases: Servers) -> None:
    url = databases.create("postgresql")
    query(url, "CREATE TABLE payments (id text, run text)")
    node("tracing-checks.js", url, "pg", *(ORMS if EXHAUSTIVE else ["drizzle"]))


def test_typeorm_brings_a_pool_for_calls(databases: Servers) -> None:
    node("typeorm-checks.js", databases.create("postgresql"))


def test_temporary_failures_and_stored_errors(databases: Servers) -> None:
    node("failure-checks.js", databases.create("postgresql"))


def test_a_payment_takes_ten_round_trips_or_eight_as_one_transaction(
    databases: Servers, control: Control
) -> None:
    database = create_database(databases, "typescript")
    three_steps = [("transaction", "reserve"), CHARGE, SAVE]
    writes = ["INSERT INTO payments VALUES ('', '')"] * 2
    single = [(*SAVE, {"sql": writes, "calls": [(*CHARGE, {"payload": 1200})]})]
    with (
        closing(Relay()) as relay,
        closing(Application("typescript", relay.in_front_of(database), control)) as app,
    ):

        def count(steps: object) -> int:
            request = RequiredRequest(app, control).repin()
            before = relay.round_trips
            assert request.send(steps=steps) == request.marked("complete")
            return relay.round_trips - before

        # The first payment may open a connection.
        assert [min(count(steps), count(steps)) for steps in (three_steps, single)] == [10, 8]


def test_prepared_statements(url: str) -> None:
    node("prepared-checks.js", url)


def test_changed_private_parts(url: str, databases: Servers) -> None:
    node("private-checks.js", url, databases.pooler(url), databases.create("mysql"))


def test_shared_commits(url: str) -> None:
    node("group-checks.js", url)


def test_the_express_example_survives_its_crashes() -> None:
    app = APP / "app.js"
    demo = [sys.executable, EXAMPLES / "express/express_demo.py", "--app", app]
    env = os.environ | {"PYTHONPATH": str(EXAMPLES / "payments")}
    output = subprocess.check_output([*demo, env["ONCEGATE_BINARY"]], env=env, text=True)
    counts = re.findall(r"Charges: (\d+). Rows: (\d+). Refunds: (\d+)", output)
    assert counts == [("1", "1", "0")] * 3 + [("1", "0", "1")]


def test_the_readme_shows_the_code_of_the_example() -> None:
    readme = (HERE.parent / "typescript/README.md").read_text()
    blocks = re.findall(r"```ts\n(.*?)```", readme.partition("## Journal")[2], re.DOTALL)
    names = ["app.ts", "nest-interceptors.ts", "checkout.ts"]
    source = "".join((APP / name).read_text() for name in names)
    assert blocks and [it for it in "\n".join(blocks).split("\n\n") if it not in source] == []


def test_the_guide_shows_the_code_of_the_example() -> None:
    guide = (EXAMPLES.parent / "sdk/docs/frameworks.md").read_text()
    (block,) = re.findall(r"```ts\n(.*?)```", guide, re.DOTALL)
    source = (EXAMPLES / "express/app.ts").read_text()
    assert [it for it in re.split(r"\n\n| *// …\n", block) if it not in source] == []
