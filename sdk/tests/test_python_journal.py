"""What only the Python journal has."""

import asyncio
import re
import sqlite3
from contextlib import closing, nullcontext, suppress
from decimal import Decimal
from functools import partial

import oncegate
import psycopg
import pytest
from databases import connect, query
from harness import HERE
from journal_harness import HEADER, background, decide, decoded
from oncegate._journal.core import statements
from oncegate.asgi import JournalMiddleware
from oncegate.journal import AsyncJournal, BlockedError, Journal, JournalError, schema
from oncegate.testing import InMemoryClient
from sqlalchemy import create_engine, orm
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.routing import Route
from starlette.testclient import TestClient

ROOT = HERE.parent.parent
INSERT = "INSERT INTO payments VALUES (1)"


def test_the_published_statements_are_the_ones_that_run():
    page = (ROOT / "sdk/docs/contract.md").read_text()
    published = dict(re.findall(r"```sql\n-- (\w+)\n(.*?)```", page, re.DOTALL))
    assert statements.STATEMENTS.keys() - published.keys() == {
        "now",
        "unfinished",
        "columns",
        "limit_locks",
        "lock_schema",
    }
    for name, text in published.items():
        assert text.split() == statements.STATEMENTS[name].split()
    assert ";\n".join(schema("postgresql")) in page


def test_replicas_can_create_the_tables_together(databases):
    journal = Journal(partial(connect, databases.create("postgresql")))
    for future in [background(journal.create_tables) for _ in range(6)]:
        future.result()
    assert journal.unfinished() == []


def test_every_attempt_gets_the_same_types(journal):
    def price(key: str) -> Decimal:
        return Decimal("1.10")

    for _ in range(2):
        attempt, as_set = journal.begin(HEADER), oncegate.TypedSerializer(set[int])
        assert attempt.call("annotated", price) == Decimal("1.10")
        assert attempt.call("plain", lambda _: (Decimal("1.10"),)) == ["1.10"]
        assert attempt.call_once("typed", lambda: {1}, serializer=as_set) == {1}


def happened(journal: Journal, result: str) -> str:
    """Leaves a charge open, and returns the header with a decision about it."""
    attempt = journal.begin(header := f"{HEADER}; report")
    with pytest.raises(ValueError):
        attempt.call("charge", int)
    return header + decide("happened", decoded(attempt.finish(500))["steps"][0], result)


def test_an_operators_result_must_fit_the_annotation(journal: Journal) -> None:
    def price(key: str) -> Decimal:
        raise AssertionError

    with pytest.raises(BlockedError, match="decision"):
        journal.begin(happened(journal, "{}")).call("charge", price)
    assert journal.begin(happened(journal, '"1.10"')).call("charge", price) == Decimal("1.10")


def test_an_operators_result_can_stand_for_a_providers_object(journal: Journal) -> None:
    for header in (happened(journal, '{"id": "pi_1", "card": {"last4": "4242"}}'), HEADER):
        charge = journal.begin(header).call("charge", pytest.fail)
        assert (charge.id, charge["id"], charge.card.last4) == ("pi_1", "pi_1", "4242")


def test_the_fallback_key_applies_only_without_a_journal(journal, caplog):
    assert journal.begin(None).call("charge", str, fallback_key="mine") == "mine"
    key = journal.begin(HEADER).call("charge", str, fallback_key="mine")
    assert [it.steps["charge"].provider_key for it in journal.unfinished()] == [key]
    journal.begin(HEADER).call("charge", str, fallback_key="mine")
    assert caplog.text.count("pass it as key=") == 1


def test_without_middleware_a_refused_attempt_still_has_its_marker(journal):
    journal.close(HEADER)
    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError) as raised:
        attempt.call("charge", pytest.fail)
    assert isinstance(raised.value.__cause__, BlockedError)
    assert (attempt.finish(500), journal.inspect("k").state) == ("blocked", "closed")


def test_nested_and_cancelled_steps_do_not_finish(url):
    async def main():
        journal = AsyncJournal(partial(psycopg.AsyncConnection.connect, url))
        attempt = await journal.begin(HEADER)
        with pytest.raises(JournalError, match="inside another step"):
            await attempt.call("a", lambda _: attempt.call("b", pytest.fail), final_on=Exception)
        assert await attempt.finish(200) == "incomplete"
        attempt = await journal.begin(HEADER)
        await attempt.call("a", lambda _: asyncio.sleep(0))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(attempt.call("b", lambda _: asyncio.Event().wait()), 0.2)
        assert await attempt.finish(200) == "incomplete"

    asyncio.run(main())


@pytest.mark.parametrize("url", ["postgresql", "mariadb", "sqlite"], indirect=True)
def test_work_that_ends_its_own_transaction_is_never_applied_twice(url, journal):
    def roll_back(db):
        db.rollback()
        db.cursor().execute(INSERT)

    def commit(db):
        db.cursor().execute(INSERT)
        db.commit()
        raise JournalError("crashed")

    for work in (roll_back, roll_back, commit, commit):
        with pytest.raises((JournalError, psycopg.ProgrammingError)):
            journal.begin(HEADER).transaction("save", work)
    # psycopg forbids both. Elsewhere, the early commit includes the intent, which then blocks.
    assert len(query(url, "SELECT id FROM payments")) == (not url.startswith("postgresql"))


@pytest.mark.parametrize("header", [HEADER, None], ids=["recorded", "unrecorded"])
def test_a_silent_rollback_is_an_error(journal, header):
    def swallow(db):
        with suppress(psycopg.Error):
            db.execute("SELECT 1 / 0")

    def roll_back(db):
        raise psycopg.Rollback

    for work, error in ((swallow, psycopg.Error), (roll_back, JournalError)):
        with pytest.raises(error):
            journal.begin(header).transaction("save", work)


@pytest.mark.parametrize("url", ["postgresql", "mariadb", "sqlite"], indirect=True)
def test_a_connection_inside_a_transaction_is_refused(url):
    with closing(connect(url)) as db:
        db.cursor().execute("BEGIN")
        with pytest.raises(JournalError, match="outside a transaction"):
            Journal(lambda: nullcontext(db)).inspect("k")


@pytest.mark.parametrize("url", ["mariadb"], indirect=True)
def test_a_lent_connection_keeps_its_settings(url):
    with closing(connect(url)) as db, db.cursor() as cursor:
        cursor.execute("SET wait_timeout = 1234")
        Journal(lambda: nullcontext(db)).begin(HEADER).transaction("save", lambda _: None)
        cursor.execute("SELECT @@wait_timeout, @@autocommit")
        assert cursor.fetchone() == (1234, 0)


def test_a_session_commits_only_with_its_step(url):
    class Payment(orm.declarative_base()):
        __tablename__ = "payments"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    def crash(session):
        session.add(Payment(id=1))
        session.commit()
        raise InterruptedError

    journal = Journal(orm.sessionmaker(engine := create_engine(url.replace(":", "+psycopg:", 1))))
    with pytest.raises(InterruptedError):
        journal.begin(HEADER).transaction("save", crash)
    journal.begin(HEADER).transaction("save", lambda session: session.add(Payment(id=2)))
    engine.dispose()
    assert query(url, "SELECT id FROM payments") == [(2,)]


def test_error_pages_are_marked_wherever_the_middleware_is(journal):
    def endpoint(request):
        journal.begin(request)
        raise error

    inside, bare = (Starlette(routes=[Route("/", endpoint)]) for _ in range(2))
    inside.add_middleware(JournalMiddleware)
    cases = {
        ValueError(): "incomplete",
        HTTPException(409, headers={"Idempotency-Outcome": "retryable"}): "incomplete",
        HTTPException(402): "complete",
    }
    for app in (inside, JournalMiddleware(bare)):
        client = TestClient(app, raise_server_exceptions=False)
        for error, marker in cases.items():
            response = client.get("/", headers={"idempotency-journal": HEADER})
            assert response.headers["idempotency-journal"] == marker, error
    with pytest.raises(JournalError, match="JournalMiddleware"):
        TestClient(bare).get("/")


def test_without_a_journal_nothing_sent_does_not_undo_an_earlier_step(journal):
    def unsent():
        raise oncegate.NothingSent

    def work(grant):
        attempt = journal.begin(grant)
        attempt.call("charge", str)
        attempt.call_once("receipt", unsent)

    with InMemoryClient() as client:
        for error in (oncegate.NothingSent, oncegate.IndeterminateError):
            with pytest.raises(error):
                client.run("jobs", "key", 1, work)


def test_the_wrong_kind_of_argument_is_explained(journal):
    with closing(sqlite3.connect(":memory:")) as db, pytest.raises(TypeError, match="a pool"):
        Journal(db)
    with pytest.raises(TypeError, match="needs Journal"):
        AsyncJournal(create_engine("sqlite://"))
    with pytest.raises(TypeError, match="use AsyncJournal"):
        journal.begin(None).call("charge", asyncio.sleep)
    with pytest.raises(TypeError, match="needs a function"):
        journal.begin(HEADER).call_once("receipt", None)
