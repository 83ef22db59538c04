"""What the Python journal keeps of errors and results, and how an attempt ends after an error."""

import asyncio
import json
import sys
from collections.abc import Callable
from contextlib import closing, suppress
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
from oncegate._journal.core.finish import FINAL_ERROR
from oncegate.journal import AsyncJournal, Journal
from oncegate.testing import InMemoryClient
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError


def raising(error: Exception) -> Callable[..., None]:
    def work(*_: object) -> None:
        raise error

    return work


def attempts(journal: Journal, work: Callable[..., object], kind: str = "call") -> list[Any]:
    """The error without a journal, on the first attempt and on a replay."""
    errors = []
    for header, function in ((None, work), (HEADER, work), (HEADER, pytest.fail)):
        with pytest.raises(Exception) as raised:
            getattr(journal.begin(header), kind)("step", function, final_on=lambda _: True)
        errors.append(raised.value)
    return errors


class Unpaid(FinalError):
    def __init__(self, code: object) -> None:
        super().__init__("declined", {"code": code})

    def __str__(self) -> str:
        return f"unpaid: {self.args[0]}"


@pytest.mark.parametrize(
    "error", [FinalError("no \0 💳", [1], type="Declined"), Unpaid({"$oncegate": 1})]
)
def test_a_final_error_keeps_its_class_and_data(journal: Journal, error: FinalError) -> None:
    for it in attempts(journal, raising(error)):
        assert (type(it), str(it), vars(it)) == (type(error), str(error), vars(error))


def test_a_large_error_loses_only_its_data(journal: Journal) -> None:
    for it in attempts(journal, raising(Unpaid("💳" * 70_000))):
        assert (type(it), it.data) == (Unpaid, None)


def assert_is_plain(error: Any, name: str) -> None:
    assert (type(error), error.type, error.data) == (FinalError, name, None)
    assert (error.__cause__, error.__context__) == (None, None)
    assert str(error) == f"the work failed with {name}"


def test_nothing_of_a_matched_error_is_kept(journal: Journal, url: str) -> None:
    def work(_: object) -> None:
        with engine.begin() as db:
            db.execute(text("INSERT INTO logins VALUES (:it), (:it)"), {"it": "hidden"})

    query(url, "CREATE TABLE logins (password text UNIQUE)")
    engine = create_engine(url.replace(":", "+psycopg:", 1))
    errors = attempts(journal, work)
    client = InMemoryClient()
    for _ in range(2):
        with pytest.raises(FinalError) as raised:
            client.run("jobs", "k", 1, work, final_on=IntegrityError)
        errors.append(raised.value)
    engine.dispose()

    for error in errors:
        assert_is_plain(error, "IntegrityError")
    assert "hidden" not in journal.inspect(HEADER).steps["step"].error


def test_a_copied_error_opens_as_a_final_error(journal: Journal, url: str) -> None:
    attempts(journal, raising(KeyError()))
    stored = {"type": "Error", "message": "no", "data": {"card": 4}, "args": ["no"]}
    stored["lineage"] = ["wave.Error"]
    query(url, f"UPDATE oncegate_steps SET error = '{json.dumps(stored)}'")
    with pytest.raises(FinalError, match=r"^no$") as raised:
        journal.begin(HEADER).call("step", pytest.fail)
    assert (raised.value.type, raised.value.data) == ("Error", None)
    assert "wave" not in sys.modules


@pytest.mark.parametrize("library", [httpx, requests])
def test_an_http_response_is_kept_without_its_request(
    journal: Journal, library: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with closing(Server()) as server:
        server.respond = lambda *_: (402, [], '{"code": "é"}')
        response = library.post(f"{server.url}?k=hidden", headers={"x": "hidden"}, json="hidden")
    assert journal.begin(HEADER).call("step", lambda _: response).json() == {"code": "é"}
    assert "hidden" not in journal.inspect(HEADER).steps["step"].result


def test_a_deferred_constraint_can_be_final(journal: Journal, url: str) -> None:
    query(url, "ALTER TABLE payments ADD CONSTRAINT one UNIQUE (id) INITIALLY DEFERRED")

    def work(db: Any) -> None:
        db.execute("INSERT INTO payments VALUES (1), (1)")

    with pytest.raises(psycopg.IntegrityError):
        (attempt := journal.begin(HEADER)).transaction("step", work)
    assert attempt.finish(409) == "incomplete"
    for it in attempts(journal, work, "transaction"):
        assert_is_plain(it, "UniqueViolation")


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
        with suppress(KeyError, FinalError):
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
