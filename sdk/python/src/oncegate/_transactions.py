"""Warns of a transaction that is still open when the work's key is completed.

If that transaction rolls back, the work's rows are lost, and every retry gets the stored success.
Work that only calls a provider is correct there, so nothing is refused.
"""

import functools
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from typing import Any
from weakref import WeakSet, ref

from ._journal.hosts.writes import is_write
from ._recovery import log

# SQLAlchemy has no current transaction, so its events name the sessions and connections that have
# begun one in this context, and the transactions in which the running work writes.
_holders: ContextVar[tuple[ref[Any], ...]] = ContextVar("oncegate.holders", default=())
_watched: ContextVar[WeakSet[Any] | None] = ContextVar("oncegate.watched", default=None)


@contextmanager
def watching_transactions(operation: str) -> Iterator[None]:
    """Surrounds the work."""
    listen()
    transactions = WeakSet(filter(None, (holder.get_transaction() for holder in _open_holders())))
    token = _watched.set(transactions)
    try:
        yield
    finally:
        _watched.reset(token)
    # The work has succeeded, so no failure of this check may change its outcome.
    with suppress(Exception):
        if any(transaction.is_active for transaction in transactions) or _is_in_django_block():
            _warn(operation)


def listen() -> None:
    """Only the transactions that begin after this are seen before the work writes in them."""
    if "sqlalchemy" in sys.modules:
        with suppress(AttributeError, ImportError):  # Its import has not finished.
            _listen()


@functools.cache
def _listen() -> None:
    library = import_module("sqlalchemy")
    if not hasattr(library.engine.Connection, "get_transaction"):  # It is older than 1.4.
        return
    session = import_module("sqlalchemy.orm").Session
    library.event.listen(session, "after_transaction_create", _note_beginning)
    library.event.listen(session, "after_attach", _note_write)
    library.event.listen(library.engine.Engine, "begin", _note_beginning)
    library.event.listen(library.engine.Engine, "after_cursor_execute", _note_statement)


def _open_holders() -> list[Any]:
    holders = (reference() for reference in _holders.get())
    return [holder for holder in holders if holder and holder.get_transaction() is not None]


def _note_beginning(holder: object, *_: object) -> None:
    _holders.set(tuple(map(ref, {holder, *_open_holders()})))


def _note_statement(connection: object, cursor: object, text: str, *_: object) -> None:
    if _watched.get() is not None and is_write(text):
        _note_write(connection)


def _note_write(holder: Any, *_: object) -> None:
    transactions = _watched.get()
    if transactions is not None and (transaction := holder.get_transaction()) is not None:
        transactions.add(transaction)


def _is_in_django_block() -> bool:
    if "django.db" not in sys.modules or not import_module("django.conf").settings.configured:
        return False
    used = import_module("django.db").connections.all(initialized_only=True)
    return any(database.connection and not database.get_autocommit() for database in used)


@functools.lru_cache(maxsize=1024)
def _warn(operation: str) -> None:
    log.warning(
        "the work of %r has returned inside an open database transaction; a rollback would lose "
        "its rows while retries get the stored result, so let the work commit its own "
        "transaction, or use a journal's transaction step",
        operation,
    )
