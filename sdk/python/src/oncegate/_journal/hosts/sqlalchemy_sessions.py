"""Notices a transaction step that writes through a SQLAlchemy session other than its own."""

import functools
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from importlib import import_module
from typing import Any
from weakref import WeakSet

from ..core.host import Change
from ..core.scope import FOREIGN, REMEDY, warn
from . import sqlalchemy_changes as _changes
from .private import warn_of_change
from .sqlalchemy_changes import SessionChange
from .writes import is_write, note_own_statement

# A call inside the step records itself there, over another connection.
_STEPS_TABLE = "oncegate_steps"
# The sessions that this request has used.
_sessions: ContextVar[WeakSet[Any] | None] = ContextVar("oncegate_sessions", default=None)
_watch: ContextVar["_Watch | None"] = ContextVar("oncegate_watch", default=None)


class _Watch:
    """What a running step has changed outside the connection `own`."""

    def __init__(self, own: object) -> None:
        self.own, self.changes = own, list[SessionChange]()
        self._before = {id(it): dict(vars(it)) for _, it in _pending()}

    def has_changed(self, instance: object) -> bool:
        """A mere read in the step can flush what the request had changed before it."""
        before = self._before.get(id(instance))
        return not before or any(before.get(k) is not v for k, v in vars(instance).items())


def listen() -> None:
    if "sqlalchemy" in sys.modules:
        _listen()


@functools.cache
def _listen() -> None:
    def note_session(session: Any, _: object) -> None:
        # A session that is bound to a connection, like the step's, has no transaction of its own.
        is_joined = isinstance(session.bind, library.engine.Connection)
        if not is_joined and (sessions := _sessions.get()) is not None:
            sessions.add(session)

    def note_flush(_: object, connection: Any, instance: object) -> None:
        _changes.note_flush(library.orm.object_session(instance), connection, instance)
        if (watch := _watch.get()) and connection is not watch.own and watch.has_changed(instance):
            watch.changes.append(_changes.on_connection(connection))

    def note_statement(connection: Any, cursor: object, text: str, *_: object) -> None:
        watch = _watch.get()
        if watch and connection is watch.own:
            note_own_statement(text)
        elif watch and is_write(text) and _STEPS_TABLE not in text:
            is_flush = any(map(_is_flushing, _sessions.get() or ()))
            if not is_flush:
                watch.changes.append(_changes.on_connection(connection))

    library = import_module("sqlalchemy")
    if not hasattr(library.engine.Connection, "get_transaction"):  # It is older than 1.4.
        return
    # An application that uses only engines has not imported it, but its statements count too.
    import_module("sqlalchemy.orm")
    for name in ("after_transaction_create", "after_attach"):
        library.event.listen(library.orm.Session, name, note_session)
    for name in ("before_insert", "before_update", "before_delete"):
        library.event.listen(library.orm.Mapper, name, note_flush)
    library.event.listen(library.engine.Engine, "after_cursor_execute", note_statement)
    _changes.listen(library)


def _is_flushing(session: Any) -> bool:
    if not hasattr(session, "_flushing"):
        warn_of_change("SQLAlchemy's Session._flushing", "every flush counts as the step's write")
    return getattr(session, "_flushing", False)


@contextmanager
def tracking(known: WeakSet[Any] | None = None) -> Iterator[None]:
    """Changing a loaded object causes no event, so middleware collects the request's sessions."""
    token = _sessions.set(WeakSet(known or ()))
    try:
        yield
    finally:
        _sessions.reset(token)


@asynccontextmanager
async def watching(own: object) -> AsyncIterator[list[Change]]:
    """Afterwards, the list has what the block left uncommitted outside the connection `own`."""
    listen()
    left: list[Change] = []
    with tracking(_sessions.get()):
        token = _watch.set(watch := _Watch(own))
        try:
            yield left
        finally:
            _watch.reset(token)
        left += [_changes.in_session(db, it) for db, it in _pending() if watch.has_changed(it)]
    left += [it for it in watch.changes if it.state == "open"]
    if left:
        warn(FOREIGN, f"left changes in another session, so a crash would block it; {REMEDY}")
    elif watch.changes:
        warn(FOREIGN, f"wrote in another transaction, which a crash would repeat; {REMEDY}")


def unflushed(session: Any) -> list[object]:
    return [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]


def _pending() -> list[tuple[Any, object]]:
    sessions = list(_sessions.get() or ())
    return [(session, instance) for session in sessions for instance in unflushed(session)]
