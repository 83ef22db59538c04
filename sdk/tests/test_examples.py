"""Both examples pay once through a rollback, a mixed fleet, a second database and a failover."""

import hashlib
import os
import runpy
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest
from databases import Relay, Servers, query
from harness import APP, EXHAUSTIVE, HERE, wait_for

EXAMPLE = HERE.parents[1] / "examples/payments"
BINARY = os.environ["ONCEGATE_BINARY"]
OLD_CODE = [sys.executable, str(HERE / "unjournaled_shop.py")]
OPERATOR = f"""
[[admin]]
name = "test"
role = "operator"
token_sha256 = "{hashlib.sha256(b"operator").hexdigest()}"
"""


class Shop:
    def __init__(self, stack: Any, url: str, relay: Relay) -> None:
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


@pytest.fixture(params=["python", "typescript"] if EXHAUSTIVE else ["python"])
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(EXAMPLE)
        example = runpy.run_path(str(EXAMPLE / "stack.py"))
    # A standby copies the whole server, so this one has no other test's databases.
    with Servers() as servers, closing(Relay()) as relay:
        url = servers.create("postgresql")
        address = relay.in_front_of(url)
        command = ["node", str(APP / "app.js")]
        if request.param == "python":
            address = address.replace(":", "+asyncpg:", 1)
            command = example["APPLICATION"]
        policy = example["IMPATIENT_POLICY"] + OPERATOR
        with example["running"](BINARY, address, policy, command) as stack:
            yield Shop(stack, url, relay)


def roll_back_and_mix(shop: Shop) -> None:
    new_code = [replica.command for replica in shop.stack.replicas]
    shop.leave_unfinished("interrupted")
    for number in (0, 1):
        shop.deploy(number, OLD_CODE)
    query(shop.url, "ALTER TABLE payments DROP CONSTRAINT bug")
    for order in ("interrupted", "refused"):
        response = shop.stack.pay(order)
        assert response.json().get("retryable"), response.text
    assert shop.stack.provider.charges == {"interrupted": 1}

    shop.deploy(0, new_code[0])
    for order in ("interrupted", "refused", "mixed-1", "mixed-2", "mixed-3"):
        shop.finish(order)
        assert shop.effects(order, shop.url) == (1, 1)
    shop.stack.replicas[1].command = new_code[1]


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


def fail_over(shop: Shop, standby: str) -> None:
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


def test_the_example_pays_once_through_changes_of_code_and_database(shop: Shop) -> None:
    roll_back_and_mix(shop)
    add_a_second_database(shop)
    with Servers() as servers:
        fail_over(shop, servers.standby(shop.url))
