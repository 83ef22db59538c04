"""Tells a work's changes to SQLAlchemy's objects from those of its caller."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from .private import warn_of_change

# The work of this context, and the works around it.
_enclosing: ContextVar[tuple["Edits", ...]] = ContextVar("oncegate_edits", default=())
# Every session, with the running works that have used it, or whose callers have.
_works_of: WeakKeyDictionary[Any, set["Edits"]] = WeakKeyDictionary()


class Edits:
    """The objects that one work has added, changed or deleted."""

    def __init__(self, known: list[Any]) -> None:
        self.loop = _running_loop()
        self.sessions: WeakSet[Any] = WeakSet()
        self._states: WeakSet[Any] = WeakSet()
        self._flushing_for_caller: WeakSet[Any] = WeakSet()

        # A deletion causes no event, and the work may use a session that its context does not know.
        sessions = filter(None, (reference() for reference in _works_of.keyrefs()))
        self._deleted_before = {id(it): it for session in sessions for it in session.deleted}
        self._flagged_before = {state for session in known for state in _flagged_in(session)}

        self._groups: list[set[Edits]] = []
        self._has_ended = False
        for session in known:
            self.follow(session)

    def follow(self, session: Any) -> None:
        """Also count the session's changes outside the work's context, as in a thread pool."""
        works = _works_of.setdefault(session, set())
        if self not in works and not self._has_ended:
            works.add(self)
            self._groups.append(works)

    def end(self) -> None:
        """A task that the work has started may keep its context for much longer."""
        self._has_ended = True
        for works in self._groups:
            works.discard(self)

    def unflushed_in(self, session: Any) -> list[object]:
        inspect = import_module("sqlalchemy").inspect
        added = [it for it in session.new if inspect(it) in self._states]
        changed = [it for it in session.dirty if inspect(it) in self._states]
        deleted = [it for it in session.deleted if id(it) not in self._deleted_before]
        return [*added, *filter(session.is_modified, changed), *deleted]

    def is_flushing_for_caller(self) -> bool:
        """A mere read in the work can flush what its caller had changed."""
        return any(map(_is_flushing, self._flushing_for_caller))

    def note_change(self, session: Any, state: Any) -> None:
        # A flush sets foreign keys, and runs the application's listeners.
        if not (session in self._flushing_for_caller and _is_flushing(session)):
            self.sessions.add(session)
            self._states.add(state)

    def note_flush(self, session: Any) -> None:
        self.note_flush_end(session)
        if not self.unflushed_in(session) and _flagged_in(session) <= self._flagged_before:
            self._flushing_for_caller.add(session)

    def note_flush_end(self, session: Any) -> None:
        self._flushing_for_caller.discard(session)


@contextmanager
def recording(sessions: list[Any]) -> Iterator[Edits]:
    """Surrounds a work, whose caller has used these sessions."""
    edits = Edits(sessions)
    token = _enclosing.set((*_enclosing.get(), edits))
    try:
        yield edits
    finally:
        _enclosing.reset(token)
        edits.end()


def note_use(session: Any) -> None:
    for edits in _enclosing.get():
        edits.follow(session)


def listen(library: Any) -> None:
    def follow(attribute: Any) -> None:
        add(attribute, "set", _note_assignment, raw=True)
        for name in ("append", "remove", "modified"):
            add(attribute, name, _note_change, raw=True)

    add, sessions = library.event.listen, library.orm.Session
    add(sessions, "after_transaction_create", lambda it, _: _works_of.setdefault(it, set()))
    add(sessions, "after_attach", lambda _, state: _note_change(state), raw=True)
    # The application's own listeners may add objects to the caller's flush.
    add(sessions, "before_flush", _note_flush, insert=True)
    add(sessions, "after_transaction_end", _note_transaction_end)

    add(object, "attribute_instrument", lambda kind, name, attribute: follow(attribute))
    for kind in _mapped_classes():
        for member in list(vars(kind).values()):
            if isinstance(member, library.orm.attributes.InstrumentedAttribute):
                follow(member)
    for session in _existing_sessions(library):
        _works_of.setdefault(session, set())


def _existing_sessions(library: Any) -> list[Any]:
    if not hasattr(library.orm.session, "_sessions"):
        part = "SQLAlchemy's orm.session._sessions"
        warn_of_change(part, "a deletion before the first client counts as the work's write")
        return []
    return list(filter(None, (it() for it in library.orm.session._sessions.valuerefs())))


def _mapped_classes() -> list[type]:
    """SQLAlchemy has no public list of the classes that it has already mapped."""
    found: dict[int, type] = {}
    unvisited: list[type] = [object]
    while unvisited:
        kind = unvisited.pop()
        if id(kind) not in found:
            found[id(kind)] = kind
            unvisited += type.__subclasses__(kind)
    return [kind for kind in found.values() if "__mapper__" in vars(kind)]


def _note_assignment(state: Any, value: object, previous: object, *_: object) -> None:
    if value is not previous:
        _note_change(state)


def _note_change(state: Any, *_: object) -> None:
    session = state.session
    if session is None:  # The object counts once it is added to one.
        return

    # A work's threads and greenlets may lack its context, but its own tasks inherit it.
    works = tuple(_works_of.get(session, ()))
    outside_loop = [it for it in works if it.loop is None or it.loop is not _running_loop()]
    for edits in (*_enclosing.get(), *outside_loop):
        edits.note_change(session, state)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _flagged_in(session: Any) -> set[Any]:
    """`flag_dirty` causes no event, but lets a listener of the next flush write for an object."""
    states = map(import_module("sqlalchemy").inspect, session.dirty)
    return {state for state in states if not state.committed_state}


def _note_flush(session: Any, *_: object) -> None:
    for edits in _enclosing.get():
        edits.note_flush(session)


def _note_transaction_end(session: Any, _: object) -> None:
    """A flush has a transaction of its own, which also ends if the flush fails."""
    for edits in _enclosing.get():
        edits.note_flush_end(session)


def _is_flushing(session: Any) -> bool:
    if not hasattr(session, "_flushing"):
        warn_of_change("SQLAlchemy's Session._flushing", "every flush counts as the work's write")
    return getattr(session, "_flushing", False)
