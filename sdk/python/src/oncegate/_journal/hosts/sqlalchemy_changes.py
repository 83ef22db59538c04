"""Follows a change in one of the application's SQLAlchemy transactions until that ends."""

from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary, ref

from ..core.host import State
from .private import warn_of_change

_MYSQL_DEADLOCK = 1213
# The open changes of each session, by their objects' identities, and those of each connection.
_unflushed: WeakKeyDictionary[Any, dict[int, tuple[object, "SessionChange"]]] = WeakKeyDictionary()
_written: WeakKeyDictionary[Any, list["SessionChange"]] = WeakKeyDictionary()


class SessionChange:
    def __init__(self, holder: object) -> None:
        self.holder = ref(holder)
        """The session until the change is flushed, and then the connection."""
        self.outcome: State = "open"
        self.committing: ref[Any] | None = None
        self.later_savepoints = 0
        self.is_aborted = False

    @property
    def state(self) -> State:
        # SQLAlchemy announces a COMMIT beforehand, and afterwards only its failure.
        has_ended = self.committing and not getattr(self.committing(), "is_active", False)
        return "committed" if has_ended and self.outcome == "open" else self.outcome


def in_session(session: Any, instance: object) -> SessionChange:
    changes = _unflushed.setdefault(session, {})
    return changes.setdefault(id(instance), (instance, SessionChange(session)))[1]


def commits_at_once(connection: Any) -> bool:
    is_autocommit: bool = connection.get_transaction() is None
    if not hasattr(connection, "_is_autocommit_isolation"):
        part = "SQLAlchemy's Connection._is_autocommit_isolation"
        warn_of_change(part, "a write in another session is uncommitted until its commit")
    with suppress(AttributeError, NotImplementedError):  # It depends on the version and dialect.
        is_autocommit |= connection._is_autocommit_isolation()
        driver = connection.connection.dbapi_connection
        # With SQLite, an event listener may have sent BEGIN despite the setting.
        if not getattr(connection.connection.driver_connection, "in_transaction", False):
            is_autocommit |= connection.dialect.detect_autocommit_setting(driver)
    return is_autocommit


def on_connection(connection: Any, change: SessionChange | None = None) -> SessionChange:
    change = change or SessionChange(connection)
    change.holder = ref(connection)
    if commits_at_once(connection):
        change.outcome = "committed"
    else:
        _written.setdefault(connection, []).append(change)
    return change


def note_flush(session: Any, connection: Any, instance: object) -> None:
    if session and (entry := _unflushed.get(session, {}).pop(id(instance), None)):
        on_connection(connection, entry[1])


def listen(library: Any) -> None:
    def note_end(session: Any, transaction: Any) -> None:
        if transaction.nested or transaction.parent is None:
            _end_unflushed(session, "lost")

    add, sessions = library.event.listen, library.orm.Session
    add(sessions, "after_commit", lambda session: _end_unflushed(session, "committed"))
    add(sessions, "after_transaction_end", note_end)
    for name, listener in {
        "commit": _note_commit,
        "commit_twophase": _note_commit,
        "rollback": note_rollback,
        "rollback_twophase": note_rollback,
        "savepoint": _note_savepoint,
        "release_savepoint": _note_release,
        "rollback_savepoint": _note_partial_rollback,
    }.items():
        add(library.engine.Engine, name, listener)
    add(library.engine.Engine, "handle_error", _note_error)


def _end_unflushed(session: Any, outcome: State) -> None:
    for _, change in _unflushed.pop(session, {}).values():
        change.outcome = outcome


def _open(connection: Any) -> list[SessionChange]:
    if changes := [it for it in _written.pop(connection, ()) if it.state == "open"]:
        _written[connection] = changes
    return changes


def _note_commit(connection: Any, *_: object) -> None:
    for change in _open(connection):
        if change.is_aborted:
            change.outcome = "lost"
        change.committing = ref(connection.get_transaction())


def note_rollback(connection: Any, *_: object) -> None:
    for change in _open(connection):
        change.outcome = "lost"


def _note_savepoint(connection: Any, *_: object) -> None:
    for change in _open(connection):
        change.later_savepoints += 1


def _note_release(connection: Any, *_: object) -> None:
    for change in _open(connection):
        change.later_savepoints = max(0, change.later_savepoints - 1)


def _note_partial_rollback(connection: Any, *_: object) -> None:
    for change in _open(connection):
        change.is_aborted = False
        if not change.later_savepoints:
            change.outcome = "lost"
    _note_release(connection)


def _note_error(context: Any) -> None:
    error, connection = context.original_exception, context.connection
    for change in _open(connection) if connection else ():
        if change.committing or context.is_disconnect or error.args[:1] == (_MYSQL_DEADLOCK,):
            change.outcome = "lost"
        elif connection.dialect.name == "postgresql":  # Its COMMIT would silently roll back.
            change.is_aborted |= isinstance(error, connection.dialect.dbapi.Error)
