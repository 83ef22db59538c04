"""Finds the attempt for code that is far from the handler, such as a payment plugin."""

import inspect
import uuid
from collections.abc import Callable
from typing import Any, NoReturn

from .._journal.core.ambient import current_core
from .._journal.core.errors import JournalError
from .._journal.core.pools import Pool
from .._journal.core.step import Core
from .._journal.hosts.libraries import HOST
from .._serializer import Inferred
from ._api import AsyncAttempt, Attempt


def current_attempt() -> Any:
    """Return the `Attempt` or `AsyncAttempt` of the running request or job.

    Where there is no journal, as in a unit test or a command, its calls run unrecorded.
    """
    core = current_core(HOST)
    return _attempt_of(core) if core else _Unrecorded()


def _attempt_of(core: Core) -> Attempt | AsyncAttempt:
    return AsyncAttempt(core) if core.is_async else Attempt(core)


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

    pool = Pool(_no_database, inspect.isawaitable(result))
    attempt = _attempt_of(Core(pool, None, 0, False, HOST))
    options["serializer"] = options.get("serializer") or Inferred(work)
    return attempt.call(name, outcome, **options)


def _no_database() -> NoReturn:
    raise JournalError("outside a request, get a transaction's attempt from journal.begin(None)")
