"""The JSON form of a result, which must hold all of it."""

import dataclasses
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Set
from typing import Any

from ._json import encode, is_model, simplify, validates_by_name

# This also ends the path of a value that contains itself.
_MAX_DEPTH = 32
_MASK = "*" * 10


class _MaskedError(ValueError):
    """Its text is the path of a secret inside a model."""


def unmasked(value: Any) -> object:
    """Return a model's JSON form, unless that masks a secret, and any other value as it is."""
    if not is_model(type(value)):
        return value
    form = simplify(value)
    path = _masked_path(value, form)
    if path is not None:
        raise _MaskedError(path)
    return form


def flaw_of(result: object, convert: Callable[[Any], object] = unmasked) -> str:
    """Say which member keeps the result from being encoded. The text quotes no value."""
    path = "result"
    for _ in range(_MAX_DEPTH):
        try:
            unmasked(result)
        except _MaskedError as inner_path:
            return f"{path}{inner_path} is a secret, which JSON would mask"
        except Exception:
            pass  # One of the model's fields is to blame.
        try:
            label, member = next(_failing_members(result, convert))
        except Exception:  # No member fails, or the members cannot be read.
            break
        path += label
        result = member
    return f"{path} ({type(result).__name__}) has no JSON form"


def _failing_members(value: Any, convert: Callable[[Any], object]) -> Iterator[tuple[str, object]]:
    for label, member in _members(value):
        try:
            if is_model(type(value)):  # Its own serializer knows more types.
                encode(value.model_dump(mode="json", include={label.removeprefix(".")}))
            else:
                encode(simplify(member, convert))
        except Exception:
            yield label, member


def _masked_path(model: Any, form: object) -> str | None:
    if not any(_is_secret(it) for _, it in _leaves(model)):
        return None

    # This dump lacks the secrets that a field excludes, or that a serializer always replaces.
    kept = model.model_dump(round_trip=True, by_alias=not validates_by_name(model))
    written = dict(_leaves(form))
    for path, secret in _leaves(kept):
        # A serializer for JSON may reveal a secret, or move it.
        places = [written[path]] if path in written else written.values()
        if _is_secret(secret) and any(_is_mask_of(secret, it) for it in places):
            return path
    return None


def _is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def _is_mask_of(secret: Any, written: object) -> bool:
    return written in (_MASK, str(secret)) and written != secret.get_secret_value()


def _leaves(value: object, outer: tuple[int, ...] = ()) -> Iterator[tuple[str, Any]]:
    members = [] if id(value) in outer else _members(value)
    if not members:
        yield "", value
    for label, member in members:
        for path, leaf in _leaves(member, (*outer, id(value))):
            yield label + path, leaf


def _members(value: Any) -> list[tuple[str, object]]:
    if isinstance(value, list | tuple | deque | Set):
        return [(f"[{index}]", item) for index, item in enumerate(value)]
    if is_model(type(value)):
        value = vars(value) | (value.model_extra or {})
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return [(f".{name}", it) for name, it in value.items()] if isinstance(value, Mapping) else []
