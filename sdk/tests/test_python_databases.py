"""The Python journal beside an application's sessions and pools, and beside its last release."""

import asyncio
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from typing import Annotated, Any

import anyio
import asyncpg
import pytest
from databases import connect, query
from fastapi import Depends, FastAPI
from fastapi import Request as HttpRequest
from harness import TIMEOUT, wait_for
from journal_harness import (
    HEADER,
    background,
    marker,
)
from oncegate import FinalError
from oncegate._journal.core import admin, pools
from oncegate.asgi import JournalMiddleware
from oncegate.journal import (
    Adapter,
    AsyncJournal,
    BlockedError,
    Journal,
    JournalError,
)
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import Engine, create_engine, event, orm, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from starlette.testclient import TestClient

Engines = Callable[..., Engine]
ONE = {"pool_size": 1, "max_overflow": 0}
REMEDY = "a pool of its own"


class Payment(orm.declarative_base()):
    __tablename__ = "payments"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


@pytest.fixture
def engines(url: str) -> Iterator[Engines]:
    made: list[Engine] = []

    def make(**options: object) -> Engine:
        made.append(create_engine(url.replace(":", "+psycopg:", 1), **options))
        return made[-1]

    yield make
    for it in made:
        it.dispose()


@pytest.fixture
def short_stall(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "_STALL_SECONDS", 0.1)


def shop(
    engine: Engine, handler: Callable[[HttpRequest, orm.Session], object]
) -> Callable[..., Any]:
    """Return a function that pays at a FastAPI application, and returns the marker."""
    app = FastAPI()
    app.add_middleware(JournalMiddleware)

    def session() -> Iterator[orm.Session]:
        with orm.Session(engine) as db:
            yield db

    @app.post("/")
    def pay(request: HttpRequest, db: Annotated[orm.Session, Depends(session)]) -> None:
        handler(request, db)

    client = TestClient(app, raise_server_exceptions=False)
    return lambda key="k": marker(
        client.post("/", headers={"idempotency-journal": HEADER.replace('"k"', f'"{key}"')})
    )


@pytest.mark.parametrize("is_shared", [False, True])
def test_requests_that_fill_the_pool_starve_only_a_journal_that_shares_it(
    engines: Engines, url: str, is_shared: bool, caplog: pytest.LogCaptureFixture
) -> None:
    engine, full = engines(max_overflow=15), threading.Barrier(20)
    journal = Journal(orm.sessionmaker(engine if is_shared else engines(**ONE)))

    def handler(request: HttpRequest, db: orm.Session) -> None:
        db.get(Payment, 1)
        number = full.wait(TIMEOUT)
        journal.begin(request).transaction("save", lambda own: own.add(Payment(id=number)))

    pay = shop(engine, handler)
    markers = [it.result() for it in [background(pay, n) for n in range(20)]]
    assert len(query(url, "SELECT id FROM payments")) == markers.count("complete")
    assert caplog.text.count(REMEDY) == 20 - markers.count("complete")
    assert ("incomplete" in markers) == is_shared
    wait_for(lambda: not engine.pool.checkedout())


def test_a_busy_pool_is_not_starved(engines: Engines, url: str) -> None:
    def read_behind_a_queue(source: Any, borrow: Any) -> object:
        def use() -> None:
            with borrow():
                time.sleep(0.2)

        journal, users = Journal(source), [background(use) for _ in range(20)]
        wait_for(lambda: any(it.done() for it in users))
        return journal.unfinished(), {it.result() for it in users}

    with ConnectionPool(url, min_size=1) as pool:
        sources = (pool, pool.connection), (engine := engines(**ONE), engine.connect)
        for future in [background(read_behind_a_queue, *it) for it in sources]:
            assert future.result() == ([], {None})


@pytest.mark.usefixtures("short_stall")
def test_every_kind_of_pool_reports_starvation_and_recovers(url: str) -> None:
    async def main() -> None:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1), **ONE)
        async with (
            asyncpg.create_pool(url, min_size=1, max_size=1) as first,
            AsyncConnectionPool(url, min_size=1, open=False) as second,
        ):
            for pool, borrow in (
                (first, first.acquire),
                (second, second.connection),
                (engine, engine.connect),
            ):
                journal = AsyncJournal(pool)
                async with borrow():
                    with pytest.raises(JournalError, match=REMEDY):
                        await journal.unfinished()
                assert await journal.unfinished() == []
        await engine.dispose()

    asyncio.run(main())
    with ConnectionPool(url, min_size=1) as pool:
        journal = Journal(pool)
        with pool.connection(), pytest.raises(JournalError, match=REMEDY):
            journal.unfinished()
        wait_for(lambda: pool.get_stats()["pool_available"])
        assert journal.unfinished() == []


@pytest.mark.usefixtures("short_stall")
def test_a_changed_pool_is_reported(
    engines: Engines, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = engines()
    with monkeypatch.context() as changed:  # The engine needs the member again to close.
        changed.delattr(engine.pool, "_max_overflow")
        Journal(engine)
    assert "this version of SQLAlchemy's QueuePool._max_overflow" in caplog.text


def test_a_slow_connection_is_not_starvation(url: str) -> None:
    async def connect_slowly() -> asyncpg.Connection:
        await asyncio.sleep(0.5)
        return await asyncpg.connect(url)

    async def main() -> None:
        engine = create_async_engine("postgresql+asyncpg://", async_creator=connect_slowly, **ONE)
        assert await AsyncJournal(engine).unfinished() == []
        await engine.dispose()

    asyncio.run(main())


@pytest.mark.usefixtures("short_stall")
def test_a_starved_engine_does_not_drop_an_outcome(engines: Engines, url: str) -> None:
    async def main() -> None:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1), **ONE)
        attempt = await AsyncJournal(engine).begin(HEADER.replace('"k"', '"other"'))
        async with AsyncSession(engine) as db:
            await attempt.call_once("receipt", lambda: db.scalar(text("SELECT 7")))
        await engine.dispose()

    asyncio.run(main())
    with orm.Session(engine := engines(**ONE)) as db:
        Journal(engine).begin(HEADER).call_once("receipt", lambda: db.scalar(text("SELECT 7")))
    assert query(url, "SELECT result FROM oncegate_steps") == [("7",)] * 2


@pytest.mark.usefixtures("short_stall")
def test_a_step_without_a_journal_outwaits_starvation(
    engines: Engines, caplog: pytest.LogCaptureFixture
) -> None:
    attempt = Journal(engine := engines(**ONE)).begin(None)
    with engine.connect():
        saving = background(attempt.transaction, "save", lambda _: 7)
        wait_for(lambda: REMEDY in caplog.text or saving.done())
    assert saving.result() == 7


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
@pytest.mark.usefixtures("short_stall")
def test_an_asynchronous_engine_survives_cancellation_and_starvation(url: str, driver: str) -> None:
    async def main() -> None:
        address = url.replace(":", f"+{driver}:", 1)
        engine = create_async_engine(address, pool_size=1, max_overflow=1)
        journal = AsyncJournal(engine)
        attempt = await journal.begin(HEADER)
        async with engine.connect(), engine.connect():
            with pytest.raises(JournalError, match=REMEDY):
                await attempt.call("charge", pytest.fail)
        with anyio.CancelScope() as scope, connect(url) as db, db.transaction():
            db.execute("LOCK oncegate_journals")
            event.listen(engine.sync_engine, "before_cursor_execute", lambda *_: scope.cancel())
            await journal.begin(HEADER)
        assert (scope.cancelled_caught, engine.pool.checkedout()) == (True, 0)
        assert await (await journal.begin(HEADER)).finish(201) == "complete"
        await engine.dispose()

    asyncio.run(main())


def test_a_step_can_return_the_cursor_of_a_write(engines: Engines, url: str) -> None:
    insert = "INSERT INTO payments SELECT count(*) FROM payments"
    for _ in range(2):
        attempt = Journal(orm.sessionmaker(engines())).begin(HEADER)
        assert attempt.transaction("save", lambda db: db.execute(text(insert))).rowcount == 1
    attempt = Journal(lambda: connect(url)).begin(None)
    assert attempt.transaction("save", lambda db: db.execute(insert)).rowcount == 1
    with pytest.raises(BlockedError, match="no JSON form"):
        attempt.transaction("read", lambda db: db.execute("SELECT 1"))
    assert len(query(url, "SELECT id FROM payments")) == 2


def test_asynchronous_sessions_are_flushed(url: str) -> None:
    query(url, "ALTER TABLE payments ADD CONSTRAINT positive CHECK (id > 0)")

    async def add(db: AsyncSession) -> None:
        db.add(Payment(id=-1))

    async def main() -> None:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1))
        journal = AsyncJournal(async_sessionmaker(engine))
        for work in (add, pytest.fail):
            with pytest.raises(FinalError, match="IntegrityError"):
                await (await journal.begin(HEADER)).transaction(
                    "save", work, final_on=IntegrityError
                )
        await engine.dispose()

    asyncio.run(main())


class Sqlite(Adapter):
    dialect, placeholder = "sqlite", "?{}"

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db

    def execute(self, sql: str, parameters: tuple[object, ...]) -> tuple[int, list[Any]]:
        cursor = self.db.execute(sql, parameters)
        return cursor.rowcount, cursor.fetchall()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Cursor]:
        with self.db:
            yield self.db.execute("BEGIN IMMEDIATE")


def test_an_adapter_hands_the_step_its_own_transaction() -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.execute("CREATE TABLE payments (id)")
        (journal := Journal(lambda: nullcontext(Sqlite(db)))).create_tables()
        insert = "INSERT INTO payments VALUES (1)"
        for _ in range(2):
            attempt = journal.begin(HEADER)
            with pytest.raises(FinalError):
                attempt.transaction("a", lambda it: int(it.execute(insert)), final_on=TypeError)
            assert attempt.transaction("b", lambda it: it.execute(insert).lastrowid) == 1
        assert db.execute("SELECT id FROM payments").fetchall() == [(1,)]


@pytest.mark.parametrize("url", ["postgresql", "mariadb"], indirect=True)
def test_a_locked_table_is_migrated_later(
    journal: Journal, url: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    query(url, "ALTER TABLE oncegate_steps DROP COLUMN error, DROP COLUMN provider_key")
    with closing(connect(url)) as db, monkeypatch.context() as patch:
        patch.setattr(admin, "_MIGRATION_TRIES", 1)
        db.cursor().execute("BEGIN")
        db.cursor().execute("SELECT * FROM oncegate_steps")
        journal.create_tables()
    assert "ADD COLUMN error" in caplog.text
    with pytest.raises(JournalError, match="ADD COLUMN error"):
        journal.begin(HEADER).call("charge", pytest.fail, key="own")
    for future in [background(journal.create_tables) for _ in range(4)]:
        future.result()
    assert journal.begin(HEADER).call("charge", str, key="own") == "own"
