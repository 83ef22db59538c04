"""The JSON form of Python values."""

import base64
import dataclasses
import json
from collections.abc import Callable, Mapping, Set
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID


def encode(value: object, convert: Callable[[Any], object] = lambda it: it) -> bytes:
    """Raise `TypeError` or `ValueError` if the value has no JSON form."""
    try:
        try:
            text = _dumps(value)
        except TypeError:
            text = _dumps(simplify(value, convert))
    except RecursionError:
        raise ValueError("the value contains itself or is nested too deeply") from None
    return text.encode(errors="backslashreplace")  # A lone surrogate becomes a JSON escape.


def json_form(value: object) -> Any:
    """The value as it is read back from JSON."""
    return json.loads(encode(value))


def is_model(kind: type) -> bool:
    """Whether `kind` is a pydantic model, without importing pydantic."""
    return hasattr(kind, "model_dump") and hasattr(kind, "model_validate_json")


def validates_by_name(model: Any) -> bool:
    """Before 2.11, pydantic reads a field that has an alias only by that alias."""
    return "by_name" in (model.model_validate_json.__kwdefaults__ or {})


def _dumps(value: object, sort_keys: bool = False) -> str:
    return json.dumps(
        value, allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=sort_keys
    )


def simplify(value: Any, convert: Callable[[Any], object] = lambda it: it) -> object:
    """Reduce a value to what the `json` module accepts. `convert` sees each part first."""
    value = convert(value)
    match value:
        case Enum():
            return simplify(value.value, convert)
        case None | str() | int() | float():
            return value
        case Decimal() | UUID():
            return str(value)
        case date() | time():
            return value.isoformat()
        case bytes() | bytearray():
            return base64.b64encode(value).decode()
        case list() | tuple():
            return [simplify(item, convert) for item in value]
        case Set():
            # The order of iteration differs between processes.
            items = [json.loads(encode(item, convert)) for item in value]
            return sorted(items, key=lambda item: _dumps(item, sort_keys=True))
        case Mapping():
            return _members(value, convert)
    if is_model(type(value)):
        return value.model_dump(mode="json", round_trip=True, by_alias=not validates_by_name(value))
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return _members(
            {it.name: getattr(value, it.name) for it in dataclasses.fields(value)}, convert
        )
    raise TypeError(f"an object of type {type(value).__name__} has no JSON form")


def _members(mapping: Mapping[Any, object], convert: Callable[[Any], object]) -> object:
    members = {simplify(name): simplify(value, convert) for name, value in mapping.items()}
    if len(members) < len(mapping):
        raise ValueError("two keys of a mapping have the same JSON form")
    return members
