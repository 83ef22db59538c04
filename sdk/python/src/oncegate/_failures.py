"""What an exception from the work means for its key, and how a final one is stored."""

import base64
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Literal

from ._errors import (
    FinalError,
    JsonObject,
    final_bases,
    is_final_class,
    is_final_error,
    is_nothing_sent,
    meaning_of,
)
from ._json import encode, json_form

ExceptionTypes = type[Exception] | tuple[type[Exception], ...]

# The body is a JSON text sequence, so that older clients do not mistake it for a result.
MARKER = b"\x1e"
_HEADERS = [["content-type", "application/vnd.oncegate.error+json-seq"]]
_SHORT_MESSAGE = 256


class Policy:
    def __init__(self, release_on: ExceptionTypes, final_on: ExceptionTypes) -> None:
        self._released, self._final = classes_of(release_on), classes_of(final_on)
        if self._released & self._final:
            raise ValueError("an exception class cannot be in both release_on and final_on")

    def classify(self, error: BaseException) -> Literal["release", "final", "unknown"]:
        """The most specific class that has a rule decides."""
        if meaning_of(type(error)) == "unknown":
            return "unknown"
        is_own = not is_consumed(error)
        for kind in type(error).__mro__:
            is_base = kind.__bases__ == (Exception,)
            meaning = meaning_of(kind) if is_base and is_own else None
            if kind in self._released or meaning == "nothing-sent":
                return "release"
            if kind in self._final or meaning == "final":
                return "final"
        return "unknown"


def as_final(error: BaseException) -> FinalError:
    """Any other error may hold secrets, so only the name of its class is kept."""
    if is_final_error(error):
        return error
    name = type(error).__name__
    return FinalError(f"the work failed with {name}", type=name)


def stored_form(error: FinalError, max_message: int | None = None) -> JsonObject:
    """The caller encodes `data`."""
    text = Exception.__str__(error)[:max_message]
    stored = {"type": str(error.type), "message": text, "data": error.data}
    with suppress(Exception):
        stored["message"] = str(error)[:max_message]
    if stored["message"] != text:  # The class's `__str__` will make the message from it again.
        stored["text"] = text
    return stored | {"class": _qualified(type(error))}


def rebuild(stored: Any) -> FinalError:
    """Undo `stored_form`. A subclass comes back without any attributes of its own."""
    match stored:
        case {"type": str(name), "message": str(message)}:
            pass
        case _:
            raise ValueError("not a stored error")

    # This form is a copy of another library's error, whose attributes are in `data`.
    if "args" in stored and "attributes" not in stored:
        return FinalError(message, type=name)

    # The parameters of a subclass's `__init__` are unknown, so it is not called.
    kind = _class_of(stored)
    error = kind.__new__(kind, message)
    error.args = (stored.get("text", message),)
    vars(error).update(type=name, data=stored.get("data"))
    return error


def responses(error: FinalError) -> list[JsonObject]:
    """The completions for a final error, from the most to the least detailed."""
    whole = stored_form(error) | {"data": _or_none(error.data)}
    short = stored_form(error, _SHORT_MESSAGE) | {"data": None}
    bodies = (base64.b64encode(MARKER + encode(it) + b"\n").decode() for it in (whole, short))
    return [{"response": {"status": 200, "headers": _HEADERS, "body_base64": it}} for it in bodies]


def consume(results: Iterable[object]) -> None:
    """Keep each error from also deciding the key of an enclosing `run`."""
    for result in results:
        if is_nothing_sent(result) or is_final_error(result):
            result._consumed = True


def is_consumed(error: BaseException) -> bool:
    """Whether the error has left a `run` of any copy of this package."""
    return getattr(error, "_consumed", False)


def _class_of(stored: JsonObject) -> type[FinalError]:
    kinds = list(filter(is_final_class, family(final_bases())))
    path = stored.get("class") or next(iter(stored.get("lineage", ())), None)
    exact = [kind for kind in kinds if _qualified(kind) == path]
    named = [kind for kind in exact or kinds if kind.type == stored["type"]]
    if exact:
        return (named or exact)[-1]

    # A deploy has moved the class, or another language's client has stored the error.
    return named[0] if len(set(named)) == 1 else FinalError


def classes_of(types: ExceptionTypes) -> set[type[Exception]]:
    classes = {types} if isinstance(types, type) else set(types)
    if not all(isinstance(it, type) and issubclass(it, Exception) for it in classes):
        raise TypeError("release_on and final_on take subclasses of Exception")
    return classes


def family(classes: Iterable[type[Exception]]) -> Iterator[type[Exception]]:
    for kind in classes:
        yield kind
        yield from family(kind.__subclasses__())


def _qualified(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _or_none(value: object) -> object:
    try:
        return json_form(value)
    except Exception:
        return None
