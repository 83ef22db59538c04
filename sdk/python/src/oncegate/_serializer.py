"""Converts results to JSON, and restores their types."""

import base64
import dataclasses
import inspect
import json
import sys
import typing
from collections import abc
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import partial
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Generic, Literal, TypeVar, get_args, get_origin, get_type_hints
from uuid import UUID

from ._json import is_model, json_form, validates_by_name
from ._recovery import log

T = TypeVar("T")

_FROM_TEXT: dict[object, Callable[[str], object]] = {
    Decimal: Decimal,
    UUID: UUID,
    datetime: datetime.fromisoformat,
    date: date.fromisoformat,
    time: time.fromisoformat,
    bytes: partial(base64.b64decode, validate=True),
}
_SETS = {set: set, frozenset: frozenset, abc.Set: set, abc.MutableSet: set}
_ARRAYS = _SETS | {list: list, abc.Sequence: list, abc.MutableSequence: list}
_OBJECTS = (dict, abc.Mapping, abc.MutableMapping)
_MISMATCH = (ArithmeticError, AttributeError, LookupError, NameError, TypeError, ValueError)


class Serializer(typing.Protocol):
    """Converts results. The first caller, like a replay, gets the result of `decode`."""

    def encode(self, result: Any, /) -> object:
        """Return a value that has a JSON form."""

    def decode(self, stored: Any, /) -> object:
        """Convert the parsed JSON back."""


class TypedSerializer(Generic[T]):
    """Restores results of one type, such as `Receipt` or `list[Decimal]`."""

    def __init__(self, result_type: type[T] | Any) -> None:
        self._type = result_type

    def encode(self, result: T) -> object:
        return result

    def decode(self, stored: Any) -> T:
        return typing.cast(T, _restore(stored, self._type, is_strict=False))


class Inferred:
    """Restores a function's return type where it can, and otherwise keeps the JSON form."""

    def __init__(self, function: Callable[..., object]) -> None:
        self.function = function

    def encode(self, result: object) -> object:
        return result

    def restore(self, stored: Any) -> object:
        """Like `decode`, but raises if the value does not fit."""
        try:
            hint = _return_type(self.function)
            return _restore(stored, hint, is_strict=False) if _exceeds_json(hint) else stored
        except NameError:
            # The annotation names a local class, or one that only a type checker imports.
            return stored

    def decode(self, stored: Any) -> object:
        try:
            return self.restore(stored)
        except Exception as error:
            # The message could quote the result.
            log.warning("a result does not fit its annotation (%s)", type(error).__name__)
            return stored


def _return_type(function: Callable[..., object]) -> object:
    function = inspect.unwrap(function.func if isinstance(function, partial) else function)
    # The parameters' annotations need not be resolvable.
    only = {"return": getattr(function, "__annotations__", {}).get("return", Any)}
    names = getattr(function, "__globals__", {})
    return get_type_hints(SimpleNamespace(__annotations__=only), names)["return"]


def _exceeds_json(hint: Any, seen: tuple[object, ...] = ()) -> bool:
    """Whether a type has a part that the `json` module cannot encode."""
    hint = _resolve(hint)
    kind = get_origin(hint) or hint
    if kind in _FROM_TEXT or kind in _SETS or dataclasses.is_dataclass(kind):
        return True
    if isinstance(kind, type) and (is_model(kind) or issubclass(kind, Enum)):
        return True
    has_fields = typing.is_typeddict(kind) or hasattr(kind, "_fields")
    parts = get_type_hints(kind).values() if has_fields else get_args(hint)
    return hint not in seen and any(_exceeds_json(it, (*seen, hint)) for it in parts)


def _resolve(hint: Any) -> Any:
    """Look through `Annotated`, `NewType` and `type` statements."""
    if get_origin(hint) is Annotated:
        return _resolve(get_args(hint)[0])
    if isinstance(hint, typing.NewType):
        return _resolve(hint.__supertype__)
    if sys.version_info >= (3, 12) and isinstance(hint, typing.TypeAliasType):
        return _resolve(hint.__value__)
    return hint


def _restore(value: Any, hint: Any, is_strict: bool) -> object:
    """`is_strict` also checks the values that need no conversion, to tell alternatives apart."""
    hint = _resolve(hint)
    kind, parts = get_origin(hint) or hint, get_args(hint)
    restore = partial(_restore, is_strict=is_strict)
    if value is None and not is_strict:
        return None
    if kind in (typing.Union, UnionType):
        return _restore_union(value, parts, is_strict)
    if kind is Literal:
        return parts[[json_form(it) for it in parts].index(value)]
    if kind in _FROM_TEXT:
        is_amount = kind is Decimal and type(value) in (int, float)
        return _FROM_TEXT[kind](str(value) if is_amount else _expect(value, str))
    if kind is tuple and parts and parts[-1] is not ...:
        return tuple(restore(*it) for it in zip(_expect(value, list), parts, strict=True))
    if kind is tuple or kind in _ARRAYS:
        items = [restore(it, parts[0] if parts else Any) for it in _expect(value, list)]
        return _ARRAYS.get(kind, tuple)(items)
    if kind in _OBJECTS:
        names, values = parts or (Any, Any)
        members = _expect(value, dict).items()
        return {_restore_name(name, names): restore(it, values) for name, it in members}
    if kind in (NoneType, bool, int, float, str):
        return _expect(value, int | float if kind is float else kind) if is_strict else value
    return _restore_instance(value, kind, restore) if isinstance(kind, type) else value


def _restore_instance(value: Any, kind: Any, restore: Callable[[Any, Any], object]) -> object:
    if issubclass(kind, Enum):
        # A combination of flags is not a member.
        return next((it for it in kind if json_form(it) == value), None) or kind(value)
    if is_model(kind):
        options = {"by_name": True, "by_alias": True} if validates_by_name(kind) else {}
        return kind.model_validate_json(json.dumps(value), **options)
    if hasattr(kind, "_fields"):
        hints, items = get_type_hints(kind), zip(kind._fields, _expect(value, list), strict=True)
        return kind(*(restore(it, hints.get(name, Any)) for name, it in items))
    if not (dataclasses.is_dataclass(kind) or typing.is_typeddict(kind)):
        return value
    hints = get_type_hints(kind)
    members = {name: restore(it, hints.get(name, Any)) for name, it in _expect(value, dict).items()}
    return members if typing.is_typeddict(kind) else _create(kind, members)


def _create(kind: Any, members: dict[str, object]) -> object:
    fields = [it for it in dataclasses.fields(kind) if it.name in members]
    instance = kind(**{it.name: members[it.name] for it in fields if it.init})
    # `__post_init__` has already been applied to the stored values.
    for field in fields:
        object.__setattr__(instance, field.name, members[field.name])
    return instance


def _restore_union(value: Any, hints: tuple[Any, ...], is_strict: bool) -> object:
    others = [it for it in hints if it is not NoneType]
    if value is not None and len(others) == 1:
        return _restore(value, others[0], is_strict)
    fitting = []
    for hint in hints:
        with suppress(*_MISMATCH):
            fitting.append(_restore(value, hint, is_strict=True))
    fitting = [it for it in fitting if json_form(it) == value] or fitting
    # Guessing could turn a `Declined` into a `Paid`.
    if not fitting or any(it != fitting[0] for it in fitting):
        raise ValueError("the result fits none or several of its type's alternatives")
    return fitting[0]


def _restore_name(name: str, hint: Any) -> object:
    try:
        return _restore(name, hint, is_strict=True)
    except _MISMATCH:
        # JSON has only strings as names.
        return _restore(json.loads(name), hint, is_strict=True)


def _expect(value: Any, kind: Any) -> Any:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind}, found {type(value).__name__}")
    return value
