"""Decides which errors of a step are final, and stores those that the work declares so."""

import inspect
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol, cast

from ..._errors import FinalError, is_final_error, is_nothing_sent, meaning_of
from ..._failures import ExceptionTypes, classes_of, family, is_consumed, qualified
from ..._recovery import log
from .errors import JournalError
from .values import has_tags

FinalOn = ExceptionTypes | Callable[[Exception], object]

MAX_TEXT = 65_535
MAX_MESSAGE = 2000
_EXPLICIT_MEMBERS = frozenset({"data", "type"})
# What Python puts into a class whose body is empty.
_IMPLICIT_MEMBERS = frozenset(
    {"__doc__", "__firstlineno__", "__module__", "__static_attributes__", "__weakref__"}
)


class Rule:
    def __init__(self, final_on: FinalOn) -> None:
        self.predicate: Callable[[Exception], object] | None = None
        self.classes: tuple[type[Exception], ...] = ()
        if inspect.iscoroutinefunction(final_on):
            raise TypeError("final_on takes exception classes or a function that is not async")
        if isinstance(final_on, type) or not callable(final_on):
            self.classes = tuple(classes_of(final_on))
        else:
            self.predicate = final_on
        self.is_given = bool(self.classes or self.predicate)

    def covers(self, error: Exception) -> bool:
        if is_nothing_sent(error) or isinstance(error, JournalError):
            return False
        if meaning_of(type(error)) == "unknown":
            return False
        if is_final_error(error) and not is_consumed(error):
            return True
        if not self.predicate:
            return isinstance(error, self.classes)
        try:
            verdict = self.predicate(error)
            return bool(verdict) and not inspect.isawaitable(verdict)
        except Exception as fault:
            names = type(fault).__name__, type(error).__name__
            log.warning("final_on raised %s, so the step's %s is not final", *names)
            return False


class Copier(Protocol):
    """Stores the errors that are neither explicit nor bare, and restores them for one rule."""

    def encode(self, error: Exception, is_required: bool) -> str: ...

    def decode(self, text: str) -> Exception: ...

    def reveal(self, error: Exception) -> Exception | None:
        """Return a copy that keeps the listed credentials, for the attempt that raised it."""

    def flaw(self, error: Exception, copy: Exception) -> str | None:
        """Say how a handler could tell the copy from the error, if it could."""


def encode_explicit(error: Exception) -> str | None:
    """Return the stored form of a `FinalError` that has only a type, a message and JSON data."""
    kind = type(error)
    if not (isinstance(error, FinalError) and _is_simple(kind)):
        return None
    if vars(error).keys() != _EXPLICIT_MEMBERS:
        return None

    try:
        if not _is_json([error.type, error.data, *error.args]):
            return None
        stored = {
            "type": error.type[:MAX_MESSAGE],
            "message": str(error)[:MAX_MESSAGE],
            "data": error.data,
            "args": error.args,
            "lineage": [qualified(base) for base in kind.__mro__ if base not in Exception.__mro__],
            "attributes": {},
        }
        text = json.dumps(stored, separators=(",", ":"), allow_nan=False)
    except Exception:  # The data contains itself, or the class's own code has failed.
        return None

    is_faithful = len(text) <= MAX_TEXT and type(decode_explicit(text)) is kind
    return text if is_faithful and stored["type"] == error.type else None


def decode_explicit(text: str) -> FinalError | None:
    """Undo `encode_explicit`. Return None for any other text."""
    if has_tags(text):
        return None
    match json.loads(text):
        case {"type": str(name), "args": [str(message)], "lineage": [own, *_]} as stored:
            kinds = {kind for kind in family([FinalError]) if qualified(kind) == own}
        case _:
            return None
    if stored.get("attributes") != {} or len(kinds) != 1 or not _is_simple(kind := kinds.pop()):
        return None

    # The parameters of a subclass's `__init__` are unknown, so it is not called.
    with suppress(Exception):
        error = cast(FinalError, kind.__new__(kind, message))
        BaseException.__init__(error, message)
        vars(error).update(type=name, data=stored.get("data"))
        str(error)
        return error
    return None


def encode_bare(error: Exception, rule: Rule) -> str | None:
    """Return the stored form of an error that is only a listed class and a message.

    A framework's "not found" is such an error.
    """
    kind = type(error)
    if kind not in _bare_classes(rule) or vars(error) or error.__cause__ is not None:
        return None
    if not _is_message(list(error.args)):
        return None

    stored = {
        "type": kind.__name__,
        "message": str(error),
        "data": {},
        "args": error.args,
        "lineage": [qualified(kind)],
    }
    return json.dumps(stored, separators=(",", ":"))


def decode_bare(text: str, rule: Rule) -> Exception | None:
    """Undo `encode_bare`. Return None for any other text."""
    for kind in _bare_classes(rule):
        match json.loads(text):
            case {"args": list(args)} if encode_bare(kind(*args), rule) == text:
                return kind(*args)
    return None


def _bare_classes(rule: Rule) -> list[type[Exception]]:
    direct = [kind for kind in rule.classes if kind.__bases__ == (Exception,)]
    return [kind for kind in direct if vars(kind).keys() <= _IMPLICIT_MEMBERS]


def _is_message(args: list[object]) -> bool:
    """A URL could hold credentials, which only a copy removes."""
    return len(args) <= 1 and all(
        type(text) is str and len(text) <= MAX_MESSAGE and "://" not in text for text in args
    )


def _is_simple(kind: type) -> bool:
    """Any other base class, and a slot, could hold state of its own."""
    bases = [base for base in kind.__mro__ if base not in Exception.__mro__]
    return all(issubclass(base, FinalError) and "__slots__" not in vars(base) for base in bases)


def _is_json(value: object) -> bool:
    """Whether the value is read back from JSON with the same types."""
    if type(value) is dict:
        return all(type(name) is str and _is_json(member) for name, member in value.items())
    if type(value) is list:
        return all(map(_is_json, value))
    return type(value) in (str, int, float, bool, type(None))
