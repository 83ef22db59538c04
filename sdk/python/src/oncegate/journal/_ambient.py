"""Finds the attempt for code that is far from the handler, such as a payment plugin."""

import inspect
import uuid
from collections.abc import Callable
from typing import Any, NoReturn

from .._serializer import Inferred
from ._api import AsyncAttempt, Attempt
from ._core import Core
from ._errors import JournalError
from ._pools import Pool
from ._scope import Scope, ambient
from ._slot import Slot, has_served_journal, may_serve_journal


def current_attempt() -> Any:
    """Return the `Attempt` or `AsyncAttempt` of the running request or job.

    Where there is no journal, as in a unit test or a command, its calls run unrecorded.
    """
    current = ambient.get()
    if current is None:
        is_doubtful = may_serve_journal()
    elif current.may_be_borrowed:
        is_doubtful = has_served_journal.is_set()
    else:
        return _attempt_of(current)

    if is_doubtful:
        raise JournalError(
            "current_attempt cannot tell which request this thread or task is working for; run "
            "each piece of work in its request's contextvars.copy_context(), or call "
            "journal.begin(None) here if it has no journal"
        )
    return _Unrecorded()


def _attempt_of(current: Slot | Scope) -> Any:
    if isinstance(current, Slot) and current.is_manual and (current.marker or not current.header):
        return _Unrecorded()
    if current.core:
        current.core.is_ambient = True
        return AsyncAttempt(current.core) if current.core.is_async else Attempt(current.core)

    if isinstance(current, Slot) and current.header is not None:
        raise JournalError(
            "this request has a journal, but no attempt; call journal.begin(request) first, "
            "or decorate the view with oncegate.django.journaled"
        )
    return _Unrecorded()


class _Unrecorded:
    """Without a journal, only the work itself shows whether its caller will await the step."""

    def call(self, name: str, work: Callable[[str], object], **options: Any) -> Any:
        key = options.get("key") or options.get("fallback_key") or str(uuid.uuid4())
        return _convert(name, work, (key,), options)

    def call_once(self, name: str, work: Callable[[], object], **options: Any) -> Any:
        return _convert(name, work, (), options)

    def transaction(self, *_: object, **__: object) -> NoReturn:
        _no_database()

    def start_over(self) -> None:
        """There is no journal to replace."""


def _convert(
    name: str, work: Callable[..., object], arguments: tuple[str, ...], options: dict[str, Any]
) -> Any:
    """Run the work, and pass its outcome through the stored form, as an attempt would."""
    result: Any = None
    failure: Exception | None = None
    try:
        result = work(*arguments)
    except Exception as error:
        failure = error

    def outcome(_: str) -> Any:
        if failure is not None:
            raise failure
        return result

    core = Core(Pool(_no_database, inspect.isawaitable(result)), None, idle=0, has_details=False)
    attempt = AsyncAttempt(core) if core.is_async else Attempt(core)
    options["serializer"] = options.get("serializer") or Inferred(work)
    return attempt.call(name, outcome, **options)


def _no_database() -> NoReturn:
    raise JournalError("outside a request, get a transaction's attempt from journal.begin(None)")
