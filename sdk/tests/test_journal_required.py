"""The pin of a required journal, for every client. The tests play the gateway."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest
from databases import Relay, Servers, query
from harness import wait_for
from journal_harness import (
    CHARGE,
    FULL_VARIANTS,
    PREFIX,
    SAVE,
    Application,
    Request,
    RequiredRequest,
    create_database,
    decide,
    marker,
    parts_of,
)


@pytest.fixture
def pinned(app, control):
    return RequiredRequest(app, control).repin()


def change_identity(request):
    query(request.app.database, f"UPDATE oncegate_database SET token = '{request.id}'")


@pytest.mark.compact
def test_only_the_pinned_database_runs_a_request(pinned):
    assert (pinned.calls, pinned.sql("SELECT 1 FROM oncegate_journals")) == ([], [])
    assert pinned.send(fails={"sent:charge": 500}) == pinned.marked("incomplete")
    holder = pinned.sql("SELECT holder FROM oncegate_journals")

    for extra in ("", "; finished=1", f"; since={pinned.since + 1}"):
        elsewhere = pinned.header(extra=extra).replace(pinned.pin, "other")
        assert pinned.send(elsewhere, catch=True).startswith(pinned.marked("wrong-database"))
    assert pinned.sql("SELECT holder FROM oncegate_journals") == holder
    pinned.finish()


@pytest.mark.parametrize("point", ["before:charge", "before:save", "end"])
def test_the_identity_is_checked_throughout_an_attempt(pinned, point):
    stalled = pinned.hold(point)
    effects = pinned.count()
    change_identity(pinned)
    assert (marker(stalled()), pinned.count()) == (pinned.marked("incomplete"), effects)
    assert pinned.send().startswith("wrong-database")


@pytest.mark.compact
def test_a_response_before_begin_is_marked(pinned):
    for status in (200, 401):
        assert (pinned.send(reject=status), pinned.response.status_code) == ("not-begun", status)
    assert pinned.send(fails={"plan": 500}) == "not-begun"


@pytest.mark.compact
def test_the_prefix_needs_a_listed_route_and_a_required_journal(pinned):
    for header in (False, Request.header(pinned), "malformed; required"):
        assert pinned.send(header) == 'refused; reason="header"'
    pinned.path = f"{PREFIX}/plain/unlisted"
    assert pinned.send() == 'refused; reason="route"'
    pinned.path = "/plain/pay"
    assert pinned.send() == 'refused; reason="prefix"'
    assert (pinned.response.status_code, len(pinned.script)) == (404, 1)


@pytest.mark.compact
def test_the_prefix_needs_an_entry(pinned):
    assert pinned.enter(None).send() == 'refused; reason="header"'
    assert (pinned.response.status_code, len(pinned.script)) == (404, 1)


def test_only_a_required_journal_needs_the_identity(app, pinned, new):
    query(app.database, "ALTER TABLE oncegate_database RENAME TO hidden")
    try:
        assert (pinned.send(catch=True), pinned.calls) == ("incomplete; unstarted", [])
        new().finish()
    finally:
        query(app.database, "ALTER TABLE hidden RENAME TO oncegate_database")
    pinned.finish()


def test_the_status_402_hides_no_effect(pinned):
    assert pinned.send(steps=[SAVE, CHARGE], status=402) == pinned.marked("complete; effects")


def test_a_returned_temporary_failure_is_no_result(app, pinned, new):
    if app.variant.startswith(("go", "java")):
        pytest.skip("the client records no HTTP responses")
    steps = [(*CHARGE, {"raw": True, "final": "all"})]
    for status in (408, 429, 500, 503):
        sent = pinned.send(steps=steps, fails={"sent:charge": status}, catch=True, status=402)
        assert sent == pinned.marked("incomplete"), status
    assert pinned.send(steps=steps) == pinned.marked("complete")
    assert (pinned.response.json(), len(set(pinned.keys))) == ({"charge": 200}, 1)

    report = new().report("; verify", steps=steps, fails={"sent:charge": 503})
    assert report["marker"] == "complete" and "temporary-result" in report["warnings"]


@pytest.mark.parametrize("variant", [v for v in FULL_VARIANTS if parts_of(v)[2] == "postgresql"])
@pytest.mark.sampled
def test_a_failover_to_a_lagging_standby_repeats_nothing(variant, control):
    with Servers() as servers, closing(Relay()) as relay:
        primary = create_database(servers, variant)
        app = Application(variant, relay.in_front_of(primary), control)
        servers.callback(app.close)
        request = RequiredRequest(app, control).repin()
        app.database = servers.standby(primary)
        assert request.send(status=500) == request.marked("incomplete")

        query(app.database, "SELECT pg_promote()")
        relay.switch(urlsplit(app.database).port)
        wait_for(lambda: request.send() != "incomplete; unstarted")
        assert (request.repin().count(), len(request.calls)) == ((1, 1, 0), 3)

        # The operator accepts the new database, and then decides about the receipt.
        report = request.report("; lost")
        assert (report["step"], report["reason"]) == ("receipt", "unrepeatable")
        decision = decide("happened", report["steps"][1], "null")
        decided = request.header(extra=f"; lost{decision}")
        # The application's pool may still hold a connection to the former primary.
        wait_for(lambda: request.send(decided) != request.marked("incomplete"))
        request.finish(decided)
