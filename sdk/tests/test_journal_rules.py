"""The rules of sdk/docs/contract.md, for every client. The tests play the gateway."""

import itertools
import statistics
from collections.abc import Callable
from contextlib import closing

import pytest
from databases import connect, query
from harness import wait_for
from journal_harness import (
    CHARGE,
    DAY,
    IN_RECEIPT,
    POINTS,
    RECEIPT,
    SAVE,
    Application,
    Request,
    background,
    blocked,
    marker,
    needs_server,
)

RESTORED = "; restored"
WATCH_COMMITS = """
CREATE TABLE commits (id bigint, is_synced boolean);
CREATE FUNCTION watch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO commits VALUES (txid_current(), current_setting('synchronous_commit') = 'on');
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER watch AFTER INSERT OR UPDATE ON oncegate_journals
INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION watch();
CREATE CONSTRAINT TRIGGER watch AFTER INSERT OR UPDATE ON oncegate_steps
INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION watch()
"""


@pytest.mark.compact
def test_a_lost_response_is_rebuilt_without_any_call(it):
    it.finish()
    first = it.response.json()
    it.finish()
    assert (it.response.json(), len(it.keys)) == (first, 1)


def test_the_provider_key_matches_the_contract(it):
    it.finish('"9f2c";provider=60;x="a;b";retention=9999999999;digest="a";since=1798329600123')
    assert it.keys == ["e67f2a7f-81ac-449d-81e7-aa6a741a7082"]


@pytest.mark.compact
def test_without_the_header_steps_run_and_nothing_is_recorded(it):
    before = query(it.app.database, "SELECT count(*) FROM oncegate_steps")
    assert [it.send(False), it.send(False, fails={"sent:save": 500})] == [None, None]
    assert it.count() == (2, 2, 1)
    assert query(it.app.database, "SELECT count(*) FROM oncegate_steps") == before


def test_bad_headers_and_names_run_nothing(it):
    for header in ("x", f'"{it.id}"', it.header(digest="a" * 129), f"{it.header()}, {it.header()}"):
        assert it.send(header) == "incomplete", header
    for name in ("", "a b", 'a"', "é", "a\n", "a" * 129):
        assert it.send(steps=[("call", name)], catch=True) == "incomplete", name
    assert it.keys == []


@pytest.mark.compact
@pytest.mark.sampled
def test_a_name_is_used_once_and_is_case_sensitive(it):
    assert (it.send(steps=[CHARGE, CHARGE], catch=True), len(it.keys)) == ("incomplete", 1)
    assert (it.send(steps=[CHARGE, ("call", "Charge")]), it.count()) == ("complete", (2, 0, 0))


@pytest.mark.compact
@pytest.mark.sampled
def test_a_later_since_continues_an_open_journal_and_replaces_a_finished_one(it):
    assert it.send(fails={"sent:charge": 500}) == "incomplete"
    it.finish(it.header(later=1))
    assert len(it.keys) == 2
    assert it.send() == "blocked"
    assert (it.send(it.header(later=2, digest="new")), it.count()) == ("complete", (2, 2, 2))
    assert it.sql("SELECT count(*) FROM oncegate_steps") == [(3,)]


def test_an_earlier_since_cannot_take_over(it):
    assert it.send(it.header(later=1), steps=[], status=500) == "incomplete"
    assert (it.send(), it.keys) == ("blocked", [])


def test_a_restored_cluster_continues_a_finished_journal(it):
    it.finish()
    it.finish(it.header(later=1, extra=RESTORED))
    it.finish(it.header(later=1))


def test_another_request_never_continues_a_journal(it):
    assert it.send(status=500) == "incomplete"
    assert [it.send(it.header(later, "other")) for later in (0, 1)] == ["blocked"] * 2
    it.finish()
    assert it.send(it.header(1, "other", RESTORED)) == "blocked"
    assert it.keys[0] not in it.response.text


@pytest.mark.compact
def test_pruning_keeps_open_and_recent_journals(new):
    old, unfinished, recent = new(), new(), new()
    old.finish()
    recent.finish()
    unfinished.send(status=500)
    age = 8 * DAY * 1000
    for it in (old, unfinished):
        it.sql(
            f"UPDATE oncegate_journals SET since = since - {age}, expires_at = expires_at - {age}"
        )
        it.since -= age
    assert old.app.admin("prune")
    assert old.sql("SELECT name FROM oncegate_steps") == []
    assert (old.send(), old.count()) == ("blocked", (1, 1, 1))
    unfinished.finish()
    recent.finish()


def test_the_attempt_that_began_last_holds_the_journal(new):
    for point in (it for it in POINTS if it not in ("plan", "sending:save", "sent:save")):
        it = new()
        first, second = it.hold(point), it.hold("before:charge")
        assert marker(first()) == "incomplete", point
        assert it.count()[2] == (point == "end"), point
        # The first attempt has recorded the call that it was making.
        it.assert_paid_once(it.app.database, response := second())
        assert (marker(response), len(it.keys)) == ("complete", 1), point


@pytest.mark.compact
def test_a_step_waits_for_a_takeover_that_is_committing(it):
    needs_server(it.app)
    stalled, waiting = it.hold("before:charge"), "SELECT 1 FROM pg_locks WHERE NOT granted"
    if it.app.database.startswith("mysql"):
        waiting = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT%'"
    with closing(connect(it.app.database)) as db, db.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("UPDATE oncegate_journals SET holder = 'x' WHERE journal_key = %s", [it.id])
        response = background(stalled)
        wait_for(lambda: response.done() or query(it.app.database, waiting))
        db.commit()
    assert (marker(response.result()), it.keys) == ("incomplete", [])


@pytest.mark.compact
def test_the_first_recorded_result_counts(it):
    first, second = it.hold("sent:charge"), it.hold("sent:charge")
    first()
    assert (second().json()["charge"]["call"], len(it.keys)) == (1, 2)


@pytest.mark.compact
@pytest.mark.parametrize("point", IN_RECEIPT)
@pytest.mark.sampled
def test_a_keyless_call_blocks_until_an_operator_resolves_it(it, point):
    assert it.send(fails={point: 500}) == "incomplete"
    assert [it.send(), it.send(catch=True)] == [blocked("receipt")] * 2
    assert it.send(steps=[CHARGE, ("call", "receipt")]) == blocked("receipt")
    verdict = {"action": "resolve", "result": None} if it.receipts else {"action": "discard"}
    assert not it.admin(**verdict, step="receipt")
    assert it.admin("close")
    assert not it.admin(**verdict, step="charge")
    assert it.admin(**verdict, step="receipt")
    assert it.admin("reopen")
    it.finish()


def test_only_a_keyless_call_that_sent_nothing_is_withdrawn(it):
    assert it.send(fails={"sent:charge": 500}) == "incomplete"
    assert it.send(fails={"sending:charge": 503}) == "incomplete"
    assert it.send(steps=[], status=400) == blocked("charge")
    assert it.send(fails={"sending:receipt": 503}) == "incomplete"
    it.finish()


@pytest.mark.compact
def test_a_call_that_the_provider_may_have_forgotten_blocks(it):
    for _ in range(2):  # Repeating the call does not make it younger.
        assert it.send(fails={"sent:charge": 500}) == "incomplete"
        it.sql(f"UPDATE oncegate_steps SET started_at = started_at - {DAY * 460}")
    assert (it.send(), len(it.keys)) == (blocked("charge"), 2)


@pytest.mark.compact
def test_a_failed_transaction_leaves_neither_its_effects_nor_its_step(it):
    assert (it.send(fails={"sent:save": 500}, catch=True), it.count()) == ("incomplete", (1, 1, 0))
    it.finish()


def test_a_recorded_step_cannot_be_skipped_or_renamed(it):
    it.send(fails={"before:receipt": 500})
    for steps in ([("call", "renamed")], [RECEIPT], [SAVE], []):
        assert it.send(steps=steps, status=409) == blocked("charge")
    assert it.count() == (1, 0, 0)
    it.finish()


def test_a_caught_error_is_no_result(it):
    assert it.send(fails={"sent:charge": 500}, catch=True, status=402) == "incomplete"
    assert it.count() == (1, 0, 0)
    it.finish()


def test_a_finished_journal_starts_no_step(it):
    assert it.send(steps=[CHARGE], status=402) == "complete"
    assert (it.send(), it.count()) == (blocked("receipt"), (1, 0, 0))


@pytest.mark.compact
@pytest.mark.sampled
def test_failures_and_transient_statuses_do_not_finish(it):
    assert (it.send(steps=[], throw=True), it.response.status_code) == ("incomplete", 500)
    for status in (307, 308, 401, 407, 408, 421, 425, 429, 500, 503):
        assert it.send(steps=[], status=status) == "incomplete", status
    assert (it.send(reject=403), it.response.status_code) == (None, 403)
    it.finish()


@pytest.mark.parametrize("point", ["plan", "before:save", "end"])
def test_closing_stops_a_stalled_handler(it, point):
    stalled, before = it.hold(point), it.count()
    assert it.admin("close", journal=it.header())
    assert marker(stalled()) == ("blocked" if point == "plan" else "incomplete")
    assert (it.send(), it.count()) == ("blocked", before)


@pytest.mark.compact
@pytest.mark.sampled
def test_simultaneous_attempts_pay_once(new):
    for _ in range(3):
        it = new()
        responses = [each.result() for each in [background(it.post) for _ in range(4)]]
        it.finish()
        assert all(
            each.json() == it.response.json() for each in responses if marker(each) == "complete"
        )


@pytest.mark.compact
def test_every_commit_after_the_first_is_synced(it: Request) -> None:
    if not (url := it.app.database).startswith("postgresql"):
        pytest.skip("only PostgreSQL chooses this for each commit")
    query(url, WATCH_COMMITS)
    try:
        assert it.send(steps=[CHARGE, SAVE]) == "complete"
        first, *others = (row[1] for row in query(url, "SELECT DISTINCT * FROM commits ORDER BY 1"))
    finally:
        query(url, "DROP FUNCTION watch CASCADE")
    assert (first, others) == (False, [True] * 4)


def test_a_call_and_a_transaction_take_at_most_nine_round_trips(
    app: Application, new: Callable[[], Request]
) -> None:
    if not app.database.startswith("postgresql"):
        pytest.skip("only PostgreSQL sets the limit in another statement")
    counts = []
    for _ in range(8):  # Drivers prepare a statement once for each connection.
        before = app.relay.round_trips
        assert new().send(steps=[CHARGE, SAVE]) == "complete"
        counts.append(app.relay.round_trips - before - 1)  # One is the application's insert.
    assert min(counts) <= 9


def test_an_attempt_whose_journal_was_lost_before_its_first_sync_does_nothing(it: Request) -> None:
    first = it.hold("before:charge")
    it.sql("DELETE FROM oncegate_journals")
    assert (marker(first()), it.count()) == ("incomplete", (0, 0, 0))
    it.finish()


def test_a_call_step_takes_at_most_three_round_trips(it):
    needs_server(it.app)
    counts = []
    it.observe = lambda point: counts.append(it.app.relay.round_trips)
    assert it.send(steps=[("call", f"charge-{n}") for n in range(25)]) == "complete"
    # Drivers prepare a statement once for each connection.
    assert 2 <= statistics.median(b - a for a, b in itertools.pairwise(counts)) <= 3


@pytest.mark.compact
def test_the_database_ends_a_stalled_transaction(it):
    needs_server(it.app)
    stalled = it.hold("sent:save")
    it.finish()
    assert (marker(stalled()), it.count()) == ("incomplete", (1, 1, 1))


@pytest.mark.compact
def test_losing_any_reply_from_the_database_repeats_nothing(app, new):
    needs_server(app)
    for number in itertools.count(1):
        it = new()
        cut_at = app.relay.cut_at = app.relay.round_trips + number
        first = it.send(steps=[CHARGE, SAVE])
        app.relay.cut_at, was_cut = 0, app.relay.round_trips >= cut_at
        assert first == "complete" or (first, it.send(steps=[CHARGE, SAVE])) == (
            "incomplete",
            "complete",
        )
        assert (len(set(it.keys)), it.rows(app.database)) == (1, [it.response.json()["save"]])
        if not was_cut:
            break
    assert number > 6
