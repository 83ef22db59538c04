"""Kills, freezes and races real handlers at every point between and inside their steps.

One process holds a payment at each point for each entry, so that a single signal hits them all.
Without EXHAUSTIVE=1, the entries take turns at the points, and the clients at the faults.
"""

import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from itertools import cycle, islice, product
from types import SimpleNamespace

import oncegate
import pytest
from databases import Relay, connect
from harness import ADMIN, EXHAUSTIVE, HERE, TIMEOUT, free_ports, wait_for
from journal_harness import (
    CHARGE,
    FULL_VARIANTS,
    IN_RECEIPT,
    POINTS,
    REFUND_POINTS,
    REFUNDING,
    REFUSED,
    Application,
    Payment,
    Run,
    background,
    create_database,
    fetch,
)
from oncegate.journal import Journal

API_KEY = {"authorization": "Bearer alice"}
# The gateway names this caller as the middleware does, so they share a record.
SAME_CALLER = {"x-tenant": "dev", "x-user": "alice", "x-secret": "bob"}
# Each entry's path, and its credentials if it passes the gateway.
ENTRIES = {
    "gateway": ("/plain/pay", API_KEY),
    "middleware": ("/guarded/pay", {}),
    "both, one record": ("/guarded/pay", SAME_CALLER),
    "both, two records": ("/guarded/pay", API_KEY),
    "worker": ("/worker/pay", {}),
}
HTTP_ENTRIES = [it for it in ENTRIES if it != "worker"]


@pytest.fixture(scope="module")
def balancer():
    with closing(Relay()) as relay:
        yield relay


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, balancer):
    """One node is enough, because only the applications fail."""
    gateway, api = (f"127.0.0.1:{port}" for port in islice(free_ports(), 2))
    command = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--listen", gateway, "--api", api]
    command += ["--upstream", f"http://127.0.0.1:{balancer.port}"]
    command += ["--policy", HERE / "journal-policy.toml"]
    with subprocess.Popen(command, cwd=tmp_path_factory.mktemp("resume")) as node:
        try:
            wait_for(lambda: node.poll() or fetch("GET", f"http://{api}/readyz").is_success)
            assert node.poll() is None
            yield SimpleNamespace(gateway=f"http://{gateway}", api=f"http://{api}")
        finally:
            node.kill()


class Site:
    """An application's replicas, behind one address."""

    def __init__(self, variant, database, control, cluster, balancer):
        self.database, self.control, self.cluster = database, control, cluster
        self.balancer, self.turn = balancer, FULL_VARIANTS.index(variant)
        self.spawn = partial(Application, variant, database, control, cluster.api)
        self.survivor = self.spawn(idle=TIMEOUT)
        balancer.target = self.survivor.port


@pytest.fixture(scope="module", params=FULL_VARIANTS)
def site(request, databases, control, cluster, balancer):
    site = Site(
        request.param, create_database(databases, request.param), control, cluster, balancer
    )
    with closing(site.survivor):
        yield site


class Client(Payment):
    def __init__(self, site, entry, *script):
        super().__init__(site.control)
        self.site, self.entry, self.script = site, entry, list(script)
        self.headers, self.point, self.plan = {}, "", {}
        self.admin = f"{site.cluster.api}/v1/admin/records"

    def post(self):
        path, credentials = ENTRIES[self.entry]
        url = (
            self.site.cluster.gateway
            if credentials
            else f"http://127.0.0.1:{self.site.balancer.port}"
        )
        headers = self.headers | credentials | {"idempotency-key": self.id}
        response = fetch("POST", url + path, json={"id": self.id}, headers=headers)
        assert "idempotency-journal" not in response.headers or self.headers, self.entry
        return response

    def retry(self, until=lambda: False):
        """Retries as a client does, up to the first response that is the handler's own."""

        def is_settled():
            self.response = response = self.post()
            return not (response.is_server_error or response.status_code == 409) or until()

        wait_for(is_settled, pause=1.5 if self.point else 0.02)
        return self.response

    def records(self):
        """The key's indeterminate records."""
        query = {"key": self.id, "state": "indeterminate"}
        return fetch("GET", self.admin, params=query, headers=ADMIN).json().get("records", [])

    def is_stuck(self):
        """Like `is_blocked`, without a search while the last response shows progress."""
        return "key-in-progress" not in self.response.text and self.is_blocked()

    def is_blocked(self):
        causes = [it.get("cause") for it in self.records()]
        return causes == ["blocked"] * (2 if self.entry == "both, two records" else 1)

    def reaches(self, run):
        """Returns False if, on a busy machine, a resend has interrupted the keyless call first."""
        wait_for(lambda: run.arrived.wait(2) or self.is_blocked())
        return run.arrived.is_set()

    def unblock(self):
        """Follows the guide. Of two records, the middleware's names the journal."""
        app = self.site.survivor
        records = sorted(self.records(), key=lambda it: it.get("credential") != "caller:alice")
        assert records[0]["blocked_step"] == "receipt"
        journal = {"journal": records[0]["journal"]}
        assert app.admin("close", **journal)
        if self.receipts:
            # This is refused if a handler that woke up has recorded the result itself.
            app.admin("resolve", **journal, step="receipt", result=None)
        else:
            assert app.admin("discard", **journal, step="receipt")
        assert app.admin("reopen", **journal)
        for record in records:
            verdict = {"verdict": "released", "force": True, "reason": "resolved the step"}
            verdict |= {"record": record["record"], "fence": record["fence"]}
            response = fetch("POST", f"{self.admin}/resolve", json=verdict, headers=ADMIN)
            assert response.is_success or not self.is_blocked(), response.text

    def assert_paid(self, response=None):
        self.assert_paid_once(self.site.database, response or self.retry())


def each(clients, function):
    """Runs a function for all clients at once."""
    for client, future in [(it, background(function, it)) for it in clients]:
        if error := future.exception():
            error.add_note(f"{client.entry}, {client.point}: {client.records()}")
            raise error


class Stall(Run):
    """Holds one transaction at a time, or a slow set-up's resends would use up the pool."""

    def reach(self, point: str) -> int | None:
        if point != self.hold or point not in ("sending:save", "sent:save"):
            return super().reach(point)
        self.latest = attempt = object()
        self.arrived.set()
        deadline = time.monotonic() + TIMEOUT
        while not self.released.wait(0.5) and time.monotonic() < deadline:
            if self.latest is not attempt:
                return 500
        return self.fails.get(point)


def stall(site, entry, point, **plan):
    """Returns a client whose handler waits at a point."""
    it = Client(site, entry)
    it.point, it.plan = point, plan
    it.default = it.stalled = Stall(point, **plan)
    it.original = background(it.retry, until=lambda: it.stalled.arrived.is_set() or it.is_stuck())
    return it.reaches(it.stalled) and it


def stall_everywhere(site, victim):
    site.balancer.switch(victim.port)
    each([Client(site, entry) for entry in ENTRIES], Client.assert_paid)  # Warms it up.
    entries = islice(cycle(ENTRIES), site.turn, None)
    cases = product(POINTS, ENTRIES) if EXHAUSTIVE else zip(POINTS, entries, strict=False)
    stalls = [partial(stall, site, entry, point) for point, entry in cases]
    refund = {"steps": REFUNDING, "fails": REFUSED}
    points = REFUND_POINTS if EXHAUSTIVE else REFUND_POINTS[site.turn % 3 :: 3]
    stalls += [partial(stall, site, "gateway", point, **refund) for point in points]
    with ThreadPoolExecutor(8) as executor:
        return list(executor.map(wait_for, stalls))


@pytest.mark.parametrize("fault", ["kill", "freeze", "race"])
@pytest.mark.sampled
def test_a_fault_at_any_point_pays_once(site, fault):
    with closing(site.spawn(idle=5)) as victim:
        clients = stall_everywhere(site, victim)
        victim.process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        for it in clients:
            it.default = Run("before:charge" if fault == "race" else "", **it.plan)
        site.balancer.target = site.survivor.port
        retries = background(each, clients, lambda it: it.retry(until=it.is_stuck))
        if fault == "race":
            assert all(it.reaches(it.default) or it.point in IN_RECEIPT for it in clients)
        else:
            retries.result()
            assert all(it.is_blocked() for it in clients if it.point in IN_RECEIPT)
        victim.process.send_signal(signal.SIGCONT)
        for it in clients:
            if fault == "kill":
                it.stalled.fails[it.point] = 500  # The call in flight is lost with its process.
            it.stalled.released.set()
            it.default.released.set()
        retries.result()
        each(clients, lambda it: it.original.result())
        site.control.wait_until_quiet()

    def check(it):
        if not it.retry(until=it.is_stuck).is_success:
            # Attempts that overlap can also interrupt each other's keyless call.
            assert it.point in IN_RECEIPT or it.receipts
            it.unblock()
            it.retry()
        (it.assert_refunded_once if it.plan else it.assert_paid_once)(site.database, it.response)
        if (original := it.original.result()).is_success:
            assert original.json() == it.response.json()

    each(clients, check)


def test_the_gateway_finishes_the_original_call_after_an_exception(site):
    for entry in (name for name, (_, credentials) in ENTRIES.items() if credentials):
        it = Client(site, entry, Run(fails={"sent:charge": 500}), Run(throw=True))
        it.assert_paid(it.retry(until=lambda it=it: it.keys))


def test_a_later_rejection_from_another_layer_is_not_the_outcome(site):
    script = Run(fails={"sent:charge": 500}), Run(reject=403)
    each([Client(site, entry, *script) for entry in HTTP_ENTRIES], Client.assert_paid)


@pytest.mark.parametrize("point", ["plan", "sending:receipt", "end"])
@pytest.mark.sampled
def test_nothing_sent_does_not_free_a_key_that_has_charged(site, point):
    script = Run(fails={"sent:charge": 500}), Run(fails={point: 503})
    each([Client(site, entry, *script) for entry in ENTRIES], Client.assert_paid)


def test_a_success_that_hides_an_error_is_not_the_outcome(site):
    careless = Run(fails={"sent:charge": 500}, catch=True)
    each([Client(site, entry, careless) for entry in ENTRIES], Client.assert_paid)


def test_a_decline_is_stored(site):
    for entry in HTTP_ENTRIES:
        it = Client(site, entry, Run(throw=True, steps=[CHARGE]), Run(steps=[CHARGE], status=402))
        assert [it.retry().status_code for _ in range(2)] == [402, 402], entry
        assert it.effects(site.database) == (1, 0, 0)


def test_a_client_cannot_choose_its_journal(site):
    other = Client(site, "gateway")
    header = {"idempotency-journal": other.header()}
    fetch("POST", f"{site.survivor.url}/plain/pay", json={"id": other.id}, headers=header)
    assert other.keys
    for entry in HTTP_ENTRIES:
        it = Client(site, entry)
        crash = '; verify; interrupt=inside; at="receipt"'
        it.headers = {"idempotency-journal": other.header(extra=crash)}
        it.assert_paid()


def test_a_python_worker_stores_a_final_error_only_with_a_finished_journal(cluster, databases, key):
    journal = Journal(partial(connect, databases.create("sqlite")))
    journal.create_tables()

    def decline(_):
        raise oncegate.FinalError("declined")

    def after_a_failure(grant):
        with suppress(ValueError):
            journal.begin(grant).call("charge", int)
        decline(grant)

    def inside_a_step(grant):
        journal.begin(grant).call("charge", decline)

    with oncegate.Client(cluster.api, "dev") as client:
        for work in (after_a_failure, decline):
            with pytest.raises(oncegate.OncegateError):
                client.run("resumed", key, 1, work, journal=journal)
        for is_replay in (False, True):
            with pytest.raises(oncegate.FinalError) as raised:
                client.run("resumed", key, 1, inside_a_step, journal=journal)
            assert raised.value.replayed == is_replay
