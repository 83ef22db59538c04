"""Notices a transaction step that writes through a SQLAlchemy session other than its own."""

import functools
import re
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from importlib import import_module
from typing import Any
from weakref import WeakSet

from ._errors import BlockedError, warn_once

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)
_REMEDY = "write through the session or connection that the step's function receives"
# The sessions that this request has used, and the transactions in which this step has written.
_sessions: ContextVar[WeakSet[Any] | None] = ContextVar("oncegate_sessions", default=None)
_writes: ContextVar[set[Any] | None] = ContextVar("oncegate_writes", default=None)


def listen() -> None:
    if "sqlalchemy.orm" in sys.modules:
        _listen()


@functools.cache
def _listen() -> None:
    def note_session(session: Any, _: object) -> None:
        # A session that is bound to a connection, like the step's, has no transaction of its own.
        is_joined = isinstance(session.bind, library.engine.Connection)
        if not is_joined and (sessions := _sessions.get()) is not None:
            sessions.add(session)

    def note_statement(connection: Any, cursor: object, text: str, *_: object) -> None:
        if (writes := _writes.get()) is not None and _WRITE.match(text):
            writes.add(connection.get_transaction())

    library = import_module("sqlalchemy")
    for name in ("after_transaction_create", "after_attach"):
        library.event.listen(library.orm.Session, name, note_session)
    library.event.listen(library.engine.Engine, "after_cursor_execute", note_statement)


@contextmanager
def tracking(known: WeakSet[Any] | None = None) -> Iterator[None]:
    """Changing a loaded object causes no event, so middleware collects the request's sessions."""
    token = _sessions.set(WeakSet(known or ()))
    try:
        yield
    finally:
        _sessions.reset(token)


@asynccontextmanager
async def guarding(step: str, own: object) -> AsyncIterator[None]:
    """Undo and refuse what the block leaves uncommitted outside the connection `own`."""
    listen()
    writes: set[Any] = set()
    with tracking(_sessions.get()):
        before, token = _pending(), _writes.set(writes)
        try:
            yield
        finally:
            _writes.reset(token)
        after = _pending()
    pending = [it for identity, it in after.items() if identity not in before]
    foreign = [it for it in writes if it and it.connection is not own]
    # A mere read in the step can flush what the request had changed before it.
    uncommitted = [it for it in foreign if it.is_active and before.keys() <= after.keys()]
    for session, instance in pending:
        if instance in session:
            session.expunge(instance)
    for transaction in uncommitted:
        if transaction.connection.dialect.is_async:
            await import_module("sqlalchemy.util").greenlet_spawn(transaction.rollback)
        else:
            transaction.rollback()
    if pending or uncommitted:
        raise BlockedError(
            f"left changes in another session, which could lose them; {_REMEDY}", step
        )
    if foreign:
        warn_once(step, f"wrote in another transaction, which a crash would repeat; {_REMEDY}")


def _pending() -> dict[int, tuple[Any, object]]:
    return {
        id(it): (session, it)
        for session in list(_sessions.get() or ())
        for it in (*session.new, *session.deleted, *filter(session.is_modified, session.dirty))
    }
