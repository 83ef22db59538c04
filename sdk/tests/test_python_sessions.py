"""Transaction steps that write through a session of the application instead of their own."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Annotated

import flask
import pytest
from databases import query
from fastapi import Depends, FastAPI, Request
from journal_harness import HEADER, blocked, decide, decoded, marker
from oncegate import asgi, wsgi
from oncegate._journal.core import deferred, resume, scope, verify
from oncegate._journal.hosts.sqlalchemy_sessions import tracking
from oncegate.journal import (
    AsyncJournal,
    BlockedError,
    Journal,
    JournalError,
)
from sqlalchemy import Connection, create_engine, orm, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from starlette.testclient import TestClient

HEADERS = {"idempotency-journal": HEADER}
Ending = Callable[[orm.Session], object]


class Base(orm.MappedAsDataclass, orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    seat: orm.Mapped[int | None] = orm.mapped_column(default=None)
    edits: orm.Mapped[int] = orm.mapped_column(default=0, onupdate=text("edits + 1"))


@pytest.fixture
def db(url: str) -> Iterator[orm.Session]:
    query(url, "CREATE TABLE orders (id int, seat int UNIQUE INITIALLY DEFERRED, edits int)")
    engine = create_engine(url.replace(":", "+psycopg:", 1))
    with tracking(), orm.Session(engine) as session:
        yield session
    engine.dispose()


def rows(url: str) -> list[tuple[object, ...]]:
    return query(url, "SELECT id, seat FROM orders ORDER BY id")


def commit_in_vain(db: orm.Session) -> None:
    db.add_all([Order(8, seat=8), Order(9, seat=8)])
    with pytest.raises(DBAPIError):
        db.commit()


def commit_after_an_error(db: orm.Session) -> None:
    db.flush()
    with suppress(DBAPIError):
        db.execute(text("SELECT 1 / 0"))
    db.commit()


def commit_after_a_savepoint(db: orm.Session) -> None:
    with suppress(DBAPIError), db.begin_nested():
        db.execute(text("SELECT 1 / 0"))
    db.commit()


@pytest.mark.parametrize(
    ("end", "is_saved"),
    [
        (orm.Session.commit, True),
        (commit_after_a_savepoint, True),
        (orm.Session.close, False),
        (lambda db: db.rollback() or db.commit(), False),
        (lambda db: db.get_nested_transaction().rollback() or db.commit(), False),
        (commit_in_vain, False),
        (commit_after_an_error, False),
    ],
)
def test_only_committed_changes_complete_a_request(
    journal: Journal, db: orm.Session, url: str, end: Ending, is_saved: bool
) -> None:
    for work in (
        lambda _: db.add(Order(2)),
        lambda _: db.add(Order(2)) or db.flush(),
        lambda _: db.execute(text("update orders set id = 2")).rowcount,
        lambda _: db.delete(order),
        lambda _: setattr(order, "seat", 2),
    ):
        query(url, "DELETE FROM oncegate_journals; DELETE FROM orders")
        db.add(order := Order(1))
        db.commit()
        if end is not commit_after_an_error:
            db.begin_nested()
        (attempt := journal.begin(HEADER)).transaction("save", work)
        attempt.call("charge", str)
        end(db)
        db.close()
        assert attempt.finish(201) == ("complete" if is_saved else blocked("save"))
        assert (rows(url) != [(1, None)]) == is_saved
        assert bool(journal.inspect(HEADER).steps["save"].result) == is_saved


def test_a_later_attempt_blocks_until_the_commit_is_recorded(
    journal: Journal, db: orm.Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resume, "_COMMIT_POLLS", 1)
    journal.begin(HEADER).transaction("save", lambda _: db.add(Order(1)))
    with pytest.raises(BlockedError, match="another session"):
        journal.begin(HEADER).transaction("save", pytest.fail)
    attempt = journal.begin(other := HEADER.replace('"k"', '"other"'))
    assert attempt.transaction("save", lambda _: db.add(Order(2)) or 2) == 2
    db.commit()
    attempt.call("ship", str)
    assert journal.begin(other).transaction("save", pytest.fail) == 2


def test_lost_changes_are_reported_as_open_and_can_be_made_again(
    journal: Journal, db: orm.Session, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pay(extra: str, end: Ending) -> str | None:
        attempt = journal.begin(f"{HEADER}; report{extra}")
        attempt.transaction("save", lambda _: db.add(Order(1)))
        attempt.call("ship", str)
        end(db)
        return attempt.finish(201)

    monkeypatch.setattr(resume, "_COMMIT_POLLS", 1)
    report = decoded(pay("", orm.Session.rollback))
    assert (report["finished"], report["reason"]) == (1, "unrepeatable")
    assert pay(decide("again", report["steps"][0]), orm.Session.commit) == "complete"
    assert rows(url) == [(1, None)]


def test_without_a_journal_the_step_only_warns(
    journal: Journal, db: orm.Session, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    scope._logged.clear()
    journal.begin(None).transaction("save", lambda _: db.add(Order(1)))
    db.commit()
    assert rows(url) == [(1, None)]
    assert "a crash would block it; write through the session" in caplog.text


def test_reads_and_earlier_changes_defer_nothing(
    journal: Journal, db: orm.Session, url: str
) -> None:
    def audit(_: str) -> None:
        db.add(Order(2))
        db.commit()

    attempt = journal.begin(HEADER)
    db.add(Order(1))
    attempt.transaction("read", lambda _: db.get(Order, 2) or db.commit())
    attempt.transaction("pay", lambda _: attempt.call("audit", audit, payload=1), with_calls=True)
    assert (attempt.finish(201), len(rows(url))) == ("complete", 2)


def test_a_step_may_load_what_the_request_has_changed(journal: Journal, db: orm.Session) -> None:
    db.add(order := Order(1))
    db.commit()
    order.seat = 2
    attempt = journal.begin(HEADER)
    with db.no_autoflush:
        assert attempt.transaction("read", lambda _: order.edits) == 0
    db.rollback()
    assert attempt.finish(201) == "complete"


def test_a_bulk_write_through_another_session_is_refused(journal: Journal, db: orm.Session) -> None:
    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match="another session"):
        attempt.transaction("save", lambda _: db.bulk_save_objects([Order(1)]) or db.commit())


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
@pytest.mark.parametrize("is_statement", [False, True])
def test_a_commit_through_another_session_is_refused(
    journal: Journal, db: orm.Session, url: str, level: str, is_statement: bool
) -> None:
    def save(_: object) -> None:
        with suppress(JournalError), orm.Session(db.bind) as other:
            other.connection(execution_options={"isolation_level": level})
            if is_statement:
                other.execute(text("INSERT INTO orders VALUES (1)"))
            else:
                other.add(Order(1))
            other.commit()

    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match=r"another session.* call or call_once step"):
        attempt.transaction("save", save, final_on=Exception)
    db.connection()  # This is the same connection, from the pool.
    db.commit()
    assert (attempt.finish(201), rows(url)) == ("incomplete", [])

    journal.begin(None).transaction("save", save)
    assert rows(url) == [(1, None)]


@pytest.mark.parametrize(
    ("status", "is_refunded", "expected"),
    [
        (402, False, "complete"),
        (409, True, "complete; effects"),
        (409, False, blocked("save")),
        (201, True, blocked("save")),
    ],
)
def test_a_decline_or_a_refund_can_roll_back(
    journal: Journal, db: orm.Session, status: int, is_refunded: bool, expected: str
) -> None:
    db.add(order := Order(1))
    (attempt := journal.begin(HEADER)).transaction("save", lambda _: setattr(order, "seat", 1))
    attempt.call("charge", str)
    db.rollback()
    if is_refunded:
        attempt.call("refund", str)
    assert attempt.finish(status) == expected


@pytest.mark.parametrize("end", [orm.Session.commit, orm.Session.close])
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_the_response_waits_for_the_teardown(
    journal: Journal, db: orm.Session, url: str, framework: str, end: Ending
) -> None:
    def session() -> Iterator[None]:
        yield
        end(db)

    def pay(request: Request, _: Annotated[None, Depends(session)] = None) -> list[int]:
        return journal.begin(request).transaction("save", lambda _: db.add(Order(1)) or [1])

    if framework == "fastapi":
        (app := FastAPI()).add_middleware(asgi.JournalMiddleware)
        app.post("/")(pay)
        response = TestClient(app).post("/", headers=HEADERS)
    else:
        (app := flask.Flask("shop")).teardown_appcontext(lambda _: end(db))
        app.wsgi_app = wsgi.JournalMiddleware(app.wsgi_app)
        app.post("/")(lambda: pay(flask.request))
        response = app.test_client().post("/", headers=HEADERS)
    expected = ("complete", 1) if end is orm.Session.commit else (blocked("save"), 0)
    assert (marker(response), len(rows(url)), response.text.strip()) == (*expected, "[1]")


def test_a_commit_after_the_end_lets_the_next_attempt_finish(
    journal: Journal, db: orm.Session, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resume, "_COMMIT_POLLS", 600)
    monkeypatch.setattr(deferred, "_LATE_SECONDS", 60)

    async def main() -> None:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1))
        insert = text("INSERT INTO orders VALUES (2)")
        for expected in ("incomplete", "complete"):
            async with AsyncSession(engine) as other, other.begin():
                attempt = await AsyncJournal(engine).begin(HEADER.replace('"k"', '"other"'))
                await attempt.transaction("save", lambda _: other.execute(insert))
                assert await attempt.finish(201) == expected
        await asyncio.gather(*deferred._following)
        await engine.dispose()

    for expected in ("incomplete", "complete"):
        with db.begin():
            (attempt := journal.begin(HEADER)).transaction("save", lambda _: db.add(Order(1)))
            assert attempt.finish(201) == expected
    asyncio.run(main())
    assert rows(url) == [(1, None), (2, None)]


@pytest.mark.usefixtures("db")
def test_a_result_is_read_before_the_flush_expires_it(url: str) -> None:
    async def seat(own: AsyncSession) -> object:
        (order := await own.get(Order, 1)).seat = 2
        return order

    async def main() -> None:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1))
        attempt = await AsyncJournal(async_sessionmaker(engine)).begin(HEADER)
        assert (await attempt.transaction("seat", seat))["seat"] == 2
        await engine.dispose()

    query(url, "INSERT INTO orders VALUES (1)")
    asyncio.run(main())
    assert rows(url) == [(1, 2)]


@pytest.mark.parametrize("comment", ["/* route='(update%20x' */", "-- it's; DELETE it\n"])
def test_a_comment_neither_hides_a_write_nor_is_one(
    url: str, db: orm.Session, comment: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verify, "IS_ENABLED", True)
    journal = Journal(db.bind)

    def warnings(key: str, statement: str, is_foreign: bool = False) -> list[str]:
        def checkout(own: Connection) -> None:
            def execute(_: str) -> None:
                (db if is_foreign else own).execute(text(statement))

            attempt.call("charge", execute, payload=1)

        attempt = journal.begin(HEADER.replace('"k"', f'"{key}"') + "; verify")
        attempt.transaction("checkout", checkout, with_calls=True)
        db.commit()
        return decoded(attempt.finish(201)).get("warnings", [])

    insert = f"{comment} INSERT INTO payments VALUES (1) {comment}"
    assert warnings("own", insert) == ["unsaved-changes"]
    assert warnings("foreign", insert, is_foreign=True) == ["foreign-session"]
    assert warnings("read", f"{comment} SELECT id FROM payments FOR\nUPDATE {comment}") == []
