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
    written = dict(_leaves(form))
    texts = {it for it in written.values() if isinstance(it, str)}
    if _MASK not in texts and not _holds_secret(model):
        return None

    # This dump lacks the secrets that a field excludes, or that a serializer always replaces.
    kept = model.model_dump(round_trip=True, by_alias=not validates_by_name(model))
    for path, secret in _leaves(kept):
        # A serializer for JSON may reveal a secret, or move it.
        places = [written[path]] if path in written else texts
        if _is_secret(secret) and any(mask in places for mask in _masks_of(secret)):
            return path
    return None


def _holds_secret(model: object) -> bool:
    """Visits each object once, because a serializer may reduce a whole graph to a few IDs."""
    seen: dict[int, object] = {}
    unvisited = [model]
    while unvisited:
        value = unvisited.pop()
        if _is_secret(value):
            return True
        if id(value) not in seen:
            seen[id(value)] = value
            unvisited += (member for _, member in _members(value))
    return False


def _is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def _masks_of(secret: Any) -> list[str]:
    return [mask for mask in (_MASK, str(secret)) if mask != secret.get_secret_value()]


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
        # An ORM keeps its loaded relations beside the fields.
        stored = {name for name, field in type(value).model_fields.items() if not field.exclude}
        fields = {name: it for name, it in vars(value).items() if name in stored}
        value = fields | (value.model_extra or {})
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return [(f".{name}", it) for name, it in value.items()] if isinstance(value, Mapping) else []
