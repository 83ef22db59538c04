"""Exceptions, and their mapping from the server's problem codes."""

from typing import Any, TypeGuard

JsonObject = dict[str, Any]


class NothingSent(Exception):
    """Raise this from the work if it had no effect. The key is released and can run again."""

    # Set when it leaves `run`: it says nothing about the work of an enclosing `run`.
    _consumed = False
    _oncegate_meaning = "nothing-sent"


class FinalError(Exception):
    """Raise this from the work for a failure that is its outcome, such as a declined card.

    It is stored, and raised again on every replay. `data` must have a JSON form.
    """

    type = "FinalError"
    """Names the error for clients in every language. It defaults to the name of the class."""
    data: Any = None
    replayed = False
    """Whether an earlier call ran the work."""
    _consumed = False
    _oncegate_meaning = "final"

    def __init__(self, message: str = "", data: Any = None, *, type: str | None = None) -> None:
        super().__init__(message)
        self.data, self.type = data, self.type if type is None else type

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.type = vars(cls).get("type", cls.__name__)


def meaning_of(kind: type) -> object:
    """A process can have several copies of this package, each with classes of its own."""
    return getattr(kind, "_oncegate_meaning", None)


def is_nothing_sent(error: object) -> TypeGuard[NothingSent]:
    return meaning_of(type(error)) == "nothing-sent"


def is_final_error(error: object) -> TypeGuard[FinalError]:
    return is_final_class(type(error))


def is_final_class(kind: type) -> TypeGuard[type[FinalError]]:
    return meaning_of(kind) == "final"


def final_bases() -> list[type[FinalError]]:
    """The `FinalError` of each copy, and last this one's."""
    others = [kind for kind in Exception.__subclasses__() if kind is not FinalError]
    return [*filter(is_final_class, others), FinalError]


class OncegateError(Exception):
    """Base class of client errors. Raised itself for invalid requests and credentials."""

    def __init__(
        self, message: str, problem: JsonObject | None = None, retry_after: float | None = None
    ) -> None:
        super().__init__(message)
        self.problem = problem or {}
        """The server's error document, if there was one."""
        self.code: str | None = self.problem.get("code")
        self.retry_after = retry_after
        """Seconds that the server asked to wait."""


class InProgressError(OncegateError):
    """Another worker holds the key. Retry after `retry_after` seconds."""


class KeyReusedError(OncegateError):
    """The key was already used with a different payload or operation."""


class IndeterminateError(OncegateError):
    """An earlier attempt may have run. The key is blocked until it is resolved."""


class NotReplayableError(OncegateError):
    """The work already ran, but its result was too large to store or cannot be decoded."""

    result: Any = None
    """What the work returned, if this call ran it."""


class SerializationError(OncegateError, TypeError, ValueError):
    """JSON cannot hold the work's `result`, so its outcome is unknown."""

    result: Any = None
    _oncegate_meaning = "unknown"


class UncommittedError(OncegateError):
    """The work returned before its writes were committed, so its outcome is unknown."""

    _oncegate_meaning = "unknown"


class UnavailableError(OncegateError):
    """The key was not claimed in time, or the client is closed. The work was not called."""


class LeaseLostError(OncegateError):
    """The grant is no longer valid. Another attempt or an operator may have taken the key."""


class NotRecordedError(OncegateError):
    """The work ran, but storing its `result`, which may be a final error, was not confirmed."""

    result: Any = None


_BY_CODE: dict[str, type[OncegateError]] = {
    "key-in-progress": InProgressError,
    "key-reused": KeyReusedError,
    "operation-mismatch": KeyReusedError,
    "outcome-indeterminate": IndeterminateError,
    "response-not-replayable": NotReplayableError,
    "replay-redirect": NotReplayableError,
    "stale-fence": LeaseLostError,
}


def from_problem(problem: JsonObject, retry_after: float | None) -> OncegateError:
    default = UnavailableError if problem.get("retryable") else OncegateError
    kind = _BY_CODE.get(problem["code"], default)
    return kind(f"{problem['code']}: {problem.get('detail')}", problem, retry_after)
