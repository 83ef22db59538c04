"""`current_attempt`, calls inside the transactions of Python's libraries, and round trips."""

import asyncio
import contextvars
from contextlib import closing, nullcontext, suppress
from decimal import Decimal
from functools import partial
from typing import Any

import asyncpg
import httpx
import psycopg
import pymysql
import pytest
from databases import Relay, Servers, connect, query
from harness import wait_for
from journal_harness import HEADER, background, blocked, decoded
from oncegate import FinalError, asgi, wsgi
from oncegate.journal import AsyncJournal, Journal, JournalError, current_attempt
from psycopg_pool import ConnectionPool
from pymysql.cursors import SSCursor
from sqlalchemy import create_engine, orm
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import create_async_engine
from test_python_errors import raising
from werkzeug.test import Client

INSERT = "INSERT INTO payments VALUES (1)"


class Payment(orm.declarative_base()):
    __tablename__ = "payments"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


def pay(*_: object) -> str:
    return current_attempt().call("charge", str, payload=1200)


def test_calls_outside_a_request_run_unrecorded() -> None:
    async def price(key: str) -> Decimal:
        await asyncio.sleep(0)
        return Decimal(key)

    def main() -> None:
        assert pay() != pay()
        assert asyncio.run(current_attempt().call("price", price, key="1.10")) == Decimal("1.10")
        with pytest.raises(FinalError, match="declined"):
            current_attempt().call_once("charge", raising(FinalError("declined")))

    contextvars.Context().run(main)


def test_no_call_of_a_journaled_request_runs_unrecorded(journal: Journal) -> None:
    def app(environ: Any, start: Any) -> Any:
        with pytest.raises(JournalError, match=r"journal\.begin"):
            pay()
        journal.begin(environ)
        with pytest.raises(JournalError, match="copy_context"):
            background(pay).result()
        key = background(contextvars.copy_context().run, pay).result()
        start("200 OK", [])
        yield key.encode()

    response = Client(wsgi.JournalMiddleware(app)).post(headers={"idempotency-journal": HEADER})
    assert response.text == journal.inspect(HEADER).steps["charge"].provider_key

    with pytest.raises(JournalError, match="copy_context"):
        background(pay).result()  # The request may have queued it.

    def scheduled() -> str:
        journal.begin(None)
        return pay()

    assert background(contextvars.Context().run, scheduled).result() != response.text


@pytest.mark.parametrize(
    "starter", ["process", "ended request", "ended step", "ended task", "request", "attempt"]
)
def test_a_shared_task_runs_no_call_in_the_context_of_its_starter(
    journal: Journal, starter: str
) -> None:
    contexts = [contextvars.Context()]
    charges: list[str] = []

    def start_worker(*_: object) -> None:
        contexts.append(contextvars.copy_context())

    async def scheduled() -> None:
        journal.begin(None)
        assert pay()
        start_worker()

    async def queued(scope: Any) -> None:
        if starter == "attempt":  # The whole handler has waited in the queue.
            journal.begin(scope)
        with pytest.raises(JournalError, match="cannot tell"):
            current_attempt().call("charge", charges.append)

    async def app(scope: Any, _: Any, send: Any) -> None:
        if scope["path"] == "/pay":
            await asyncio.create_task(queued(scope), context=contexts[-1])
        elif starter == "ended step":
            journal.begin(scope).call("quote", start_worker)
        elif starter == "ended task":
            await asyncio.create_task(scheduled())
        elif starter != "process":
            if starter != "request":
                journal.begin(scope)
            assert current_attempt().call("own", str)
            start_worker()
        if scope["path"] == "/start" and starter != "ended request":
            await post("/pay", {"idempotency-journal": HEADER})
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async def post(path: str, headers: dict[str, str]) -> None:
        transport = httpx.ASGITransport(asgi.JournalMiddleware(app))
        request = httpx.Request("POST", f"http://127.0.0.1{path}", headers=headers)
        await transport.handle_async_request(request)

    async def main() -> None:
        await post("/start", {})
        if starter == "ended request":
            await post("/pay", {"idempotency-journal": HEADER})

    contextvars.Context().run(asyncio.run, main())
    assert not charges


def test_a_call_that_another_request_may_have_made_is_not_replayed(journal: Journal) -> None:
    def handle() -> str | None:
        attempt = journal.begin(HEADER)
        queue = contextvars.copy_context()
        queue.run(pay)  # The queue runs another request's job first.
        with pytest.raises(JournalError, match="another request"):
            queue.run(pay)
        return attempt.finish(500)

    assert contextvars.Context().run(handle) == blocked("charge")


def test_a_nested_call_is_refused_in_the_context_of_another_attempt(journal: Journal) -> None:
    def checkout(_: object) -> None:
        other.run(attempt.call, "charge", pytest.fail, payload=1)

    other = contextvars.Context()
    other.run(journal.begin, None)
    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match="copy_context"):
        attempt.transaction("checkout", checkout, with_calls=True)


def test_a_nested_call_needs_the_context_of_its_transaction(journal: Journal) -> None:
    def checkout(_: object) -> None:
        background(attempt.call, "charge", pytest.fail, payload=1).result()

    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match="copy_context"):
        attempt.transaction("checkout", checkout, with_calls=True)


@pytest.mark.parametrize("write", ["sql", "with", "add", "update", "delete"])
def test_a_replay_blocks_if_the_call_wrote_in_its_session(url: str, write: str) -> None:
    def charge(db: orm.Session, _: str) -> None:
        if write == "sql":
            db.connection().exec_driver_sql(INSERT)
        elif write == "with":
            db.connection().exec_driver_sql(f"WITH saved AS ({INSERT}) SELECT 1")
        elif write == "add":
            db.add(Payment(id=1))
        elif write == "update":
            db.get_one(Payment, 2).id = 3
        else:
            db.delete(db.get_one(Payment, 2))

    def checkout(db: orm.Session) -> None:
        db.add(Payment(id=2))
        attempt.call("quote", lambda _: db.get_one(Payment, 2).id, payload=1)
        attempt.call("c" * 121, partial(charge, db), payload=1)
        raise ZeroDivisionError

    engine = create_engine(url.replace(":", "+psycopg:", 1))
    attempt = Journal(orm.sessionmaker(engine)).begin(HEADER)
    with pytest.raises(ZeroDivisionError):
        attempt.transaction("checkout", checkout, with_calls=True)
    with pytest.raises(JournalError, match="was rolled back"):
        attempt.transaction("checkout", checkout, with_calls=True)
    digest = "66cbc65f4fad75190163b4c769082992e9b29c552b23417c0755733337ec04ed"
    assert attempt.finish(201) == blocked(f"{'c' * 56}~{digest}/writes")
    engine.dispose()


def test_asyncpg_shows_a_calls_write_and_still_allows_concurrent_calls(url: str) -> None:
    async def checkout(db: Any) -> None:
        call = partial(current_attempt().call, payload=1)
        await asyncio.gather(call("tax", str), call("quote", str), db.execute(INSERT))
        await call("charge", lambda _: db.execute(INSERT))
        raise ZeroDivisionError

    async def main() -> str | None:
        async with asyncpg.create_pool(url, min_size=0) as pool:
            for error in (ZeroDivisionError, JournalError):
                attempt = await AsyncJournal(pool).begin(HEADER)
                with pytest.raises(error):
                    await attempt.transaction("checkout", checkout, with_calls=True)
            return await attempt.finish(500)

    assert asyncio.run(main()) == blocked("charge/writes")


@pytest.mark.parametrize("url", ["postgresql", "mysql"], indirect=True)
def test_calls_leave_a_streamed_result_whole(journal: Journal, url: str) -> None:
    def pay_all(db: Any) -> list[str]:
        text = "SELECT 'a' UNION ALL SELECT 'b'"
        if url.startswith("mysql"):
            rows = db.cursor(SSCursor)
            rows.execute(text)
        else:
            rows = db.cursor().stream(text)
        return [current_attempt().call(name, str, key=name, payload=1) for (name,) in rows]

    assert journal.begin(HEADER).transaction("batch", pay_all, with_calls=True) == ["a", "b"]


def test_a_call_runs_again_under_its_key_if_its_transaction_broke(
    journal: Journal, url: str
) -> None:
    keys = []

    def charge(db: Any, key: str) -> None:
        keys.append(key)
        db.execute(INSERT)
        if len(keys) == 1:
            query(url, f"SELECT pg_terminate_backend({db.info.backend_pid}, 60000)")

    def checkout(db: Any) -> None:
        current_attempt().call("charge", partial(charge, db), payload=1, final_on=Exception)

    with pytest.raises((JournalError, psycopg.Error)):
        journal.begin(HEADER).transaction("checkout", checkout, with_calls=True)
    journal.begin(HEADER).transaction("checkout", checkout, with_calls=True)
    assert (keys, query(url, "TABLE payments")) == ([keys[0]] * 2, [(1,)])


@pytest.mark.parametrize("url", ["postgresql", "mysql"], indirect=True)
def test_a_call_is_recorded_if_the_connection_was_lost_before(journal: Journal, url: str) -> None:
    def checkout(db: Any) -> str:
        return current_attempt().call_once("charge", lambda: next(charges), payload=1)

    def disconnected(db: Any) -> None:
        if url.startswith("mysql"):
            query(url, f"KILL {db.thread_id()}")
        else:
            query(url, f"SELECT pg_terminate_backend({db.info.backend_pid}, 60000)")
        checkout(db)

    charges = iter(["first", "second"])
    with pytest.raises((JournalError, psycopg.Error, pymysql.Error)):
        journal.begin(HEADER).transaction("checkout", disconnected, with_calls=True)
    assert journal.begin(HEADER).transaction("checkout", checkout, with_calls=True) == "first"
    assert list(charges) == ["second"]


def test_asyncpg_records_a_call_if_the_connection_was_lost_before(url: str) -> None:
    async def checkout(db: Any) -> None:
        query(url, f"SELECT pg_terminate_backend({db.get_server_pid()}, 60000)")
        results.append(await current_attempt().call_once("charge", partial(next, ids), payload=1))

    async def main() -> None:
        async with asyncpg.create_pool(url, min_size=0) as pool:
            for _ in range(2):
                attempt = await AsyncJournal(pool).begin(HEADER)
                with pytest.raises((JournalError, asyncpg.InterfaceError)):
                    await attempt.transaction("checkout", checkout, with_calls=True)

    ids = iter(["first", "second"])
    results: list[str] = []
    asyncio.run(main())
    assert results == ["first", "first"]


@pytest.mark.parametrize("second_run", ["writes", "reads", "declines"])
def test_an_open_call_that_has_written_runs_again(url: str, second_run: str) -> None:
    def charge(db: orm.Session, behaviour: str, _: str) -> None:
        if behaviour == "declines":
            raise FinalError("declined")
        if behaviour == "writes":
            db.add(Payment(id=1))

    def checkout(behaviour: str, db: orm.Session) -> None:
        attempt.call("charge", partial(charge, db, behaviour), payload=1)

    def crash(db: orm.Session) -> None:
        checkout("writes", db)
        raise ZeroDivisionError

    engine = create_engine(url.replace(":", "+psycopg:", 1))
    journal = Journal(orm.sessionmaker(engine))
    attempt = journal.begin(HEADER)
    with pytest.raises(ZeroDivisionError):
        attempt.transaction("checkout", crash, with_calls=True)
    # The process has died between the row for the write and the call's result.
    query(url, "UPDATE oncegate_steps SET result = NULL WHERE name = 'charge'")

    declines = second_run == "declines"
    for _ in range(2):
        attempt = journal.begin(HEADER)
        with pytest.raises(FinalError) if declines else nullcontext():
            attempt.transaction("checkout", partial(checkout, second_run), with_calls=True)
        assert attempt.finish(409 if declines else 201) == "complete"
    assert len(query(url, "SELECT id FROM payments")) == int(second_run == "writes")
    engine.dispose()


def test_a_session_is_flushed_before_a_call_and_cannot_commit(url: str) -> None:
    query(url, "ALTER TABLE payments ADD CHECK (id > 0)")
    engine = create_engine(url.replace(":", "+psycopg:", 1))
    journal = Journal(orm.sessionmaker(engine))

    def invalid(db: orm.Session) -> None:
        db.add(Payment(id=0))
        pay()

    def committing(db: orm.Session) -> None:
        db.add(Payment(id=1))
        db.commit()
        db.connection().commit()

    with pytest.raises(IntegrityError):
        journal.begin(HEADER).transaction("checkout", invalid, with_calls=True)
    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match="commits"):
        attempt.transaction("checkout", committing, with_calls=True, final_on=IntegrityError)
    assert attempt.finish(409) == blocked("checkout")
    assert (journal.inspect(HEADER).steps, query(url, "TABLE payments")) == ({}, [])

    def checkout(db: orm.Session) -> None:
        db.add(Payment(id=2))
        pay()

    attempt = journal.begin(HEADER)
    attempt.transaction("checkout", checkout, with_calls=True)
    assert (attempt.finish(201), query(url, "TABLE payments")) == ("complete", [(2,)])
    engine.dispose()


def test_a_refund_and_start_over_let_the_step_fail(journal: Journal) -> None:
    def checkout(db: Any) -> None:
        charge = pay()
        with pytest.raises(psycopg.Error):  # The transaction takes no statement after this one.
            db.execute("SELECT 1 / 0")
        current_attempt().call("refund", str, payload=charge)
        current_attempt().start_over()
        raise FinalError("sold out")

    attempt = journal.begin(HEADER)
    with pytest.raises(FinalError):
        attempt.transaction("checkout", checkout, with_calls=True)
    assert attempt.finish(409) == "complete; start-over"


def test_a_cancelled_call_stays_open_and_stops_its_transaction(url: str) -> None:
    async def charge(_: str) -> None:
        asyncio.current_task().cancel()
        try:
            await asyncio.sleep(0)
        except asyncio.CancelledError:
            raise FinalError("aborted") from None

    async def checkout(db: Any) -> None:
        await db.execute(INSERT)
        call = partial(current_attempt().call, payload=1)
        await asyncio.gather(call("charge", charge), call("tax", str), return_exceptions=True)

    async def main() -> None:
        attempt = await AsyncJournal(partial(psycopg.AsyncConnection.connect, url)).begin(HEADER)
        with pytest.raises(JournalError, match="no outcome"):
            await attempt.transaction("checkout", checkout, with_calls=True)
        assert await attempt.finish(402) == "incomplete"

    asyncio.run(main())
    assert query(url, "SELECT kind FROM oncegate_steps WHERE result IS NULL") == [("call",)]
    assert query(url, "TABLE payments") == []


def test_a_call_is_recorded_after_its_connection_broke(journal: Journal, url: str) -> None:
    idle = "pg_stat_activity WHERE datname = current_database() AND state = 'idle'"

    def charge() -> int:
        return len(query(url, f"SELECT pg_terminate_backend(pid, 60000) FROM {idle}"))

    def checkout(_: object) -> int:
        return current_attempt().call_once("charge", charge, payload=1)

    attempt = journal.begin(HEADER)
    assert attempt.transaction("checkout", checkout, with_calls=True) > 0
    assert attempt.finish(201) == "complete"


def test_calls_never_share_the_connection_of_their_transaction(url: str) -> None:
    with closing(connect(url)) as db, pytest.raises(JournalError, match="two connections"):
        Journal(lambda: nullcontext(db)).begin(HEADER).transaction("a", pay, with_calls=True)


def test_a_pipelined_commit_needs_the_record(url: str) -> None:
    def restart(db: Any) -> None:
        db.execute("ROLLBACK; BEGIN")
        db.execute(INSERT)

    with closing(connect(url)) as db:
        journal = Journal(lambda: nullcontext(db))
        with suppress(psycopg.Error):
            journal.begin(HEADER).transaction("save", restart, final_on=Exception)
        assert (journal.inspect(HEADER).steps, query(url, "TABLE payments")) == ({}, [])
        assert db.prepare_threshold == 5


def test_psycopg_defaults_fail_no_attempt_behind_pgbouncer(url: str, databases: Servers) -> None:
    def handle(number: int) -> str | None:
        attempt = journal.begin(HEADER.replace('"k"', f'"{number}"'))
        attempt.call_once("receipt", str)
        attempt.transaction("save", lambda db: db.execute(INSERT))
        return attempt.finish(201)

    with ConnectionPool(databases.pooler(url)) as pool:
        journal = Journal(pool)
        futures = [background(handle, number) for number in range(40)]
        assert {future.result() for future in futures} == {"complete"}
    assert len(query(url, "TABLE payments")) == 40


def three_steps(attempt: Any) -> None:
    attempt.transaction("reserve", lambda db: db.execute(INSERT))
    pay()
    attempt.transaction("save", lambda db: db.execute(INSERT))


def one_step(attempt: Any) -> None:
    def checkout(db: Any) -> None:
        db.execute(INSERT)
        pay()
        db.execute(INSERT)

    attempt.transaction("checkout", checkout, with_calls=True)


# A transaction with calls opens and closes its guard, and reads the counters around each call.
@pytest.mark.parametrize(("payment", "expected"), [(three_steps, 10), (one_step, 12)])
def test_round_trips_of_a_payment_with_psycopg(url: str, payment: Any, expected: int) -> None:
    settings = {"min_size": 2, "kwargs": {"autocommit": True}}
    with closing(Relay()) as relay, ConnectionPool(relay.in_front_of(url), **settings) as pool:
        pool.wait()
        journal = Journal(pool)
        pin = journal.begin(f"{HEADER}; required").finish(503).partition("; ")[2]
        counts = []
        for key in "abcdefgh":  # The relay counts a pipeline twice if a reply overtakes its end.
            before = relay.round_trips
            attempt = journal.begin(HEADER.replace('"k"', f'"{key}"') + f"; required; {pin}")
            payment(attempt)
            assert attempt.finish(201) == f"complete; {pin}"
            counts.append(relay.round_trips - before)
    assert min(counts) == expected, counts


def test_sqlalchemy_names_no_statement_of_asyncpg_behind_a_pooler(
    url: str, databases: Servers
) -> None:
    """There, a name could run the statement that another process has prepared under it."""
    named = "SELECT count(*) FROM pg_prepared_statements WHERE statement ~ 'oncegate_|payments'"

    async def save(db: Any) -> int:
        await db.exec_driver_sql("INSERT INTO payments VALUES (1)")
        return (await db.exec_driver_sql(named)).scalar()

    async def main() -> None:
        engine = create_async_engine(databases.pooler(url).replace(":", "+asyncpg:", 1))
        attempt = await AsyncJournal(engine).begin(HEADER)
        assert await attempt.transaction("save", save) == 0
        await engine.dispose()

    asyncio.run(main())
    assert query(url, "SELECT id FROM payments") == [(1,)]


@pytest.mark.parametrize("kind", ["call", "call_once"])
def test_no_work_begins_after_the_marker_has_called_it_pending(
    url: str, journal: Journal, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oncegate._journal.core.finish._DRAIN_SECONDS", 0)
    attempt = journal.begin(f"{HEADER}; report")
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = "

    with psycopg.connect(url) as rival:
        rival.execute("SELECT FROM oncegate_journals FOR UPDATE")
        step = background(getattr(attempt, kind), "charge", lambda *_: "charged")
        wait_for(lambda: query(url, f"{waiting} current_database()"))
        [reported] = decoded(attempt.finish(504))["steps"]

    assert reported["state"] == "pending"
    with pytest.raises(JournalError, match="has finished"):
        step.result()
    assert ("charge" in journal.inspect(HEADER).steps) == (kind == "call")
