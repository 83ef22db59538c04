"""A claim for a function call, and the storage of its outcome."""

import base64
import inspect
import json
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

from . import _failures
from ._background import submit
from ._claim import Claim
from ._errors import (
    JsonObject,
    LeaseLostError,
    NotRecordedError,
    NotReplayableError,
    OncegateError,
    SerializationError,
)
from ._journal.core.errors import JournalError
from ._journal.core.finish import FINAL_ERROR
from ._journal.core.step import Core
from ._journal.hosts.context import slot_of
from ._json import encode, json_form
from ._keys import Key, spellings
from ._protocol import Lease, Protocol
from ._recovery import log
from ._results import flaw_of, unmasked
from ._serializer import Inferred, Serializer
from ._transactions import require_no_transaction, requiring_commit
from .journal import AsyncJournal, Journal

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_OMITTED = {"response": {"status": 200, "body_omitted": True}}


class RunOptions(TypedDict, total=False):
    """Durations are seconds, or text such as "2m". They override the operation's settings."""

    lease: float | str
    retention: float | str
    on_unknown: Literal["fail_closed"]
    sub_account: list[str]
    release_on: _failures.ExceptionTypes
    """Exceptions that prove that the work had no effect, like `NothingSent`."""
    final_on: _failures.ExceptionTypes
    """Exceptions that every run raises as a `FinalError`, whose `type` names their class."""
    outside_transaction: bool
    """Declares that the work writes nothing in the database transaction around the call."""
    serializer: Serializer
    """Converts the result. By default, it is restored to the work's return annotation."""
    journal: Journal | AsyncJournal
    """The journal that the work keeps. An operation with `journal = "required"` needs it."""


@dataclass(frozen=True)
class Outcome(Generic[T_co]):
    """A result, and whether an earlier call produced it."""

    value: T_co
    replayed: bool


class Converted(NamedTuple):
    """What to store for a result, and what the caller gets then."""

    completions: list[JsonObject]
    result: object
    outcome: Outcome[Any] | Exception


def with_serializer(options: RunOptions, work: Callable[..., object]) -> RunOptions:
    return {"serializer": Inferred(work), **options}


def check_surroundings(protocol: Protocol, options: RunOptions) -> None:
    """Call this on the caller's own thread or task, before any claim."""
    if protocol.is_durable and not options.get("outside_transaction"):
        require_no_transaction()


class Job(Claim):
    def __init__(
        self,
        protocol: Protocol,
        operation: str,
        key: Key,
        payload: object,
        options: RunOptions,
        declared: dict[str, str],
    ) -> None:
        """`declared` has the fields that stand for the option `journal`."""
        terms: JsonObject = {
            name: f"{round(value * 1000)}ms" if isinstance(value, int | float) else value
            for name, value in options.items()
            if name not in ("journal", "outside_transaction")
        }
        self._serializer: Serializer = terms.pop("serializer")
        if not all(hasattr(self._serializer, method) for method in ("encode", "decode")):
            raise TypeError("a serializer needs the methods encode and decode")
        # The application's own serializer may drain a generator.
        serializer = self._serializer
        if isinstance(serializer, Inferred) and _is_generator_function(serializer.function):
            raise TypeError("calling a generator function runs none of its work; return a list")
        self._policy = _failures.Policy(terms.pop("release_on", ()), terms.pop("final_on", ()))
        self._has_returned = False
        first, *self._other_keys = spellings(key)
        name = {"operation": operation, "key": first, "sub_account": terms.pop("sub_account", None)}
        super().__init__(protocol, name, terms | declared | {"payload": payload})

    def status(self, error: BaseException) -> int:
        """The status with which a journal's attempt ends. A final error is an outcome."""
        return FINAL_ERROR if self._classify(error) == "final" else 500

    @contextmanager
    def working(self, lease: Lease) -> Iterator[None]:
        """Surrounds the work and the conversion of its result, which may drain an iterator."""
        commit = requiring_commit() if self._protocol.is_durable else nullcontext()
        with self.enclosing(), commit, slot_of(lease.grant).active():
            yield

    def convert(self, result: object) -> Converted:
        """Raise `SerializationError` if JSON cannot hold the result."""
        self._has_returned = True
        try:
            encoded = self._serializer.encode(result)
        except Exception as error:
            flaw = f"the serializer raised {type(error).__name__} for the result"
            raise unrecordable(result, flaw) from error
        try:
            stored = json.loads(encode(encoded, unmasked))
        except Exception as error:
            raise unrecordable(result, flaw_of(encoded)) from error

        completions = [{"json": json_form(stored)}]  # `decode` may change its argument.
        try:
            # The first caller gets the same value as a replay.
            decoded = self._serializer.decode(stored)
        except Exception as error:
            return Converted(completions, result, _undecodable(result, error))
        return Converted(completions, decoded, Outcome(decoded, replayed=False))

    def complete(self, lease: Lease, converted: Converted) -> Future[Outcome[Any] | Exception]:
        """Complete the key, without the result if that is too large."""
        if attempt := _unfinished(lease):
            return submit(_report_unknown(lease, _reason(attempt)))
        return submit(_store(lease, converted.completions, converted.result, converted.outcome))

    def fail(self, lease: Lease, error: BaseException) -> Future[Any]:
        """Report an exception from the work. The future has the exception to raise."""
        kind = self._classify(error)
        if attempt := _unfinished(lease):
            # Earlier steps may have had effects, so the error neither releases nor is final.
            cause = _reason(attempt) if kind == "final" else error
            return submit(_report_unknown(lease, cause))
        match kind:
            case "release" if not slot_of(lease.grant).is_recorded:
                self._is_started = False
                return submit(self._release_after(error))
            case "final":
                final = _failures.as_final(error)
                return submit(_store(lease, _failures.responses(final), final, final))
        return submit(_report_unknown(lease, error))

    def replay(self, body: JsonObject) -> Outcome[Any] | Exception:
        try:
            stored = base64.b64decode(body["response"]["body_base64"])
            if stored.startswith(_failures.MARKER):
                final = _failures.rebuild(json.loads(stored.removeprefix(_failures.MARKER)))
                final.replayed = True
                return final
            return Outcome(self._serializer.decode(json.loads(stored or "null")), replayed=True)
        except Exception as error:
            failure = NotReplayableError("the work already ran, but its result cannot be decoded")
            failure.__cause__ = error
            return failure

    def _classify(self, error: BaseException) -> Literal["release", "final", "unknown"]:
        """The rules describe the work's errors. Any error after its return is this package's."""
        return "unknown" if self._has_returned else self._policy.classify(error)

    async def _acquire(self) -> Lease | JsonObject:
        try:
            return await super()._acquire()
        except OncegateError as error:
            if error.code != "key-malformed" or not self._other_keys:
                raise
            self._rename(self._name | {"key": self._other_keys.pop()})
            try:
                return await super()._acquire()
            except OncegateError as second:
                # A natural key was expected, so the first error says what is wrong with it.
                raise (error if second.code == error.code else second) from None

    async def _release_after(self, error: BaseException) -> BaseException:
        await self._release()
        return error


def unrecordable(result: object, flaw: str) -> SerializationError:
    remedy = "finish all work before returning, and return plain data or pass a serializer"
    error = SerializationError(f"the work's outcome is unknown, because {flaw}; {remedy}")
    error.result = result
    return error


def _undecodable(result: object, cause: Exception) -> NotReplayableError:
    error = NotReplayableError("the work ran, but its result cannot be decoded")
    error.result = result
    error.__cause__ = cause
    return error


def _is_generator_function(function: Callable[..., object]) -> bool:
    while isinstance(function, partial):
        function = function.func
    if not inspect.isgeneratorfunction(function):
        return inspect.isasyncgenfunction(function)
    # A generator under `types.coroutine` is awaited.
    return not function.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE


def _marker(lease: Lease) -> JsonObject:
    marker = slot_of(lease.grant).marker
    return {"journal": marker} if marker else {}


def _unfinished(lease: Lease) -> Core | None:
    attempt = slot_of(lease.grant).core
    if not (attempt and attempt.is_recorded) or (attempt.marker or "").startswith("complete"):
        return None
    return attempt


def _reason(attempt: Core) -> Exception:
    if isinstance(attempt.failure, JournalError):
        return attempt.failure
    error = JournalError("the work has no outcome, because its attempt could not finish")
    error.__cause__ = attempt.failure
    return error


async def _store(
    lease: Lease, completions: list[JsonObject], result: object, outcome: T
) -> T | Exception:
    """Store the first completion that is small enough, and return `outcome` or what went wrong."""
    try:
        for completion in [*completions, _OMITTED]:
            try:
                await lease.report("/complete", completion | _marker(lease))
                break
            except OncegateError as error:
                if error.code != "body-too-large" or completion is _OMITTED:
                    raise
    except LeaseLostError as lost:
        return lost
    except OncegateError as error:
        failure = NotRecordedError(f"the work ran, but may not be recorded: {error}")
        failure.result, failure.__cause__ = result, error
        return failure
    finally:
        lease.renewal.cancel()
    return outcome


async def _report_unknown(lease: Lease, cause: T) -> T:
    lease.renewal.cancel()
    try:
        is_complete = (slot_of(lease.grant).marker or "").startswith("complete")
        await lease.report("/unknown", {} if is_complete else _marker(lease))
    except LeaseLostError:
        pass
    except OncegateError as error:
        log.warning("an unknown outcome was not reported, so the lease will expire: %s", error)
    return cause
