"""Recognises the responses and errors that do not say whether a step took effect."""

import asyncio
import concurrent.futures
from collections.abc import Iterator
from typing import Any

from ... import _errors
from ..._retries import OutcomeUnknownError
from .errors import JournalError, TemporaryResultError
from .final import Rule
from .host import Answer, Host
from .scope import running_step, warn

_UNDECIDED = (
    _errors.InProgressError,
    _errors.IndeterminateError,
    _errors.LeaseLostError,
    _errors.NotRecordedError,
    _errors.SerializationError,
    _errors.UnavailableError,
    _errors.UncommittedError,
    OutcomeUnknownError,
    JournalError,
)
_CANCELLED = asyncio.CancelledError, concurrent.futures.CancelledError


def require_definite(host: Host, step: str, result: object, is_required: bool) -> None:
    """Raise if a call's result is an HTTP response that must not be recorded."""
    if (status := host.status_of(result)) is None:
        return
    is_transient = status >= 500 or status in (408, 429)
    if _is_undecided_problem(result) or (is_transient and is_required):
        raise TemporaryResultError(f"step {step!r} stays open, because its response is a {status}")
    if is_transient:
        problem = "returned a 5xx, 408 or 429, which every attempt would get"
        warn("temporary-result", f"{problem}; call raise_for_status() inside the step")


def is_temporary(
    host: Host,
    error: Exception,
    rule: Rule,
    handled: BaseException | None,
    is_call: bool,
    is_required: bool,
) -> bool:
    """Whether the error stays open although a rule accepts it.

    `handled` was raised before the step began.
    """
    causes = list(_causes(error, handled))
    if any(map(_is_undecided, causes)):
        return True

    def may_be_timeout(candidate: BaseException | type) -> bool:
        return host.timed_out(candidate) is not Answer.NO

    is_named = any(isinstance(error, kind) and may_be_timeout(kind) for kind in rule.classes)
    if is_named and host.timed_out(type(error)) is not Answer.YES:
        causes.remove(error)  # Only its name suggests a timeout, but it may wrap one.
    elif is_named and not is_required:
        return False  # Its causes are the same timeout in lower layers, or its cancellation.

    if any(isinstance(cause, _CANCELLED) for cause in causes):
        return True
    timeouts = [cause for cause in causes if is_call and may_be_timeout(cause)]
    if timeouts and all(host.timed_out(cause) is Answer.UNKNOWN for cause in timeouts):
        _note_timeout_name(type(timeouts[0]).__name__, rule)
    return bool(timeouts)


def _note_timeout_name(name: str, rule: Rule) -> None:
    """No resend gets past a refusal with such a name, so a person must hear of it."""
    if scope := running_step():
        scope.core.report.timeouts_by_name.add(scope.name)

    classes = ", ".join(sorted({name, *(kind.__name__ for kind in rule.classes)}))
    problem = f"stays open, because {name} is named like a timeout"
    remedy = f"raise it unwrapped, and write final_on=({classes})"
    warn("timeout-name", f"{problem}; if it proves that the call had no effect, {remedy}")


def _is_undecided(error: BaseException) -> bool:
    has_problem = _is_undecided_problem(error) or _is_undecided_problem(vars(error).get("response"))
    return has_problem or isinstance(error, _UNDECIDED)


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
            is_resolved = _errors.is_final_error(cause) and cause.__suppress_context__
            if not is_resolved or isinstance(cause.__context__, asyncio.CancelledError):
                pending.append(cause.__context__)
            pending += cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()


def _is_undecided_problem(response: object) -> bool:
    """Whether oncegate has sent this response in place of an outcome."""
    headers: Any = getattr(response, "headers", None)
    for name, value in headers.items() if hasattr(headers, "items") else ():
        if str(name).lower() == "idempotency-problem":
            parameters = {part.strip() for part in str(value).split(";")}
            return bool(parameters & {"retryable=?1", "executed=unknown"})
    return False
