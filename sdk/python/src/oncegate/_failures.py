"""What an exception from the work means for its key, and how a final one is stored."""

import base64
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Literal

from ._errors import FinalError, JsonObject, NothingSent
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
        is_own = not getattr(error, "_consumed", False)
        for kind in type(error).__mro__:
            if kind in self._released or (kind is NothingSent and is_own):
                return "release"
            if kind in self._final or (kind is FinalError and is_own):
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
        named = [it for it in family([FinalError, *self._final]) if type_name(it) == name]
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
    if isinstance(error, FinalError):
        details = {"data": _or_none(error.data)}
        details["attributes"] = {k: v for k, v in attributes.items() if not hasattr(FinalError, k)}
    else:
        details = {"data": attributes}
    name = str(error.type) if isinstance(error, FinalError) else type(error).__name__
    short = {"type": name, "message": message[:_SHORT_MESSAGE], "data": None}
    short["class"] = qualified(type(error))
    whole = short | details | {"message": message, "args": args if None not in args else None}
    bodies = (base64.b64encode(MARKER + encode(it) + b"\n").decode() for it in (whole, short))
    return [{"response": {"status": 200, "headers": _HEADERS, "body_base64": it}} for it in bodies]


def consume(results: Iterable[object]) -> None:
    """Keep each error from also deciding the key of an enclosing `run`."""
    for result in results:
        if isinstance(result, NothingSent | FinalError):
            result._consumed = True


def _instantiate(kind: type[Exception], stored: JsonObject, generic: FinalError) -> Exception:
    """Like unpickling, but without calling `__init__`, whose parameters are unknown."""
    args = [stored["message"]] if stored.get("args") is None else stored["args"]
    error = kind.__new__(kind, *args)
    error.args = tuple(args)
    if isinstance(error, FinalError):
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
    return kind.type if issubclass(kind, FinalError) else kind.__name__


def qualified(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _or_none(value: object) -> object:
    try:
        return json_form(value)
    except Exception:
        return None
