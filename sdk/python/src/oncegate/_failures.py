"""What an exception from the work means for its key, and how a final one is stored."""

import base64
import json
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Literal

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
from ._redaction import Redaction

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

    def rebuild(self, body: bytes) -> Exception:
        """The stored error, as its own class if the policy covers that, else as a `FinalError`."""
        stored = json.loads(body.removeprefix(MARKER))
        match stored:
            case {"type": str(name), "message": str(message)}:
                generic = FinalError(message, stored.get("data"), type=name)
                generic.replayed = True
            case _:
                raise ValueError("not a stored error")
        named = [it for it in family([*final_bases(), *self._final]) if type_name(it) == name]
        exact = [it for it in named if qualified(it) == stored.get("class")]
        if exact or len(set(named)) == 1:
            with suppress(Exception):
                return _instantiate((exact or named)[-1], stored, generic)
        return generic


def responses(error: BaseException, is_required: bool) -> list[JsonObject]:
    """The completions for a final error, from the most to the least detailed."""
    try:
        message = str(error)
    except Exception:
        message = ""
    redaction = Redaction(error, _or_none, is_required)
    attributes = redaction.attributes(vars(error))
    args = redaction.arguments()
    message = redaction.message(message, args)
    if is_final_error(error):
        details = {"data": _or_none(error.data)}
        details["attributes"] = {k: v for k, v in attributes.items() if not hasattr(FinalError, k)}
    else:
        details = {"data": attributes}
    name = str(error.type) if is_final_error(error) else type(error).__name__
    short = {"type": name, "message": message[:_SHORT_MESSAGE], "data": None}
    short["class"] = qualified(type(error))
    whole = short | details | {"message": message, "args": args if None not in args else None}
    bodies = (base64.b64encode(MARKER + encode(it) + b"\n").decode() for it in (whole, short))
    return [{"response": {"status": 200, "headers": _HEADERS, "body_base64": it}} for it in bodies]


def consume(results: Iterable[object]) -> None:
    """Keep each error from also deciding the key of an enclosing `run`."""
    for result in results:
        if is_nothing_sent(result) or is_final_error(result):
            result._consumed = True


def is_consumed(error: BaseException) -> bool:
    """Whether the error has left a `run` of any copy of this package."""
    if getattr(error, "_consumed", False):
        return True

    # A copy before 0.11.0 does not mark another copy's errors, but its frames are in the traceback.
    for frame, _ in traceback.walk_tb(error.__traceback__):
        names = frame.f_globals
        is_run = str(names.get("__name__")).endswith(("._runner", "._async_client"))
        if is_run and {"Job", "Lease"} <= names.keys() and not hasattr(names["Job"], "convert"):
            return True
    return False


def _instantiate(kind: type[Exception], stored: JsonObject, generic: FinalError) -> Exception:
    """Like unpickling, but without calling `__init__`, whose parameters are unknown."""
    args = [stored["message"]] if stored.get("args") is None else stored["args"]
    error = kind.__new__(kind, *args)
    error.args = tuple(args)
    if is_final_error(error):
        vars(error).update(stored.get("attributes", {}) | vars(generic))
    else:
        vars(error).update(generic.data or {})
        error.__cause__ = generic
    str(error)  # It can depend on an attribute that was not stored.
    return error


def classes_of(types: ExceptionTypes) -> set[type[Exception]]:
    classes = {types} if isinstance(types, type) else set(types)
    if not all(isinstance(it, type) and issubclass(it, Exception) for it in classes):
        raise TypeError("release_on and final_on take subclasses of Exception")
    return classes


def family(classes: Iterable[type[Exception]]) -> Iterator[type[Exception]]:
    for kind in classes:
        yield kind
        yield from family(kind.__subclasses__())


def type_name(kind: type[Exception]) -> str:
    return kind.type if is_final_class(kind) else kind.__name__


def qualified(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _or_none(value: object) -> object:
    try:
        return json_form(value)
    except Exception:
        return None
