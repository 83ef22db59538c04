"""The Spring Boot starter, with Spring Security, JPA and Stripe's library, in java/shop."""

import base64
import os
import re
import runpy
import subprocess
import threading
import time
import uuid
from contextlib import closing, contextmanager
from itertools import islice
from types import SimpleNamespace

import pytest
from databases import Relay, query
from harness import ADMIN, EXHAUSTIVE, HERE, TIMEOUT, free_ports, wait_for
from journal_harness import (
    DAY,
    PREFIX,
    Application,
    Payment,
    Run,
    background,
    create_database,
    decoded,
    fetch,
    marker,
)

STRIPE = runpy.run_path(str(HERE / "../../examples/payments/provider.py"))
ROUTES = "--oncegate.journal.routes=POST /payments,POST /trials/{name}"
exhaustive = pytest.mark.skipif(not EXHAUSTIVE, reason="starts the application once more")


class Provider(STRIPE["Provider"]):
    """Answers 504 once to each order in `timeouts`, after it has charged."""

    def __init__(self):
        self.timeouts = set()
        super().__init__()

    def respond(self, path, form, *credentials):
        response = super().respond(path, form, *credentials)
        if form["metadata[order]"] not in self.timeouts:
            return response
        self.timeouts.remove(form["metadata[order]"])
        return 504, {"error": {"type": "api_error", "message": "Timed out."}}


def login(user):
    token = base64.b64encode(f"{user}:test".encode()).decode()
    return {"authorization": f"Basic {token}"} if user else {}


class Shop:
    """The application's database and provider. Its replicas have the context path /store."""

    def __init__(self, boot, database, relay, provider):
        self.boot = boot
        self.database = database
        self.relay = relay
        self.provider = provider
        self.pin = ""

    def command(self, port):
        url = self.relay.in_front_of(self.database).replace("test@", "")
        settings = {
            "server.address": "127.0.0.1",
            "server.port": port,
            "server.servlet.context-path": "/store",
            "spring.datasource.url": f"jdbc:{url}",
            "spring.datasource.username": "test",
            "spring.jpa.hibernate.ddl-auto": "update",
            "logging.level.root": "warn",
            "oncegate.journal.idle-timeout": "60s",
            "stripe.url": self.provider.url,
            "stripe.key": "sk_test_local",
        }
        java = ["java", f"@{os.environ['JAVA_DRIVER']}-{self.boot}", "shop.Shop"]
        return java + [f"--{name}={value}" for name, value in settings.items()]

    @contextmanager
    def replica(self, *options):
        port = next(free_ports())
        url = f"http://127.0.0.1:{port}"
        env = os.environ | {"ONCEGATE_VERIFY": "1"}
        with subprocess.Popen([*self.command(port), *options], env=env) as process:
            try:
                wait_for(lambda: process.poll() or fetch("GET", f"{url}/store/payments"))
                assert process.poll() is None
                yield SimpleNamespace(url=url, port=port, kill=process.kill)
            finally:
                process.kill()


class Order:
    def __init__(self, shop):
        self.shop = shop
        self.id = uuid.uuid4().hex
        self.since = time.time_ns() // 10**6
        self.body = {"basket": self.id, "card": "pm_card_visa"}
        row = f"(id, version, cents, stock) VALUES ('{self.id}', 0, 500, 5)"
        query(shop.database, f"INSERT INTO basket {row}")

    def attempt(self, path="/payments", extra="", user="alice", base=None):
        """Plays the gateway, and returns the report with the status."""
        header = f'"{self.id}"; since={self.since}; digest="d"; retention={DAY}; provider={DAY}'
        pinned = f'; database="{self.shop.pin}"'
        entry = "" if "entry=" in extra else "; entry=known"
        headers = {"idempotency-journal": f"{header}; required{pinned}; verify{entry}{extra}"}
        url = (base or f"{self.shop.main.url}{PREFIX}/store") + f"{path}?id={self.id}"
        self.response = fetch("POST", url, json=self.body, headers=headers | login(user))
        report = decoded((marker(self.response) or "").replace(pinned, ""))
        return report | {"status": self.response.status_code}

    def verdict(self, *arguments, **options):
        report = self.attempt(*arguments, **options)
        return report["status"], report["marker"]

    def send(self, base, path="/payments"):
        """Plays the customer."""
        headers = login("alice") | {"idempotency-key": self.id}
        return fetch("POST", f"{base}{path}?id={self.id}", json=self.body, headers=headers)

    def effects(self):
        """The numbers of charges, purchases and reserved items."""
        purchases = f"SELECT count(*) FROM purchase WHERE basket = '{self.id}'"
        text = f"SELECT ({purchases}), 5 - stock FROM basket WHERE id = '{self.id}'"
        return self.shop.provider.charges[self.id], *query(self.shop.database, text)[0]


@pytest.fixture(scope="module", params=["boot4", "boot3"] if EXHAUSTIVE else ["boot4"])
def shop(request, databases):
    with Provider() as provider, closing(Relay()) as relay:
        shop = Shop(request.param, databases.create("postgresql"), relay, provider)
        with shop.replica(ROUTES) as shop.main:
            status, refusal = Order(shop).verdict()
            assert status == 503
            shop.pin = re.fullmatch('wrong-database; database="(.+)"', refusal)[1]
            yield shop
        provider.shutdown()


@pytest.fixture
def order(shop):
    return Order(shop)


@pytest.fixture(scope="module")
def server(shop, tmp_path_factory):
    gateway, api = (f"127.0.0.1:{port}" for port in islice(free_ports(), 2))
    command = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--listen", gateway, "--api", api]
    command += ["--policy", HERE / "java/shop/policy.toml"]
    with closing(Relay(shop.main.port)) as balancer:
        command += ["--upstream", f"http://127.0.0.1:{balancer.port}/store"]
        with subprocess.Popen(command, cwd=tmp_path_factory.mktemp("boot")) as node:
            try:
                wait_for(lambda: node.poll() or fetch("GET", f"http://{api}/readyz").is_success)
                assert node.poll() is None
                yield SimpleNamespace(
                    gateway=f"http://{gateway}", api=f"http://{api}", balancer=balancer
                )
            finally:
                node.kill()


def test_the_readme_shows_the_tested_application():
    sources = "".join(path.read_text() for path in (HERE / "java/shop").iterdir())
    readme = (HERE / "../java/README.md").read_text().partition("\n## Journal")[0]
    blocks = re.findall(r"```(?:java|toml)\n(.*?)```", readme, re.DOTALL)
    assert blocks
    for block in blocks:
        assert " ".join(block.split()) in " ".join(sources.split())


def test_the_prefix_skips_no_authentication(shop, order):
    for start in (f"{PREFIX}/store", f"/store{PREFIX}"):
        for path in ("/payments", "/p%61yments", "/trials/isolation"):
            assert order.verdict(path, user=None, base=shop.main.url + start) == (401, "not-begun")
    assert order.verdict("/acme/payments") == (404, 'refused; reason="route"')
    assert order.effects() == (0, 0, 0)

    assert order.verdict() == (201, "complete")
    assert order.verdict(user="bob") == (403, "not-begun")


def test_always_needs_neither_a_listed_route_nor_the_prefix(shop, order):
    always = {"extra": "; entry=always", "base": f"{shop.main.url}/store"}
    assert order.verdict(user=None, **always) == (401, "not-begun")
    assert order.verdict("/unlisted", **always) == (404, "not-begun")
    assert order.verdict(user="bob", **always) == (403, "not-begun")
    for _ in range(2):
        assert order.verdict(**always) == (201, "complete")
    assert order.effects() == (1, 1, 1)


def test_a_resend_under_the_prefix_only_continues(shop, order):
    assert order.verdict(extra="; entry=existing") == (503, "missing")
    assert order.effects() == (0, 0, 0)

    first = '; entry=ordinary; interrupt=after; at="charge"'
    assert order.verdict(extra=first, base=f"{shop.main.url}/store") == (500, "incomplete")
    assert order.verdict(extra="; entry=existing") == (201, "complete")
    assert order.effects() == (1, 1, 1)


@exhaustive
def test_the_starter_needs_no_setting(shop, order):
    with shop.replica() as plain:
        always = {"extra": "; entry=always", "base": f"{plain.url}/store"}
        assert order.verdict(user=None, **always) == (401, "not-begun")
        assert (order.verdict(**always), order.effects()) == ((201, "complete"), (1, 1, 1))


def test_the_router_runs_nothing_under_a_prefix_that_stays(shop, order):
    base = f"{shop.main.url}/store"
    assert order.send(base + PREFIX.replace("required", "ignored")).status_code == 404
    assert order.effects() == (0, 0, 0)
    assert (order.send(f"{base}/acme").status_code, order.effects()) == (200, (0, 1, 0))


@exhaustive
def test_code_without_the_starter_runs_nothing(shop, order):
    without = "--spring.autoconfigure.exclude=oncegate.spring.OncegateAutoConfiguration"
    with shop.replica(without, "--spring.main.lazy-initialization=true") as old:
        for start in (f"{PREFIX}/store", f"/store{PREFIX}"):
            assert order.verdict(base=old.url + start) == (404, "")
    assert order.effects() == (0, 0, 0)


@exhaustive
def test_an_entity_as_an_annotated_result_stops_the_start(shop):
    command = [*shop.command(0), "--spring.profiles.active=mistaken"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert "Mistaken.order(): the result has the entity shop.Purchase" in ended.stdout


def test_the_checkout_also_runs_without_a_journal(shop, order):
    assert (order.send(f"{shop.main.url}/store").status_code, order.effects()) == (201, (1, 1, 1))


@pytest.mark.parametrize("step", ["charge", "checkout"])
@pytest.mark.parametrize("point", ["before", "inside", "after"])
def test_an_interrupted_checkout_pays_once(order, step, point):
    assert order.verdict(extra=f'; interrupt={point}; at="{step}"') == (500, "incomplete")
    report = order.attempt()
    assert (report["status"], report.get("warnings"), order.effects()) == (201, None, (1, 1, 1))


@pytest.mark.parametrize(("change", "reason"), [("cents = 9", "changed"), ("stock = 0", "skipped")])
def test_a_basket_that_changes_after_the_charge_blocks(shop, order, change, reason):
    order.attempt(extra='; interrupt=after; at="charge"')
    query(shop.database, f"UPDATE basket SET {change} WHERE id = '{order.id}'")
    assert (order.attempt()["reason"], order.effects()[:2]) == (reason, (1, 0))


@pytest.mark.parametrize(
    ("trial", "advice"),
    [
        ("entity", "the entity shop.Purchase"),
        ("response", "ResponseEntity, which Jackson cannot decode"),
        ("lower-isolation", "stricter isolation"),
        ("lower-template", "stricter isolation"),
        ("separate-write", "REQUIRES_NEW"),
        ("unsupported", "suspends its transaction"),
        ("nested", "NESTED"),
        ("unsaved", "changed outside a step"),
        ("taken-seat", "duplicate key"),
        ("pooled", "pass the Attempt"),
        ("older-thread", "pass the Attempt"),
        ("older-thread-step", "pass the Attempt"),
    ],
)
def test_a_mistake_is_refused_before_any_effect(order, trial, advice):
    report = order.attempt(f"/trials/{trial}")
    assert advice in report["message"]
    assert {step["state"] for step in report["steps"]} <= {"pending"}
    assert (report["marker"], order.effects()) == ("incomplete", (0, 0, 0))


@pytest.mark.parametrize(
    ("trial", "status", "expected", "text", "purchases"),
    [
        ("late-entity", 500, 'blocked; step="save"', "", 0),
        ("unavailable", 500, "incomplete", "", 0),
        ("isolation", 200, "complete", "serializable", 0),
        ("annotated-isolation", 200, "complete", "serializable", 0),
        ("template", 200, "complete", "serializable", 0),
        ("scheduled", 200, "complete", "serializable", 0),
        ("still-recorded", 200, "complete", "true", 0),
        ("separate-read", 200, "complete", "", 0),
        ("separate-call", 200, "complete", "", 1),
        ("duplicate", 200, "complete", "refunded", 0),
        ("tree", 200, "complete", '"card":"pm_card_visa"', 0),
        ("callable", 200, "complete", "", 0),
        ("unbegun", 500, "not-begun", "", 0),
        ("denied", 403, "complete; effects", "", 0),
    ],
)
def test_every_attempt_has_the_same_outcome(order, trial, status, expected, text, purchases):
    for _ in range(2):
        assert order.verdict(f"/trials/{trial}") == (status, expected)
        assert text in order.response.text
    assert order.effects() == (0, purchases, 0)


# The trial, its variant, and the body of its 200 unless Spring swallows its exception.
DISCONNECTS = [
    ("disconnect", "plain", None),
    ("disconnect", "status", None),
    ("disconnect", "partial", None),
    ("disconnect-later", "plain", None),
    ("disconnect", "empty", ""),
    ("disconnect", "ignored", ""),
    ("disconnect", "mapped", ""),
    ("disconnect", "written", "pending"),
]


@pytest.mark.parametrize(("trial", "variant", "body"), DISCONNECTS)
def test_an_exception_that_spring_swallows_leaves_the_journal_open(order, trial, variant, body):
    order.id += f"-{variant}"
    expected = (500, "incomplete") if body is None else (200, "complete")
    assert order.verdict(f"/trials/{trial}") == expected


WRITING_CALLS = ["/trials/changing-call", "/trials/flushing-call", "/trials/template-call"]


@pytest.mark.parametrize("path", WRITING_CALLS)
def test_a_call_that_writes_saves_once(order, path):
    for _ in range(2):
        assert order.verdict(path) == (200, "complete")
    assert order.effects() == (0, 0, 1)


@pytest.mark.parametrize("path", WRITING_CALLS)
def test_a_call_whose_write_was_rolled_back_blocks(order, path):
    crashed = order.attempt(path, '; interrupt=inside; at="save"')
    assert crashed["warnings"] == ["unsaved-changes"]
    assert order.verdict(path) == (500, 'blocked; step="charge/writes"')


def test_unsaved_changes_are_refused_on_replay_too(order):
    assert order.verdict("/trials/isolation") == (200, "complete")
    assert "changed outside a step" in order.attempt("/trials/unsaved")["message"]


def test_an_after_commit_listener_runs_once(order):
    for _ in range(2):
        assert order.verdict("/trials/listener") == (200, "complete")
    assert order.effects() == (0, 1, 0)


@pytest.mark.parametrize(("trial", "expected"), [("three-steps", 10), ("one-step", 10)])
def test_round_trips_of_a_payment(shop, trial, expected):
    counts = []
    for order in [Order(shop) for _ in range(6)]:  # The pool tests a connection that was idle.
        before = shop.relay.round_trips
        assert order.verdict(f"/trials/{trial}") == (200, "complete")
        counts.append(shop.relay.round_trips - before)
    assert min(counts) == expected


def assert_pays_once(shop, base):
    paid, delayed, declined = (Order(shop) for _ in range(3))
    shop.provider.timeouts.add(delayed.id)
    declined.body["card"] = STRIPE["DECLINED_CARD"]
    wait_for(lambda: delayed.send(base).is_success)
    for _ in range(2):
        statuses = [order.send(base).status_code for order in (paid, delayed, declined)]
        assert statuses == [201, 201, 402]
    assert (paid.effects(), delayed.effects()) == ((1, 1, 1), (1, 1, 1))
    assert declined.effects() == (0, 0, 0)


def test_the_gateway_pays_once_through_a_decline_and_a_timeout(shop, server):
    assert_pays_once(shop, server.gateway)


@pytest.fixture(scope="module")
def guarded(shop, server):
    """The base URL of a replica that has the middleware."""
    with shop.replica(ROUTES, f"--claims.url={server.api}") as replica:
        yield f"{replica.url}/store"


def test_the_middleware_pays_once_and_releases_a_denial_only_on_proof(shop, guarded):
    assert_pays_once(shop, guarded)
    for when, purchases in (("before", 0), ("inside", 1), ("after", 1)):
        order = Order(shop)
        first, retry = (order.send(guarded, f"/trials/denied-{when}") for _ in range(2))
        assert (first.status_code, retry.status_code) == (403, 403)
        is_stored = "idempotent-replayed" in retry.headers
        assert (is_stored, order.effects()[1]) == (purchases > 0, purchases), when


@pytest.mark.parametrize(("trial", "variant", "body"), DISCONNECTS)
def test_the_middleware_stores_no_exception_that_spring_swallows(
    order, guarded, trial, variant, body
):
    order.id += f"-{variant}"
    first, retry = (order.send(guarded, f"/trials/{trial}") for _ in range(2))
    if body is None:
        assert (first.status_code, first.json()["code"]) == (502, "outcome-unknown")
        assert retry.json()["code"] == "outcome-indeterminate"
    else:
        assert (first.status_code, retry.status_code, retry.text) == (200, 200, body)
        assert "idempotent-replayed" in retry.headers


def test_a_worker_declares_its_journal(server, databases, control):
    database = create_database(databases, "java")
    payment = Payment(control)
    payment.script = [Run(fails={"plan": 500}), Run(fails={"sent:charge": 500})]
    with closing(Application("java", database, control, server.api, idle=TIMEOUT)) as worker:
        url = f"{worker.url}/worker/pay"
        wait_for(lambda: fetch("POST", url, json={"id": payment.id}).is_success)
        payment.assert_paid_once(database, fetch("POST", url, json={"id": payment.id}))
    assert len(payment.keys) == 2


@exhaustive
def test_killed_checkouts_finish_on_their_first_call(shop, server):
    orders = [Order(shop) for _ in range(8)]
    killed = threading.Event()
    for order in orders:
        shop.provider.after_charge[order.id] = lambda api_key: killed.wait(TIMEOUT)

    with shop.replica(ROUTES) as victim:
        server.balancer.switch(victim.port)
        assert Order(shop).send(server.gateway).is_success
        responses = [background(order.send, server.gateway) for order in orders]
        wait_for(lambda: not shop.provider.after_charge)
        server.balancer.target = shop.main.port
        victim.kill()
    killed.set()

    assert [response.result().status_code for response in responses] == [201] * len(orders)
    assert {order.effects() for order in orders} == {(1, 1, 1)}
    waiting = fetch("GET", f"{server.api}/v1/admin/records?state=indeterminate", headers=ADMIN)
    assert waiting.json()["records"] == []
