"""Adapters for the application's database. A driver is recognised by its classes' package."""

import importlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from typing import Any

from ._changes import Change
from ._connection import Adapter, Connection, Result, entered, resolved
from ._errors import JournalError, warn_once
from ._pools import Pool, asyncpg_gauge, engine_gauge, psycopg_gauge
from ._sessions import listen, watching
from ._sql import dialect_named, translate
from ._values import packages

_IN_TRANSACTION = "the journal commits by itself, so it needs a connection outside a transaction"


class _DbApi(Connection):
    def __init__(self, native: Any) -> None:
        self._native = native

    async def send(self, text: str, values: tuple[object, ...]) -> Result:
        cursor = self._native.cursor()
        try:
            await resolved(cursor.execute(text, values))
            rows = await resolved(cursor.fetchall()) if cursor.description else []
            rows = [tuple(it.values() if isinstance(it, Mapping) else it) for it in rows]
            return Result(cursor.rowcount, rows)
        finally:
            await resolved(cursor.close())

    @asynccontextmanager
    async def _committing(self) -> AsyncIterator[None]:
        try:
            yield
            self._native.commit()
        except BaseException:
            with suppress(Exception):
                self._native.rollback()
            raise


@asynccontextmanager
async def _setting(write: Callable[[Any], object], old: object, new: object) -> AsyncIterator[None]:
    """Change a connection's setting, and return it to its pool as it was."""
    await resolved(write(new))
    try:
        yield
    finally:
        with suppress(Exception):  # The connection is broken.
            await resolved(write(old))


class _Psycopg(_DbApi):
    dialect = "postgresql"

    def __init__(self, native: Any) -> None:
        super().__init__(native)
        if native.info.transaction_status.name in ("INTRANS", "INERROR"):
            raise JournalError(_IN_TRANSACTION)

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        async with _setting(self._native.set_autocommit, self._native.autocommit, True):
            yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with entered(self._native.transaction()):
            yield self._native


class _MySql(_DbApi):
    dialect = "mysql"

    def __init__(self, native: Any) -> None:
        super().__init__(native)
        if native.server_status & 1:  # SERVER_STATUS_IN_TRANS
            raise JournalError(_IN_TRANSACTION)

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        async with _setting(self._native.autocommit, self._native.get_autocommit(), True):
            yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        # After BEGIN, the statements that follow a deadlock's rollback would commit by themselves.
        manual = _setting(self._native.autocommit, self._native.get_autocommit(), False)
        async with manual, self._committing():
            yield self._native


class _Sqlite(_DbApi):
    dialect, placeholder = "sqlite", "?"

    def __init__(self, native: Any) -> None:
        super().__init__(native)
        if isinstance(getattr(native, "autocommit", None), bool):
            raise JournalError("open the journal's SQLite connections without `autocommit`")
        if native.in_transaction:
            raise JournalError(_IN_TRANSACTION)
        write = partial(setattr, native, "isolation_level")
        self._isolation = partial(_setting, write, native.isolation_level)

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        async with self._isolation(None):
            yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with self._isolation("IMMEDIATE"), self._committing():
            self._native.execute("BEGIN IMMEDIATE")
            yield self._native


class _Django(_DbApi):
    def __init__(self, native: Any) -> None:
        super().__init__(native)
        self.dialect = dialect_named(native.vendor)

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        if self._native.in_atomic_block or not self._native.get_autocommit():
            raise JournalError(f"{_IN_TRANSACTION}; see transaction.non_atomic_requests")
        yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        atomic = importlib.import_module("django.db.transaction").atomic
        with atomic(self._native.alias, durable=True):
            yield self._native

    @asynccontextmanager
    async def working(self, step: str, native: Any) -> AsyncIterator[list[Change]]:
        callbacks = len(native.run_on_commit)
        yield []
        if len(native.run_on_commit) > callbacks:
            warn_once(step, "uses on_commit, which a crash would skip; make that call a later step")


class _Asyncpg(Connection):
    dialect, placeholder = "postgresql", "${}"

    def __init__(self, native: Any) -> None:
        self._native = native
        if native.is_in_transaction():
            raise JournalError(_IN_TRANSACTION)

    async def send(self, text: str, values: tuple[object, ...]) -> Result:
        if text.startswith("SELECT"):
            return Result(0, [tuple(it) for it in await self._native.fetch(text, *values)])
        count = (await self._native.execute(text, *values)).split()[-1]
        return Result(int(count) if count.isdigit() else 0, [])

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with self._native.transaction():
            yield self._native


class _SqlAlchemy(Connection):
    def __init__(self, native: Any, sessions: Any) -> None:
        self._native, self._sessions = native, sessions
        self.dialect = dialect_named(native.dialect.name)
        styles = {"qmark": "?", "numeric_dollar": "${}"}
        self.placeholder = styles.get(native.dialect.paramstyle, "%s")
        driver = getattr(native, "sync_connection", native).connection.dbapi_connection
        self._is_autocommit = native.dialect.detect_autocommit_setting(driver)

    async def send(self, text: str, values: tuple[object, ...]) -> Result:
        return self._read(await resolved(self._native.exec_driver_sql(text, values)))

    @classmethod
    def run_alone(cls, engine: Any, statement: str, values: Mapping[str, object]) -> Result:
        """Borrow a connection of a blocking engine, and commit one statement."""
        with engine.connect() as native:
            self = cls(native, None)
            if not self._is_autocommit:
                native.execution_options(isolation_level="AUTOCOMMIT")
            text, names = translate(statement, self.dialect, self.placeholder)
            return cls._read(native.exec_driver_sql(text, tuple(values[it] for it in names)))

    @staticmethod
    def _read(result: Any) -> Result:
        return Result(result.rowcount, [tuple(it) for it in result] if result.returns_rows else [])

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        if not self._is_autocommit:
            await resolved(self._native.execution_options(isolation_level="AUTOCOMMIT"))
        yield
        if self.dialect == "sqlite":
            # A common recipe sends BEGIN from an event listener, whatever the isolation level.
            await resolved(self._native.commit())

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        if self._is_autocommit:
            level = "SERIALIZABLE" if self.dialect == "sqlite" else "READ COMMITTED"
            await resolved(self._native.execution_options(isolation_level=level))
        async with entered(self._native.begin()):
            if self._sessions is None:
                yield self._native
                return
            # In this mode, the session's `commit` only flushes.
            joined = self._sessions(bind=self._native, join_transaction_mode="rollback_only")
            async with entered(joined) as session:
                yield session
                await resolved(session.commit())

    @asynccontextmanager
    async def working(self, step: str, native: Any) -> AsyncIterator[list[Change]]:
        async with watching(step, getattr(self._native, "sync_connection", self._native)) as left:
            yield left
            if self._sessions:
                await resolved(native.flush())


class _Custom(Connection):
    def __init__(self, adapter: Adapter) -> None:
        self._adapter = adapter
        self.dialect, self.placeholder = dialect_named(adapter.dialect), adapter.placeholder

    async def send(self, text: str, values: tuple[object, ...]) -> Result:
        changed, rows = await resolved(self._adapter.execute(text, values))
        return Result(changed, [tuple(it) for it in rows])

    def autocommit(self) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    def transaction(self) -> AbstractAsyncContextManager[Any]:
        return entered(self._adapter.transaction())

    def working(self, step: str, native: Any) -> AbstractAsyncContextManager[list[Change]]:
        return nullcontext([])  # Any session could be the adapter's own.


_DRIVERS: dict[str, Callable[[Any], Connection]] = {
    "psycopg": _Psycopg,
    "asyncpg": _Asyncpg,
    "pymysql": _MySql,
    "sqlite3": _Sqlite,
}


def connector(database: Any, is_async: bool) -> Pool:
    """Adapt the argument of `Journal` or `AsyncJournal`."""
    listen()
    libraries = packages(database)
    if "django" in libraries:
        _require_kind(False, is_async)
        return Pool(partial(_from_django, database.alias), is_async)
    if "sqlalchemy" in libraries:
        sessions = database if hasattr(database, "kw") else None
        engine = sessions.kw.get("bind") if sessions else database
        if not hasattr(engine, "pool") or (sessions and sessions.kw.get("binds")):
            raise TypeError("pass a SQLAlchemy engine, or a sessionmaker that is bound to one")
        if not hasattr(engine.dialect, "detect_autocommit_setting"):
            raise TypeError("the journal needs SQLAlchemy 2.0.43 or later")
        _require_kind(engine.dialect.is_async, is_async)
        connect = partial(_from_engine, engine, sessions)
        spare, shortcut = partial(_beside_engine, engine), partial(_in_one_greenlet, engine)
        return Pool(connect, is_async, engine_gauge(engine), spare, shortcut)
    if "psycopg_pool" in libraries:
        _require_kind(hasattr(database, "__aenter__"), is_async)
        connect = partial(_from_function, database.connection, is_async)
        return Pool(connect, is_async, partial(psycopg_gauge, database))
    if "asyncpg" in libraries and hasattr(database, "acquire"):
        _require_kind(True, is_async)
        connect = partial(_from_function, database.acquire, is_async)
        return Pool(connect, is_async, partial(asyncpg_gauge, database))
    if callable(database) and not _is_connection(database):
        return Pool(partial(_from_function, database, is_async), is_async)
    raise TypeError(
        "the journal needs a pool, a SQLAlchemy engine or sessionmaker, django.db.connection, "
        f"or a function that opens a connection, not {type(database).__name__}"
    )


@asynccontextmanager
async def _from_django(alias: str) -> AsyncIterator[Connection]:
    native = importlib.import_module("django.db").connections[alias]
    try:
        yield _Django(native)
    except Exception:
        # Django itself replaces a broken connection only between requests.
        if native.connection and not native.in_atomic_block and not native.is_usable():
            await _close(native)
        raise


@asynccontextmanager
async def _from_engine(engine: Any, sessions: Any) -> AsyncIterator[Connection]:
    async with entered(engine.connect()) as native:
        yield _SqlAlchemy(native, sessions)


def _in_one_greenlet(
    engine: Any, statement: str, values: Mapping[str, object]
) -> Awaitable[Result] | None:
    """An `AsyncConnection` would take four greenlets and a task for the statement."""
    # Elsewhere, returning a connection takes I/O, which needs that task's shield.
    if not (engine.dialect.is_async and engine.dialect.name == "postgresql"):
        return None
    # A pool that has all its overflow to spare never waits, so it cannot starve.
    limit = getattr(pool := engine.pool, "_max_overflow", 0)
    if not limit or pool.overflow() > 0:
        return None
    spawn = importlib.import_module("sqlalchemy.util").greenlet_spawn
    running: Awaitable[Result] = spawn(_SqlAlchemy.run_alone, engine.sync_engine, statement, values)
    return running


@asynccontextmanager
async def _beside_engine(engine: Any) -> AsyncIterator[Connection]:
    """A connection with the settings of the engine's pool, beyond its limit."""
    pool = engine.pool.recreate()
    spare = importlib.import_module("sqlalchemy").Engine(pool, engine.dialect, engine.url)
    spare = type(engine)(spare) if engine.dialect.is_async else spare
    try:
        async with _from_engine(spare, None) as connection:
            yield connection
    finally:
        await resolved(spare.dispose())


@asynccontextmanager
async def _from_function(function: Callable[[], Any], is_async: bool) -> AsyncIterator[Connection]:
    async with AsyncExitStack() as stack:
        native = function()
        if not hasattr(native, "__aenter__" if is_async else "__enter__"):
            _require_kind(inspect.isawaitable(native) or hasattr(native, "__aenter__"), is_async)
        if inspect.iscoroutine(native):
            native = await native
        if _is_connection(native):
            stack.push_async_callback(_close, native)
        else:
            native = await stack.enter_async_context(entered(native))
        if isinstance(native, Adapter):
            yield _Custom(native)
        elif known := packages(native) & _DRIVERS.keys():
            yield _DRIVERS[known.pop()](native)
        else:
            raise TypeError(f"use {type(native).__module__} through SQLAlchemy or an Adapter")


async def _close(native: Any) -> None:
    with suppress(Exception):  # The connection is broken.
        await resolved(native.close())


def _is_connection(value: object) -> bool:
    return hasattr(value, "cursor")


def _require_kind(is_async: bool, expected: bool) -> None:
    if is_async != expected:
        raise TypeError(f"this database needs {'AsyncJournal' if is_async else 'Journal'}")
