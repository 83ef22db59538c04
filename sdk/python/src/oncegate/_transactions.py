"""Keeps a key from being completed while its work's rows can still be rolled back."""

import functools
import inspect
import os
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from typing import Any, NamedTuple
from weakref import WeakSet, ref

from ._errors import OncegateError, UncommittedError
from ._journal.hosts import sqlalchemy_sessions
from ._running import current_owner

_REFUSAL = (
    "the work cannot commit the {} transaction around it, so a rollback would lose its rows while "
    "retries get its result; begin the transaction inside the work, or pass "
    "outside_transaction=True if the work writes nothing in it"
)
_UNCOMMITTED = (
    "the work returned before its SQLAlchemy writes were committed, so its outcome is unknown; "
    "commit inside the work"
)
_TEST_PHASE = "PYTEST_CURRENT_TEST"
# A server that a fixture has started inherits the variable, but runs no test.
_INHERITED_PHASE = os.environ.get(_TEST_PHASE)
_UNITTEST_FIXTURES = ("setUp", "setUpClass", "setUpModule")


class _Holder(NamedTuple):
    """A session or a connection, and the task or thread that has last used it."""

    reference: ref[Any]
    owner: object


# SQLAlchemy has no current transaction, so its events name the holders of this context.
_holders: ContextVar[tuple[_Holder, ...]] = ContextVar("oncegate.holders", default=())
# The holders whose transactions a test will roll back.
_of_tests: WeakSet[Any] = WeakSet()


def require_no_transaction() -> None:
    """Raise inside a transaction that only the caller can end."""
    if any(map(_is_in_transaction, _django_connections())):
        raise OncegateError(_REFUSAL.format("Django"))

    # A task that was started inside a block may well outlive it, and write elsewhere.
    own = [it.reference() for it in _open_holders() if it.owner == current_owner()]
    if any(_is_in_block(holder) and holder not in _of_tests for holder in own):
        raise OncegateError(_REFUSAL.format("SQLAlchemy"))


@contextmanager
def requiring_commit() -> Iterator[None]:
    """Surrounds the work, and raises if that returns with uncommitted writes."""
    listen()
    holders = (it.reference() for it in _open_holders())
    sessions = [it for it in holders if hasattr(it, "dirty")]
    with sqlalchemy_sessions.observing(None, sessions) as watch:
        yield
    if any(change.holder() not in _of_tests for change in watch.left):
        raise UncommittedError(_UNCOMMITTED)


def listen() -> None:
    """Only the transactions that begin after this are seen before the work writes in them."""
    sqlalchemy_sessions.listen()
    if "sqlalchemy" in sys.modules:
        with suppress(AttributeError, ImportError):  # Its import has not finished.
            _listen()


@functools.cache
def _listen() -> None:
    library = import_module("sqlalchemy")
    if not hasattr(library.engine.Connection, "get_transaction"):  # It is older than 1.4.
        return
    session = import_module("sqlalchemy.orm").Session
    library.event.listen(session, "after_transaction_create", _note_session)
    # A framework such as FastAPI begins a request's transaction in another thread and context.
    library.event.listen(session, "do_orm_execute", _note_query)
    library.event.listen(library.engine.Engine, "begin", _note_beginning)


def _note_session(session: Any, transaction: Any) -> None:
    if transaction.parent is not None:
        return
    _note_beginning(session)

    # This is SQLAlchemy's recipe for tests, in which a session's commit only ends a savepoint.
    is_joined = getattr(session, "join_transaction_mode", None) == "create_savepoint"
    if is_joined and hasattr(session.bind, "get_transaction") and not _is_in_block(session.bind):
        _of_tests.add(session.bind)


def _note_query(query: Any) -> None:
    _note_use(query.session)
    sqlalchemy_sessions.note_session(query.session)


def _note_use(holder: object) -> None:
    others = [it for it in _open_holders() if it.reference() is not holder]
    _holders.set((*others, _Holder(ref(holder), current_owner())))


def _note_beginning(holder: object) -> None:
    _note_use(holder)
    if _is_in_fixture():
        _of_tests.add(holder)
    else:
        _of_tests.discard(holder)


def _is_in_fixture() -> bool:
    phase = os.environ.get(_TEST_PHASE, "")
    if phase.endswith("(setup)") and phase != _INHERITED_PHASE:
        return True
    if "unittest" not in sys.modules:
        return False
    stack = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_code.co_name in _UNITTEST_FIXTURES for frame, _ in stack)


def _open_holders() -> list[_Holder]:
    return [it for it in _holders.get() if _has_transaction(it.reference())]


def _has_transaction(holder: Any) -> bool:
    return holder is not None and holder.get_transaction() is not None


def _is_in_block(holder: object) -> bool:
    """Whether a `with` statement ends the transaction. The work can commit any other itself."""
    return getattr(holder, "_trans_context_manager", None) is not None


def _django_connections() -> list[Any]:
    if "django.db" not in sys.modules or not import_module("django.conf").settings.configured:
        return []
    return list(import_module("django.db").connections.all(initialized_only=True))


def _is_in_transaction(database: Any) -> bool:
    if not database.in_atomic_block:
        return bool(database.connection and not database.autocommit)

    # Django allows a durable block only in those of its `TestCase`. This one sends no statement.
    atomic = import_module("django.db.transaction").atomic
    try:
        with atomic(database.alias, savepoint=False, durable=True):
            return False
    except RuntimeError:
        return True
