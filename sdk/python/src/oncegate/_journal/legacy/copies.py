"""Copies a final error of any class, with its attributes, for later attempts."""

import functools
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, cast

from ..._errors import FinalError, JsonObject, is_final_error
from ..._failures import family, qualified, type_name
from ..._json import json_form, simplify
from ..._redaction import Redaction
from ..core.final import MAX_MESSAGE, MAX_TEXT, Rule
from ..core.values import TAG, from_text, restore, to_text
from ..hosts.libraries import HOST
from ..hosts.values import flatten, packages
from .fidelity import differences

_MAX_DEPTH = 4
_URL = re.compile(r"(https?://)(?:[^\s/]*@)?([^\s?]*)(?:\?[^\s']*)?")
# Stands for an error among its own attributes, as in Django's `ValidationError.error_list`.
_ITSELF = object()


class ErrorCopier:
    def __init__(self, rule: Rule) -> None:
        self._classes = rule.classes
        self._predicate = rule.predicate
        self._covers = rule.covers

    def encode(self, error: Exception, is_required: bool) -> str:
        return _encode(error, is_required)

    def decode(self, text: str) -> Exception:
        return self._rebuild(from_text(text, self._revive))

    def reveal(self, error: Exception) -> Exception | None:
        copy = self.decode(_encode(error, is_required=False, is_stored=False))
        # A stand-in has the fields in its `data`, which a worker around the step would store.
        is_stand_in = is_final_error(copy) and not is_final_error(error)
        return None if is_stand_in else copy

    def flaw(self, error: Exception, copy: Exception) -> str | None:
        """Say how a handler could tell the copy from the error, if it could."""
        if type(copy) is not type(error):
            return f"comes back as a {type(copy).__name__}"
        if names := list(differences(error, copy)):
            return f"loses or changes {', '.join(names)}"
        return None if self._covers(copy) else "final_on no longer accepts"

    def _revive(self, tag: object, fields: JsonObject) -> object:
        if tag == ["itself"]:
            return _ITSELF
        return self._rebuild(fields) if tag == ["error"] else restore(HOST, tag, fields)

    def _rebuild(self, stored: JsonObject) -> Exception:
        for kind in self._candidates(stored):
            with suppress(Exception):
                return _instantiate(kind, stored)
            with suppress(Exception):
                return _instantiate(_printable(cast(type, kind)), stored | {"args": None})
        return FinalError(stored["message"], stored.get("data"), type=stored["type"])

    def _candidates(self, stored: JsonObject) -> Iterator[type[Exception]]:
        """Only exception classes of modules that the application has imported, best first."""
        declared, lineage = list(family([*self._classes, FinalError])), stored.get("lineage", [])
        yield from (kind for kind in family(self._classes) if [qualified(kind)] == lineage[:1])
        yield from _loaded(lineage[:1])
        # A deploy has moved the class, or another language's client has stored the error.
        namesakes = {it for it in declared if type_name(it) == stored["type"]}
        if self._predicate and not namesakes:
            bases = list(_loaded(lineage[1:2])) or [Exception]
            namesakes = {it for it in family(bases) if it.__name__ == stored["type"]}
        if len(namesakes) == 1:
            yield from namesakes
        yield from _loaded(lineage[1:])


@functools.cache
def _printable(kind: type) -> type[Exception]:
    """A class that `except kind` catches, and whose text needs no attribute that was left out."""
    methods = {"__str__": Exception.__str__, "__repr__": Exception.__repr__}
    return type(f"Recorded{kind.__name__}", (kind,), methods)


def _loaded(names: list[str]) -> Iterator[type[Exception]]:
    for name in names:
        if name.startswith("stripe."):  # It defines its classes on their first use.
            getattr(sys.modules.get("stripe"), "StripeError", None)
        yield from reversed([it for it in family([Exception]) if qualified(it) == name])


def _instantiate(kind: type[Exception], stored: JsonObject) -> Exception:
    """Does not call `__init__`, whose parameters are unknown."""
    args, data = stored.get("args"), stored.get("data")
    args = [stored["message"]] if args is None else args
    error = kind.__new__(kind, *args)
    BaseException.__init__(error, *args)
    if is_final_error(error):
        data = stored.get("attributes", {}) | {"type": stored["type"], "data": data}
    for name, value in (data if isinstance(data, dict) else {}).items():
        if isinstance(value, list):
            value = [error if it is _ITSELF else it for it in value]
        if name in _slots(kind):
            object.__setattr__(error, name, value)
        else:
            vars(error)[name] = value
    if state := stored.get("state"):
        error.__setstate__(state)
    if diagnostics := stored.get("diagnostics"):
        vars(error)["_info"] = {code: text.encode("latin-1") for code, text in diagnostics}
    if cause := stored.get("cause"):
        error.__cause__ = cause
    str(error)  # It can depend on an attribute that was not stored.
    return error


def _encode(error: Exception, is_required: bool, is_stored: bool = True) -> str:
    """An error that is too large loses its largest values."""
    stored = _describe(error, (), is_required, is_stored)
    attributes = stored["attributes" if is_final_error(error) else "data"]
    places = [(attributes, name) for name in attributes]
    optional = ["args", "cause", "diagnostics", "state", *["data"] * is_final_error(error)]
    places += [(stored, name) for name in optional if name in stored]
    places.sort(key=lambda place: len(to_text(place[0][place[1]], HOST)))
    while len(text := to_text(stored, HOST)) > MAX_TEXT:
        holder, name = places.pop()
        holder[name] = None
    return text


def _describe(
    error: Any, outer: tuple[Exception, ...], is_required: bool, is_stored: bool
) -> JsonObject:
    kind, libraries, message = type(error), packages(error), ""
    with suppress(Exception):
        message = str(error)
    given = vars(error) | {it: getattr(error, it, None) for it in _slots(kind)}
    chain = (*outer, error)
    form = functools.partial(_form, chain=chain, is_required=is_required, is_stored=is_stored)
    redaction = Redaction(error, form, is_required, TAG, is_stored)
    attributes = redaction.attributes(given)
    state = redaction.attributes(_native_state(error))
    args = redaction.arguments()
    message = redaction.message(message, args)
    if libraries & {"aiohttp", "httpx", "requests"}:  # They quote a URL with its credentials.
        args = [message := _URL.sub(r"\1\2", message)]
    stored: JsonObject = {
        "type": kind.__name__,
        "message": message[:MAX_MESSAGE],
        "data": attributes,
        "args": args,
        "lineage": [qualified(it) for it in kind.__mro__ if it not in Exception.__mro__],
    }
    if state:
        stored["state"] = state
    if is_final_error(error):
        own = {name: it for name, it in attributes.items() if not hasattr(FinalError, name)}
        data = form(error.data)
        stored |= {"type": str(error.type)[:MAX_MESSAGE], "data": data, "attributes": own}
    if libraries & {"django", "sqlalchemy"}:  # The driver's error names the constraint.
        stored["cause"] = form(error.__cause__)
    if "psycopg" in libraries:
        with suppress(Exception):  # The server did not send this error.
            fields = error.__reduce__()[2]["_info"].items()
            stored["diagnostics"] = [(code, it.decode("latin-1")) for code, it in fields if it]
    return stored


def _native_state(error: Exception) -> JsonObject:
    """The text fields that a class written in C restores itself, such as psycopg2's `pgcode`."""
    owner = getattr(type(error).__setstate__, "__objclass__", BaseException)
    members = inspect.getmembers(owner, inspect.ismemberdescriptor)
    fields = {name: getattr(error, name, None) for name, _ in members}
    return {name: value for name, value in fields.items() if isinstance(value, str)}


def _form(
    value: object, chain: tuple[Exception, ...], is_required: bool, is_stored: bool
) -> object:
    """The stored form of a part of the last error in `chain`. What has none becomes None."""

    def convert(part: object) -> object:
        if part is chain[-1]:
            return {TAG: ["itself"]}
        if isinstance(part, Exception):
            if len(chain) >= _MAX_DEPTH:
                return None
            return _describe(part, chain, is_required, is_stored) | {TAG: ["error"]}
        if isinstance(part, str) and hasattr(part, "code") and "rest_framework" in packages(part):
            return {"string": "".join(part), "code": part.code, TAG: ["rest_framework"]}
        if isinstance(part := flatten(part), Mapping):
            return part
        try:
            simplify(part, lambda it: it if it is part else None)  # Its own parts come later.
        except TypeError:
            return None
        return part

    try:
        return json_form(simplify(value, convert))
    except Exception:
        return None


def _slots(kind: type) -> list[str]:
    members = (
        it for base in kind.__mro__ if "__slots__" in vars(base) for it in vars(base).items()
    )
    return [name for name, it in members if inspect.ismemberdescriptor(it)]
