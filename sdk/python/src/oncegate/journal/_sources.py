"""Turns the argument of a journal into a pool. A library is recognised by its classes' package."""

import importlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import (
    AsyncExitStack,
    asynccontextmanager,
    suppress,
)
from functools import partial
from typing import Any

from ._connection import Adapter, Connection, Result, entered, resolved
from ._drivers import Asyncpg, Custom, Django, MySql, Psycopg, SqlAlchemy, Sqlite, unprepared
from ._pools import Pool, asyncpg_gauge, engine_gauge, psycopg_gauge
from ._sessions import listen
from ._values import packages

_DRIVERS: dict[str, Callable[[Any], Connection]] = {
    "psycopg": Psycopg,
    "asyncpg": Asyncpg,
    "pymysql": MySql,
    "sqlite3": Sqlite,
}


def connector(database: Any, is_async: bool) -> Pool:
    """Adapt the argument of `Journal` or `AsyncJournal`."""
    listen()
    libraries = packages(database)
    if "django" in libraries:
        _require_kind(False, is_async)
        connect = partial(_from_django, database.alias)
        spare = partial(_beside_django, database.alias)
        return Pool(connect, is_async, spare=spare, is_thread_bound=True)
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
        yield Django(native)
    except Exception:
        # Django itself replaces a broken connection only between requests.
        if native.connection and not native.in_atomic_block and not native.is_usable():
            await _close(native)
        raise


@asynccontextmanager
async def _beside_django(alias: str) -> AsyncIterator[Connection]:
    """A new connection with the settings of an alias, outside Django's own pool."""
    native = importlib.import_module("django.db").connections[alias].copy()
    native.settings_dict["OPTIONS"].pop("pool", None)
    native.inc_thread_sharing()  # A step's calls can run in several threads, which take turns.
    try:
        yield Django(native)
    finally:
        await _close(native)


@asynccontextmanager
async def _from_engine(engine: Any, sessions: Any) -> AsyncIterator[Connection]:
    async with entered(engine.connect()) as native:
        connection = SqlAlchemy(native, sessions)
        with connection.unprepared(await connection.is_pooled()):
            yield connection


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
    running: Awaitable[Result] = spawn(SqlAlchemy.run_alone, engine.sync_engine, statement, values)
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
            yield Custom(native)
        elif known := packages(native) & _DRIVERS.keys():
            stack.enter_context(unprepared(native))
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
