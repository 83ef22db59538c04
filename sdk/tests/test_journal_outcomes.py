"""Final errors, rejections, application keys and concurrent steps, for every client."""

import json
import signal
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

import httpx
import pytest
from databases import query
from harness import EXHAUSTIVE, TIMEOUT, wait_for
from journal_harness import (
    CHARGE,
    DAY,
    DECLINED,
    FULL_VARIANTS,
    RECEIPT,
    REFUND_POINTS,
    REFUNDING,
    REFUSED,
    SAVE,
    STEPS,
    Application,
    Control,
    Request,
    background,
    blocked,
    marker,
    needs_server,
)

New = Callable[[], Request]
FINAL = {"final": True, "undo": []}
DECLINABLE, DECLINE = [(*CHARGE, FINAL), SAVE], {"sending:charge": 402}
EFFECTS, RELEASED = "complete; effects", "; restored; released"
COLUMNS = {"provider_key": "varchar(255)", "error": "text"}


def keyed(key: str) -> list[tuple[str, str, dict[str, str]]]:
    return [(*CHARGE, {"key": key})]


def drop_columns(app: Application) -> None:
    """Leaves the oldest form of the tables."""
    for name in COLUMNS:
        query(app.database, f"ALTER TABLE oncegate_steps DROP COLUMN {name}")


@pytest.mark.compact
def test_every_attempt_raises_a_final_error(new: New) -> None:
    for kind, name in STEPS:
        it, steps = new(), [(kind, name, FINAL)]
        fails = {f"sending:{name}": 402}
        assert it.send(steps=steps, fails=fails, status=500) == "incomplete"
        for _ in range(2):
            assert it.send(steps=steps, status=402) == "complete"
            assert (it.response.json(), it.calls) == ({name: DECLINED}, [name])
        [(stored, result, error)] = it.sql("SELECT kind, result, error FROM oncegate_steps")
        assert (stored, result, it.count()) == ("failed", None, (0, 0, 0))
        assert "declined" in json.loads(error)["type"].lower()
        assert json.loads(error).get("data") is None
        assert Control.CODE not in error


@pytest.mark.compact
def test_a_row_with_a_copied_error_opens_as_a_final_error(it: Request) -> None:
    assert it.send(steps=DECLINABLE, fails=DECLINE, status=500) == "incomplete"
    [(error,)] = it.sql("SELECT error FROM oncegate_steps")
    copied = json.loads(error) | {"message": "no funds", "class": "gone", "fields": {"code": 51}}
    it.sql(f"UPDATE oncegate_steps SET error = '{json.dumps(copied)}'")
    assert it.send(steps=DECLINABLE, status=402) == "complete"
    assert (it.response.json(), it.calls) == ({"charge": DECLINED}, ["charge"])


def test_other_errors_leave_the_step_open(it: Request) -> None:
    for status in (500, 503):
        fails = {"sent:charge": status}
        assert it.send(steps=DECLINABLE, fails=fails, catch=True, status=402) == "incomplete"
    assert it.send(steps=[(*CHARGE, {"undo": []})], fails=DECLINE, status=402) == "incomplete"
    it.finish()


@pytest.mark.compact
def test_a_refused_transaction_is_refunded(new: New) -> None:
    for header, expected in ((False, None), (None, EFFECTS)):
        it = new()
        assert it.send(header, steps=REFUNDING, fails=REFUSED, status=409) == expected
        it.assert_refunded_once(it.app.database, it.response)
    assert it.send(steps=REFUNDING, status=409) == EFFECTS
    it.assert_refunded_once(it.app.database, it.response)


@pytest.mark.compact
def test_only_the_holder_records_an_error(it: Request) -> None:
    first = it.hold("sending:charge", steps=DECLINABLE, fails=DECLINE, status=402)
    second = it.hold("before:charge")
    assert marker(first()) == "incomplete"
    it.assert_paid_once(it.app.database, second())


def test_an_earlier_result_wins_over_an_error(it: Request) -> None:
    first = it.hold("sent:charge", steps=DECLINABLE)
    second = it.hold("sending:charge", steps=DECLINABLE, fails=DECLINE)
    first()
    assert (second().json()["charge"]["id"], it.count()) == (it.keys[0], (1, 0, 1))


def test_a_later_result_wins_over_an_error(it: Request) -> None:
    first = it.hold("sent:charge", steps=DECLINABLE)
    assert it.send(steps=DECLINABLE, fails=DECLINE, status=500) == "incomplete"
    first()
    it.finish()


@pytest.mark.compact
def test_a_started_call_keeps_its_key(new: New) -> None:
    own = 'order 7/"%s" \\ $1 ?'.ljust(255, "x")
    for before, after in ((keyed(own), keyed("b")), (keyed(own), [CHARGE]), ([CHARGE], keyed(own))):
        it = new()
        assert it.send(steps=before, fails={"sent:charge": 500}) == "incomplete"
        assert (it.send(steps=after), it.keys[1:]) == ("complete", it.keys[:1])
        [(kind,)] = it.sql("SELECT kind FROM oncegate_steps")
        assert (it.keys[0] == own) == (kind == "keyed_call") == (before != [CHARGE])


def test_an_application_key_is_checked_and_expires(it: Request) -> None:
    for key in ("é", "a\n", "a" * 256):
        assert it.send(steps=keyed(key), catch=True) == "incomplete"
    assert it.send(False, steps=keyed("own")) is None
    assert it.send(steps=keyed("own"), fails={"sent:charge": 500}) == "incomplete"
    it.sql(f"UPDATE oncegate_steps SET started_at = started_at - {DAY * 920}")
    assert (it.send(steps=keyed("own")), it.keys) == (blocked("charge"), ["own"] * 2)


@pytest.mark.compact
@pytest.mark.sampled
def test_a_rejection_with_nothing_started_is_final(it: Request) -> None:
    reject = partial(it.send, steps=[SAVE, CHARGE], fails=REFUSED, catch=True)
    assert [reject(status=status) for status in (201, 303, 429, 500)] == ["incomplete"] * 4
    assert [reject(status=402), reject(status=402)] == ["complete"] * 2
    # The account has been topped up, but the client may have seen the rejection.
    assert (it.send(steps=[SAVE, CHARGE]), it.count()) == (blocked("save"), (0, 0, 0))


def test_a_rejection_after_another_step_is_not_final(it: Request) -> None:
    for _ in range(2):
        assert it.send(steps=[CHARGE, SAVE], fails=REFUSED, catch=True, status=402) == "incomplete"
    assert it.send(steps=[], status=402) == blocked("charge")


def test_a_rejection_reports_effects_unless_it_is_a_decline(new: New) -> None:
    declined = (*CHARGE, FINAL)
    for steps, fails, status, expected in (
        ([], {}, 404, "complete"),
        ([CHARGE], {}, 404, EFFECTS),
        ([SAVE], {}, 303, EFFECTS),
        ([SAVE, CHARGE], {}, 402, "complete"),
        ([CHARGE, RECEIPT], {}, 402, EFFECTS),
        ([declined], DECLINE, 400, "complete"),
        ([SAVE, declined], DECLINE, 402, "complete"),
        ([RECEIPT, declined], DECLINE, 402, EFFECTS),
    ):
        send = partial(new().send, steps=steps, fails=fails, status=status)
        assert [send(), send()] == [expected] * 2, (steps, status)


@pytest.mark.compact
@pytest.mark.sampled
def test_a_released_request_keeps_its_steps(it: Request) -> None:
    assert it.send(steps=[CHARGE], status=404) == EFFECTS
    assert it.send(header := it.header(1, extra=RELEASED), steps=[CHARGE], status=404) == EFFECTS
    assert it.send(header) == blocked("receipt")
    it.finish(it.header(2, extra=RELEASED))
    assert len(it.keys) == 1


def test_an_unrecordable_result_blocks_at_once(new: New) -> None:
    for kind, name in STEPS:
        it = new()
        assert it.send(steps=[(kind, name)], results={name: "unrecordable"}) == blocked(name)
        assert it.rows(it.app.database) == []


@pytest.mark.compact
def test_steps_run_together(it: Request) -> None:
    stalled = it.hold("sent:charge", together=True)
    wait_for(lambda: it.count() == (1, 1, 1))
    assert marker(stalled()) == "complete"
    it.finish()


def test_a_new_step_waits_for_the_recorded_ones(it: Request) -> None:
    assert it.send(steps=[CHARGE], fails={"sent:charge": 500}) == "incomplete"
    assert it.send(steps=STEPS[::-1], together=True) == "complete"
    it.assert_paid_once(it.app.database, it.response)


def test_a_running_step_is_recorded_after_another_has_failed(it: Request) -> None:
    it.observe = lambda point: point == "before:charge" and wait_for(lambda: it.receipts)
    plan = {"steps": [RECEIPT, CHARGE], "fails": {"sent:charge": 500}, "together": True}
    stalled = it.hold("sent:receipt", **plan)
    wait_for(lambda: it.keys)
    assert marker(stalled()) == "incomplete"
    it.finish()


@pytest.mark.compact
def test_an_outcome_survives_a_dropped_connection(app: Application, new: New) -> None:
    needs_server(app)
    for status, result in ((200, None), (402, DECLINED)):
        plan = {"steps": [(*RECEIPT, FINAL)], "fails": {"sent:receipt": status}}
        stalled = (it := new()).hold("sent:receipt", **plan)
        app.relay.cut_at = app.relay.round_trips + 1
        response = stalled()
        assert (marker(response), it.receipts) == ("complete", 1)
        assert response.json() == {"receipt": result}


def test_a_keyless_call_whose_start_was_not_confirmed_is_withdrawn(it: Request) -> None:
    needs_server(it.app)
    for number in (1, 2):  # A driver may first prepare the statement.
        stalled = it.hold("before:receipt")
        it.app.relay.cut_at = it.app.relay.round_trips + number
        stalled()
        it.app.relay.cut_at = 0
    it.finish()


def test_old_tables_serve_the_steps_that_need_no_new_column(app: Application, new: New) -> None:
    drop_columns(app)
    try:
        it = new()
        for steps in (keyed("own"), DECLINABLE, [(*SAVE, FINAL)]):
            assert (it.send(steps=steps, catch=True, status=402), it.calls) == ("incomplete", [])
        assert it.send(fails={"sent:charge": 500}) == "incomplete"
        it.finish()
    finally:
        for name, kind in COLUMNS.items():
            query(app.database, f"ALTER TABLE oncegate_steps ADD COLUMN {name} {kind}")


def interrupt(new: New, victim: Application, fault: str) -> None:
    """The survivor's transaction succeeds, so a forgotten error gives both a refund and a row."""
    cases = [(point, REFUSED) for point in REFUND_POINTS] + [("sent:save", {}), ("end", {})]
    # Open transactions come last, so that the fault reaches them before the database ends them.
    cases.sort(key=lambda case: case[0] == "sent:save")
    requests, stalls = [new() for _ in cases], []
    for it, (point, fails) in zip(requests, cases, strict=True):
        it.url = victim.url
        stalls.append(it.hold(point, steps=REFUNDING, fails=fails))
        it.url = it.app.url
    victim.process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
    retries = [background(it.send, steps=REFUNDING) for it in requests]
    if fault != "race":
        assert {it.result(TIMEOUT) for it in retries} == {"complete"}, fault
    victim.process.send_signal(signal.SIGCONT)
    for future in [*map(background, stalls), *retries]:
        with suppress(*[httpx.TransportError] * (fault == "kill")):
            future.result()
    for it, (point, fails) in zip(requests, cases, strict=True):
        assert it.send(steps=REFUNDING) == "complete", (fault, point)
        is_refunded = it.response.json()["save"] == DECLINED
        assert it.balance(it.app.database) == (1, is_refunded, not is_refunded), (fault, point)
        if fault != "race":
            assert is_refunded == (bool(fails) and point.endswith(("refund", "end"))), point


@pytest.mark.compact
def test_faults_after_a_migration_save_or_refund_once(
    app: Application, new: New, control: Control
) -> None:
    needs_server(app)
    earlier = new()
    assert earlier.send(fails={"sent:charge": 500}) == "incomplete"
    drop_columns(app)
    with closing(Application(app.variant, app.database, control)) as victim:
        earlier.finish()
        has_all = EXHAUSTIVE or app.variant in FULL_VARIANTS
        for fault in ("race", "freeze", "kill") if has_all else ("kill",):
            interrupt(new, victim, fault)
