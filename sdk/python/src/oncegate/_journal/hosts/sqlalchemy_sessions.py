"""Notices what a step or a worker's work writes through the application's SQLAlchemy sessions."""

import functools
import sys
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from typing import Any
from weakref import WeakSet

from ..core.errors import JournalError
from ..core.host import Change
from ..core.scope import FOREIGN, REMEDY, Scope, running_step, warn
from . import sqlalchemy_changes as _changes
from . import sqlalchemy_edits as _edits
from .sqlalchemy_changes import SessionChange
from .writes import is_write, note_own_statement

# A call inside the step records itself there, over another connection.
_STEPS_TABLE = "oncegate_steps"
# The sessions that this request has used.
_sessions: ContextVar[WeakSet[Any] | None] = ContextVar("oncegate_sessions", default=None)
_watch: ContextVar["_Watch | None"] = ContextVar("oncegate_watch", default=None)


class _Watch:
    """What a running step or job has changed outside the connection `own`."""

    def __init__(self, own: object, edits: _edits.Edits) -> None:
        self.own, self.changes = own, list[SessionChange]()
        self.edits = edits
        self.outer = _watch.get()
        self.left: list[SessionChange] = []
        """The changes that were uncommitted at the end."""
        self.guarded: Scope | None = None
        """The running step, if a resend would repeat what it commits elsewhere."""
        self.refusal: JournalError | None = None
        self._guarded_changes: list[SessionChange] = []

    def note_write(self, connection: Any) -> None:
        self.changes.append(change := _changes.on_connection(connection))
        if self._is_guarding():
            self._guarded_changes.append(change)

    def check_write(self, connection: Any) -> None:
        if self._is_guarding() and _changes.commits_at_once(connection):
            self._refuse()

    def check_commit(self, connection: Any) -> None:
        held = [it for it in self._guarded_changes if it.holder() is connection]
        if self.guarded and any(change.state == "open" for change in held):
            # After a failed commit, SQLAlchemy would return the connection without a rollback.
            connection.connection.rollback()
            _changes.note_rollback(connection)
            self._refuse()

    def _is_guarding(self) -> bool:
        """A call inside the step has a record of its own, so it may commit elsewhere."""
        return self.guarded is not None and running_step() is self.guarded

    def _refuse(self) -> None:
        assert self.guarded
        problem = "commits through another session, which a resend would repeat"
        remedy = f"{REMEDY}, or write to another database in a call or call_once step"
        self.refusal = JournalError(f"step {self.guarded.name!r} {problem}; {remedy}")
        raise self.refusal


def listen() -> None:
    if "sqlalchemy" in sys.modules:
        with suppress(AttributeError, ImportError):  # Its import has not finished.
            _listen()


@functools.cache
def _listen() -> None:
    def note_flush(_: object, connection: Any, instance: object) -> None:
        _changes.note_flush(library.orm.object_session(instance), connection, instance)

    def check_statement(connection: Any, cursor: object, text: str, *_: object) -> None:
        if writer := _writer_of(connection, text):
            writer.check_write(connection)

    def check_commit(connection: Any) -> None:
        if watch := _watch.get():
            watch.check_commit(connection)

    def note_statement(connection: Any, cursor: object, text: str, *_: object) -> None:
        watch = _watch.get()
        if watch and connection is watch.own:
            note_own_statement(text)
        elif writer := _writer_of(connection, text):
            writer.note_write(connection)

    library = import_module("sqlalchemy")
    if not hasattr(library.engine.Connection, "get_transaction"):  # It is older than 1.4.
        return
    # An application that uses only engines has not imported it, but its statements count too.
    import_module("sqlalchemy.orm")
    for name in ("after_transaction_create", "after_attach"):
        library.event.listen(library.orm.Session, name, note_session)
    for name in ("before_insert", "before_update", "before_delete"):
        library.event.listen(library.orm.Mapper, name, note_flush)
    library.event.listen(library.engine.Engine, "before_cursor_execute", check_statement)
    library.event.listen(library.engine.Engine, "commit", check_commit)
    library.event.listen(library.engine.Engine, "after_cursor_execute", note_statement)
    _changes.listen(library)
    _edits.listen(library)


def note_session(session: Any, *_: object) -> None:
    _edits.note_use(session)

    # A session that is bound to a connection, like the step's, has no transaction of its own.
    is_joined = isinstance(session.bind, import_module("sqlalchemy").engine.Connection)
    if not is_joined and (sessions := _sessions.get()) is not None:
        sessions.add(session)


def _writer_of(connection: Any, text: str) -> _Watch | None:
    """The innermost work whose write this statement is, unless that uses its own connection."""
    watch = _watch.get()
    while watch and watch.edits.is_flushing_for_caller():
        watch = watch.outer
    if watch is None or connection is watch.own:
        return None
    return watch if is_write(text) and _STEPS_TABLE not in text else None


@contextmanager
def tracking(known: Iterable[Any] = ()) -> Iterator[None]:
    """Deleting a loaded object causes no event, so middleware collects the request's sessions."""
    token = _sessions.set(WeakSet(known))
    try:
        yield
    finally:
        _sessions.reset(token)


@contextmanager
def observing(own: object, sessions: Iterable[Any] = ()) -> Iterator[_Watch]:
    """Watch the block's writes outside the connection `own`. It may also use these sessions."""
    listen()
    known = [*sessions, *(_sessions.get() or ())]
    with tracking(known), _edits.recording(known) as edits:
        token = _watch.set(watch := _Watch(own, edits))
        try:
            yield watch
        finally:
            watch.guarded = None
            _watch.reset(token)
        edited = [db for db in edits.sessions if own is None or db.bind is not own]
        used = {*edited, *(_sessions.get() or ())}
    watch.left += [_changes.in_session(db, it) for db in used for it in edits.unflushed_in(db)]
    watch.left += [it for it in watch.changes if it.state == "open"]
    if watch.outer:
        watch.outer.changes += watch.left


@asynccontextmanager
async def watching(own: object) -> AsyncIterator[list[Change]]:
    """Surrounds a step's work. Afterwards, the list has what that left uncommitted elsewhere."""
    step = running_step()
    left: list[Change] = []
    with observing(own) as watch:
        watch.guarded = step if step and step.core.is_recorded else None
        try:
            yield left
        finally:
            if watch.refusal:  # The work may have caught it.
                raise watch.refusal
    left += watch.left
    if left:
        warn(FOREIGN, f"left changes in another session, so a crash would block it; {REMEDY}")
    elif watch.changes:
        warn(FOREIGN, f"wrote in another transaction, which no journal can record; {REMEDY}")


def unflushed(session: Any) -> list[object]:
    return [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
