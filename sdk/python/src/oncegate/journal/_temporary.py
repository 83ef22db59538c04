"""Recognises the responses and errors that do not say whether a step took effect."""

import asyncio
import concurrent.futures
from collections.abc import Iterator
from typing import Any

from .. import _errors
from .._retries import OutcomeUnknownError
from ._errors import JournalError, TemporaryResultError
from ._scope import warn
from ._values import packages

_CLIENTS = frozenset({"httpx", "httpcore", "requests", "urllib3", "aiohttp", "http", "urllib"})
_UNDECIDED = (
    _errors.InProgressError,
    _errors.IndeterminateError,
    _errors.LeaseLostError,
    _errors.NotRecordedError,
    _errors.UnavailableError,
    OutcomeUnknownError,
    JournalError,
    asyncio.CancelledError,
    concurrent.futures.CancelledError,
)


def require_definite(step: str, result: object, is_required: bool) -> None:
    """Raise if a call's result is an HTTP response that must not be recorded."""
    if not packages(result) & _CLIENTS:
        return
    status = getattr(result, "status_code", None) or getattr(result, "status", None)
    is_transient = isinstance(status, int) and (status >= 500 or status in (408, 429))
    if _is_undecided_problem(result) or (is_transient and is_required):
        raise TemporaryResultError(f"step {step!r} stays open, because its response is a {status}")
    if is_transient:
        problem = "returned a 5xx, 408 or 429, which every attempt would get"
        warn("temporary-result", f"{problem}; call raise_for_status() inside the step")


def is_temporary(error: Exception, handled: BaseException | None, is_call: bool) -> bool:
    """Whether no rule can make the error final. `handled` was raised before the step began."""
    for cause in _causes(error, handled):
        if isinstance(cause, _UNDECIDED) or (is_call and _is_timeout(cause)):
            return True
        if _is_undecided_problem(cause) or _is_undecided_problem(vars(cause).get("response")):
            return True
    return False


def _causes(error: BaseException, handled: BaseException | None) -> Iterator[BaseException]:
    seen = {id(handled)} - {id(error)}
    pending: list[object] = [error]
    while pending:
        cause = pending.pop()
        if isinstance(cause, BaseException) and id(cause) not in seen:
            seen.add(id(cause))
            yield cause
            pending += [cause.__cause__, *cause.args, *vars(cause).values()]
            # `raise FinalError(...) from None` declares that the work has resolved its context.
            # A cancelled call stays open even then, because its request may still be in flight.
            is_resolved = isinstance(cause, _errors.FinalError) and cause.__suppress_context__
            if not is_resolved or isinstance(cause.__context__, asyncio.CancelledError):
                pending.append(cause.__context__)
            pending += cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()


def _is_timeout(error: BaseException) -> bool:
    is_named = "Timeout" in type(error).__name__ and bool(packages(error) & _CLIENTS)
    return is_named or isinstance(error, TimeoutError)


def _is_undecided_problem(response: object) -> bool:
    """Whether oncegate has sent this response in place of an outcome."""
    headers: Any = getattr(response, "headers", None)
    for name, value in headers.items() if hasattr(headers, "items") else ():
        if str(name).lower() == "idempotency-problem":
            parameters = {part.strip() for part in str(value).split(";")}
            return bool(parameters & {"retryable=?1", "executed=unknown"})
    return False
