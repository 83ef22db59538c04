"""Django's database connections."""

import importlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from ..core.connection import Connection
from ..core.dialects import dialect_named
from ..core.errors import JournalError
from ..core.host import Change, State
from ..core.pools import Pool
from .dbapi import DbApi
from .driver import close, require_kind
from .writes import note_own_statement

_IN_ATOMIC = (
    "a journal cannot record inside transaction.atomic or ATOMIC_REQUESTS; keep the transaction, "
    "and make it a step with oncegate.django.journaled or attempt.transaction(with_calls=True)"
)


def django_pool(database: Any, is_async: bool) -> Pool:
    require_kind(False, is_async)
    connect = partial(_from_django, database.alias)
    spare = partial(_beside_django, database.alias)
    return Pool(connect, is_async, spare=spare, is_thread_bound=True)


def _announce(execute: Callable[..., object], text: object, *details: object) -> object:
    note_own_statement(text)
    return execute(text, *details)


class _Hooks:
    """Defers a step's result. Django runs the hooks as it commits, and raises if one fails."""

    state: State = "committed"


class Django(DbApi):
    is_exclusive = True  # The connection belongs to one thread.

    def __init__(self, native: Any) -> None:
        super().__init__(native)
        self.dialect = dialect_named(native.vendor)

    @asynccontextmanager
    async def autocommit(self) -> AsyncIterator[None]:
        if self._native.in_atomic_block or not self._native.get_autocommit():
            raise JournalError(_IN_ATOMIC)
        yield

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        atomic = importlib.import_module("django.db.transaction").atomic
        with atomic(self._native.alias, durable=True):
            yield self._native

    @asynccontextmanager
    async def working(self, native: Any) -> AsyncIterator[list[Change]]:
        callbacks = len(native.run_on_commit)
        left: list[Change] = []
        with native.execute_wrapper(_announce):
            yield left
        if len(native.run_on_commit) > callbacks:
            left.append(_Hooks())

    async def flush(self, native: Any) -> None:
        native.validate_no_broken_transaction()


@asynccontextmanager
async def _from_django(alias: str) -> AsyncIterator[Connection]:
    native = importlib.import_module("django.db").connections[alias]
    try:
        yield Django(native)
    except Exception:
        # Django itself replaces a broken connection only between requests.
        if native.connection and not native.in_atomic_block and not native.is_usable():
            await close(native)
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
        await close(native)
