"""The Go client in gin, echo, GORM and pgx, and the README's shop behind a real gateway."""

import os
import re
import runpy
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path

import foreign_skips
import httpx
import pytest
from databases import Relay, Servers, connect, query
from harness import ADMIN, HERE, TIMEOUT, Cluster, free_ports, wait_for
from journal_harness import (
    CHARGE,
    SAVE,
    Application,
    Control,
    RequiredRequest,
    background,
    create_database,
    fetch,
)

DRIVER = Path(os.environ["GO_DRIVER"])
README = (HERE / "../go/README.md").read_text()
STRIPE = runpy.run_path(str(HERE / "../../examples/payments/provider.py"))


def test_frameworks(databases: Servers, cluster: Cluster) -> None:
    env = {"DATABASE_URL": create_database(databases, "go"), "ONCEGATE_URL": cluster.endpoints[0]}
    command = [f"{DRIVER}.test", "-test.v", "-test.run=Frameworks"]
    foreign_skips.run(command, env=os.environ | env, timeout=TIMEOUT)


def test_a_skip_fails_unless_it_is_listed(
    databases: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    allowed = tmp_path / "allowed-skips"
    monkeypatch.setenv("ALLOWED_SKIPS", str(allowed))
    monkeypatch.setenv("DATABASE_URL", create_database(databases, "go"))
    command = [f"{DRIVER}.test", "-test.v", "-test.run=HostProbes"]

    allowed.write_text("hosts_test.go: another reason")
    with pytest.raises(AssertionError, match="does not allow the skip"):
        foreign_skips.run(command, timeout=TIMEOUT)

    allowed.write_text("hosts_test.go: the probes replace the host*")
    foreign_skips.run(command, timeout=TIMEOUT)


def test_readme_functions_are_those_of_the_tests() -> None:
    sources = "".join(path.read_text() for path in (HERE / "go").rglob("*.go"))
    functions = re.findall(r"^func .*?^}", README, re.DOTALL | re.MULTILINE)
    assert functions and [text for text in functions if text not in sources] == []


@pytest.mark.parametrize(
    ("adapter", "expected"), [("", [14, 12]), ("gorm", [14, 12]), ("pgx", [10, 8])]
)
def test_round_trips_of_a_payment(
    databases: Servers, control: Control, adapter: str, expected: list[int]
) -> None:
    """Both forms have a required journal, one call and two statements of the application."""
    insert = "INSERT INTO payments VALUES ('', '')"
    three_steps = [("transaction", "reserve"), CHARGE, SAVE]
    one_transaction = [(*SAVE, {"sql": [insert] * 2, "calls": [(*CHARGE, {"payload": 1})]})]
    variant = f"go-{adapter}-postgresql"
    database = create_database(databases, variant)
    with (
        closing(Relay()) as relay,
        closing(Application(variant, relay.in_front_of(database), control, idle=TIMEOUT)) as app,
    ):

        def count(steps: list[tuple[object, ...]]) -> int:
            request = RequiredRequest(app, control).repin()
            before = relay.round_trips
            assert request.send(steps=steps) == request.marked("complete")
            return relay.round_trips - before

        # pgx prepares a statement once for each connection, and tests one that has been idle.
        forms = (three_steps, one_transaction)
        assert [min(count(steps) for _ in range(6)) for steps in forms] == expected


class Shop(ExitStack):
    def start(self, database: str, directory: Path) -> None:
        self.database = database
        self.provider = self.enter_context(STRIPE["Provider"]())
        self.callback(self.provider.shutdown)
        self.address, self.gateway, self.api = (f"127.0.0.1:{n}" for n in islice(free_ports(), 3))
        self.spawn()

        operation = re.findall(r"```toml\n(.*?)```", README, re.DOTALL)[0]
        credentials = (HERE / "journal-policy.toml").read_text().partition("[auth]")[0]
        (directory / "policy.toml").write_text(credentials + operation)
        command = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--policy=policy.toml"]
        command += [f"--listen={self.gateway}", f"--api={self.api}"]
        command += [f"--upstream=http://{self.address}"]
        self.callback(self.enter_context(subprocess.Popen(command, cwd=directory)).kill)
        wait_for(lambda: fetch("GET", f"http://{self.api}/readyz").is_success)

    def spawn(self) -> None:
        env = {"DATABASE_URL": self.database, "ADDRESS": self.address}
        env |= {"STRIPE_URL": self.provider.url, "STRIPE_KEY": "sk_test_local"}
        self.process = self.enter_context(subprocess.Popen(DRIVER.with_name("go-shop"), env=env))
        self.callback(self.process.kill)
        wait_for(lambda: fetch("GET", f"http://{self.address}/"))

    def crash(self, meanwhile: str = "SELECT 1") -> None:
        self.process.kill()
        self.process.wait()
        query(self.database, meanwhile)
        self.spawn()

    def buy(self, key: str, card: str = "pm_card_visa") -> httpx.Response:
        """Retries for as long as oncegate says that the request may still finish."""
        headers = {"authorization": "Bearer alice", "idempotency-key": key}
        basket = {"product": 1, "card": card}

        def send() -> httpx.Response | None:
            response = fetch(
                "POST", f"http://{self.gateway}/checkout", json=basket, headers=headers
            )
            is_retryable = "retryable=?1" in response.headers.get("idempotency-problem", "")
            return None if is_retryable and not self.waiting(key) else response

        return wait_for(send, pause=0.2)

    def waiting(self, key: str) -> list[object]:
        """The key's records that need a person."""
        search = {"key": key, "next": "operator"}
        response = fetch("GET", f"http://{self.api}/v1/admin/records", params=search, headers=ADMIN)
        return response.json()["records"]

    def counts(self) -> tuple[int, int, int]:
        """The numbers of charges, orders and items in stock."""
        [row] = query(self.database, "SELECT (SELECT count(*) FROM orders), stock FROM products")
        return self.provider.charges.total(), *row


@pytest.fixture(scope="module")
def running_shop(databases: Servers, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with Shop() as shop:
        shop.start(databases.create("postgresql"), tmp_path_factory.mktemp("shop"))
        yield shop


@pytest.fixture
def shop(running_shop: Shop) -> Shop:
    query(running_shop.database, "TRUNCATE orders, products")
    query(running_shop.database, "INSERT INTO products (id, cents, stock) VALUES (1, 1200, 5)")
    running_shop.provider.charges.clear()
    return running_shop


def test_shop_killed_during_the_charge_sells_once(shop: Shop, key: str) -> None:
    shop.provider.after_charge[""] = lambda _: shop.crash()
    assert (shop.buy(key).status_code, shop.counts()) == (201, (1, 1, 4))


@pytest.mark.parametrize("table", ["products", "orders"], ids=["before", "after"])
def test_shop_killed_around_the_charge_sells_once(shop: Shop, key: str, table: str) -> None:
    waiters = f"SELECT 1 FROM pg_locks WHERE NOT granted AND relation = '{table}'::regclass"
    with closing(connect(shop.database)) as other, other.transaction():
        other.execute(f"LOCK {table} IN SHARE MODE")
        response = background(shop.buy, key)
        wait_for(lambda: other.execute(waiters).fetchall())
        shop.crash()
    assert (response.result().status_code, shop.counts()) == (201, (1, 1, 4))


def test_shop_sells_once_after_a_504_that_hides_a_charge(
    shop: Shop, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(*request: object) -> tuple[int, object]:
        monkeypatch.undo()
        shop.provider.respond(*request)
        return 504, {"error": {"type": "api_error"}}

    monkeypatch.setattr(shop.provider, "respond", time_out)
    assert (shop.buy(key).status_code, shop.counts()) == (201, (1, 1, 4))


def test_shop_keeps_nothing_of_a_decline(shop: Shop, key: str) -> None:
    for name in ("first", "first", "second"):
        response = shop.buy(f"{key}-{name}", STRIPE["DECLINED_CARD"])
        assert (response.status_code, shop.counts()) == (402, (0, 0, 5))
    assert (shop.buy(key).status_code, shop.counts()) == (201, (1, 1, 4))


@pytest.mark.parametrize(
    ("change", "reason"), [("cents = 50", "changed"), ("stock = 0", "skipped")]
)
def test_shop_blocks_a_basket_that_changes_after_the_charge(
    shop: Shop, key: str, change: str, reason: str
) -> None:
    shop.provider.after_charge[""] = lambda _: shop.crash(f"UPDATE products SET {change}")
    assert "idempotency-problem" in shop.buy(key).headers
    assert shop.counts()[:2] == (1, 0)
    assert repr(reason) in str(shop.waiting(key))
