"""What the Python journal keeps of errors and results, and how an attempt ends after an error."""

import asyncio
import json
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import httpx
import psycopg
import pytest
import requests
from databases import query
from harness import Server
from journal_harness import HEADER, blocked
from oncegate import FinalError, NothingSent
from oncegate.journal import AsyncJournal, Journal
from oncegate.journal._core import FINAL_ERROR
from starlette.exceptions import HTTPException


@dataclass(slots=True)
class Refused(Exception):
    code: str
    details: object = None


def raising(error: Exception) -> Callable[..., None]:
    def work(*_: object) -> None:
        raise error

    return work


def copies(journal: Journal, work: Callable[..., object], kind: str = "call") -> list[Any]:
    """The error without a journal, on the first attempt and on a replay."""
    errors = []
    for header, function in ((None, work), (HEADER, work), (HEADER, pytest.fail)):
        with pytest.raises(Exception) as raised:
            getattr(journal.begin(header), kind)("step", function, final_on=lambda _: True)
        errors.append(raised.value)
    return errors


@pytest.mark.parametrize(
    "error",
    [
        Refused("funds", {"left": 3}),
        FinalError("no \0 💳", [1], type="Declined"),
        HTTPException(402, {"why": "funds"}, {"x-reason": "funds"}),
        KeyError("order"),
        FileNotFoundError(2, "gone"),
    ],
)
def test_an_error_keeps_its_class_and_fields(journal: Journal, error: Exception) -> None:
    for it in copies(journal, raising(error)):
        assert (type(it), repr(it), vars(it)) == (type(error), repr(error), vars(error))


def test_a_large_error_keeps_its_small_fields(journal: Journal) -> None:
    assert copies(journal, raising(Refused("funds", "💳" * 70_000))) == [Refused("funds")] * 3
    assert len(journal.inspect(HEADER).steps["step"].error) < 1 << 16


def test_a_stored_name_imports_nothing(journal: Journal, url: str) -> None:
    copies(journal, raising(KeyError()))
    for name, kind in (("Unheard", FinalError), ("Refused", Refused)):
        stored = {"type": name, "message": "", "lineage": ["wave.Error", "builtins.SystemExit"]}
        query(url, f"UPDATE oncegate_steps SET error = '{json.dumps(stored)}'")
        with pytest.raises(kind):
            journal.begin(HEADER).call("step", pytest.fail, final_on=Refused)
    assert "wave" not in sys.modules


@pytest.mark.parametrize("library", [httpx, requests])
def test_an_http_error_keeps_its_response_only(
    journal: Journal, library: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with closing(Server()) as server:
        server.respond = lambda *_: (402, [], '{"code": "é"}')
        response = library.post(f"{server.url}?k=hidden", headers={"x": "hidden"}, json="hidden")
    for it in copies(journal, lambda _: response.raise_for_status()):
        assert (it.response.status_code, it.response.json()) == (402, {"code": "é"})
    assert "hidden" not in journal.inspect(HEADER).steps["step"].error
    assert journal.begin(None).call("step", lambda _: response).json() == {"code": "é"}


def test_a_deferred_constraint_can_be_final(journal: Journal, url: str) -> None:
    query(url, "ALTER TABLE payments ADD CONSTRAINT one UNIQUE (id) INITIALLY DEFERRED")

    def work(db: Any) -> None:
        db.execute("INSERT INTO payments VALUES (1), (1)")

    with pytest.raises(psycopg.IntegrityError):
        (attempt := journal.begin(HEADER)).transaction("step", work)
    assert attempt.finish(409) == "incomplete"
    for it in copies(journal, work, "transaction"):
        assert (type(it), it.diag.constraint_name) == (psycopg.errors.UniqueViolation, "one")


def test_a_result_that_looks_tagged_is_unchanged(journal: Journal) -> None:
    result = {"$oncegate": ["adyen"], "$$oncegate": {"$oncegate": None}}
    assert journal.begin(HEADER).call("step", lambda _: result) == result


def test_nothing_sent_and_a_broken_predicate_are_not_final(journal: Journal) -> None:
    for error, rule in ((NothingSent(), Exception), (KeyError(), lambda it: it.code)):
        with pytest.raises(type(error)):
            (attempt := journal.begin(HEADER)).call("step", raising(error), final_on=rule)
        assert attempt.finish(402) == "incomplete"


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_old_tables_still_take_a_rejection(journal: Journal, url: str) -> None:
    query(url, "ALTER TABLE oncegate_steps DROP COLUMN error")
    with pytest.raises(FinalError):
        (attempt := journal.begin(HEADER)).transaction("step", raising(FinalError()))
    assert attempt.finish(FINAL_ERROR) == "complete"
    journal.create_tables()
    assert query(url, "SELECT error FROM oncegate_steps") == []


def test_without_a_journal_a_stuck_handler_is_logged(
    journal: Journal, caplog: pytest.LogCaptureFixture
) -> None:
    for kind, rule, status in (
        ("call", KeyError, 402),
        ("call", (), 500),
        ("transaction", (), 402),
        ("call", (), 402),
    ):
        assert not caplog.text
        with suppress(KeyError):
            attempt = journal.begin(None)
            getattr(attempt, kind)("charge", raising(KeyError("card")), final_on=rule)
        assert attempt.finish(status) is None
    assert "step 'charge' raised KeyError" in caplog.text and "card" not in caplog.text


def test_the_response_waits_for_a_step_that_is_still_running(url: str) -> None:
    async def main() -> None:
        journal = AsyncJournal(partial(psycopg.AsyncConnection.connect, url))
        attempt, gate = await journal.begin(HEADER), asyncio.Event()
        with pytest.raises(FinalError):
            await asyncio.gather(
                attempt.call_once("a", gate.wait), attempt.call("b", raising(FinalError()))
            )
        gate.set()
        assert await attempt.finish(402) == "complete; effects"

    asyncio.run(main())


def test_a_cancelled_handler_still_records_a_known_result(url: str) -> None:
    async def send() -> str:
        asyncio.current_task().cancel()
        return "sent"

    async def main() -> None:
        attempt = await AsyncJournal(partial(psycopg.AsyncConnection.connect, url)).begin(HEADER)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(attempt.call_once("receipt", send))
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(main())
    assert query(url, "SELECT result FROM oncegate_steps") == [('"sent"',)]


@pytest.mark.parametrize("was_sent", [False, True])
def test_an_operator_resolves_a_blocked_step(journal: Journal, was_sent: bool) -> None:
    with pytest.raises(TypeError, match="'receipt'"):
        (attempt := journal.begin(HEADER)).call_once("receipt", object)
    assert attempt.finish(500) == blocked("receipt")
    record = {"journal": HEADER}
    entry = journal.close(record["journal"])
    if was_sent:
        journal.resolve(entry.key, "receipt", {"id": "msg_81"})
    else:
        journal.discard(entry.key, "receipt")  # The next attempt makes the call.
    journal.reopen(entry.key)
    assert journal.begin(HEADER).call_once("receipt", dict) == (
        {"id": "msg_81"} if was_sent else {}
    )


def test_without_a_journal_steps_can_outlast_the_response(
    journal: Journal, caplog: pytest.LogCaptureFixture
) -> None:
    attempt = journal.begin(None)
    attempt.call_once("receipt", lambda: attempt.finish(202))
    assert "step 'receipt' is still running" in caplog.text
    assert attempt.call_once("ship", lambda: 1) == 1
