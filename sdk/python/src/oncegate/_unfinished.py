"""Recognizes a result that stands for work which has not happened, such as a generator."""

import asyncio
import concurrent.futures
import dataclasses
import inspect
import io
from collections import deque
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Set,
    ValuesView,
)
from contextlib import suppress
from functools import partial
from numbers import Number
from types import MemberDescriptorType
from typing import Any, NamedTuple

from ._journal.hosts.values import packages
from ._json import is_model

_FUTURES = (asyncio.Future, concurrent.futures.Future)
_LISTS = (list, tuple, deque, Set, ValuesView)


def is_generator_function(function: Callable[..., object]) -> bool:
    while isinstance(function, partial):
        function = function.func
    if not inspect.isgeneratorfunction(function):
        return inspect.isasyncgenfunction(function)
    # A generator under `types.coroutine` is awaited.
    return not function.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE


class _Part(NamedTuple):
    value: object
    is_attribute: bool = False
    is_beside_data: bool = False


def find_unfinished(result: object) -> str | None:
    """Name the type of such a value, anywhere in a result that has no JSON form."""
    pending = [_Part(result)]
    seen: dict[tuple[int, bool, bool], object] = {}
    while pending:
        part = pending.pop()
        identity = (id(part.value), part.is_attribute, part.is_beside_data)
        if identity in seen:
            continue
        seen[identity] = part.value

        # A value that cannot be read, such as a detached entity, shows no unfinished work.
        with suppress(Exception):
            if _is_refused(part):
                return type(part.value).__name__
            pending += _inner_parts(part)
    return None


def _is_refused(part: _Part) -> bool:
    if part.is_beside_data and _is_callback_or_future(part.value):
        return False
    # An object of any class, such as a provider's response, may keep streams and callbacks.
    return _is_suspended(part.value) if part.is_attribute else _is_unfinished(part.value)


def _inner_parts(part: _Part) -> list[_Part]:
    contents = _contents(part.value)
    is_attribute = part.is_attribute or contents is None
    if contents is None:
        contents = _attributes(part.value)
        if part.is_attribute and _has_data(contents):
            return []

    # The items of a list are results of their own, so one says nothing about another.
    is_record = not isinstance(part.value, _LISTS + _FUTURES)
    is_beside_data = part.is_beside_data or (is_record and _holds_data(part.value))
    return [_Part(value, is_attribute, is_beside_data) for value in contents]


def _holds_data(record: object) -> bool:
    """Whether anything but callbacks and futures is in the record, at any depth."""
    pending = [record]
    seen: dict[int, object] = {}
    while pending:
        value = pending.pop()
        if value is None or id(value) in seen or _is_callback_or_future(value):
            continue
        seen[id(value)] = value

        try:
            contents = value.values() if isinstance(value, Mapping) else _contents(value)
            members = _attributes(value) if contents is None else list(contents)
        except Exception:
            return True  # An ORM has yet to load it.
        if not members:
            return True
        pending += members
    return False


def _is_suspended(value: Any) -> bool:
    """Whether the value is a computation that has yet to reach its end."""
    if isinstance(value, _FUTURES):
        return not value.done()
    if inspect.isgenerator(value):
        return value.gi_frame is not None
    if inspect.isasyncgen(value):
        return value.ag_frame is not None
    if inspect.iscoroutine(value):
        return value.cr_frame is not None
    return isinstance(value, map | filter)


def _is_unfinished(value: Any) -> bool:
    if isinstance(value, _FUTURES):
        return not _has_succeeded(value)
    if isinstance(value, Iterator):
        return not _is_answer(value)
    if isinstance(value, AsyncIterator) or inspect.isawaitable(value) or _is_function(value):
        return True

    if _is_async_result(value):
        return not (value.ready() and value.successful())
    return bool(packages(value) & {"reactivex", "rx"})


def _has_succeeded(future: Any) -> bool:
    return future.done() and not future.cancelled() and future.exception() is None


def _is_async_result(value: object) -> bool:
    return bool(packages(value) & {"gevent", "multiprocessing"}) and hasattr(value, "successful")


def _is_callback_or_future(value: object) -> bool:
    return isinstance(value, _FUTURES) or _is_async_result(value) or _is_function(value)


def _is_function(value: object) -> bool:
    return inspect.isroutine(value) or isinstance(value, partial)


def _is_answer(value: object) -> bool:
    """A file, or the cursor of a statement that has run, has nothing left to do."""
    return isinstance(value, io.IOBase) or hasattr(type(value), "rowcount")


def _contents(value: Any) -> Iterable[object] | None:
    """Return None unless the value is a container or a record."""
    if isinstance(value, _FUTURES):
        return [value.result()] if _has_succeeded(value) else []
    if isinstance(value, Mapping):
        return [*value.keys(), *_without_callbacks(list(value.values()))]
    if isinstance(value, _LISTS):
        return value
    if is_model(type(value)):
        return _without_callbacks(vars(value).values())
    if dataclasses.is_dataclass(value):
        fields = dataclasses.fields(value)
        return _without_callbacks([_read(value, field.name) for field in fields])
    return None


def _read(record: object, name: str) -> object:
    """A field that an ORM cannot load must not hide the others, so a stand-in replaces it."""
    try:
        return getattr(record, name, None)
    except Exception:
        return object()


def _without_callbacks(fields: Collection[object]) -> Iterable[object]:
    """Beside data, a function is an offer such as `refund`, and not the work itself."""
    others = [field for field in fields if not _is_function(field)]
    return others if any(field is not None for field in others) else fields


def _attributes(value: object) -> list[object]:
    """Run no code of the application, whose `__getattr__` may raise or load something."""
    if inspect.ismodule(value) or inspect.isclass(value) or _is_function(value):
        return []

    found: list[object] = []
    with suppress(AttributeError):
        found += object.__getattribute__(value, "__dict__").values()
    for kind in type(value).__mro__:
        members = vars(kind).values() if "__slots__" in vars(kind) else ()
        for slot in (member for member in members if isinstance(member, MemberDescriptorType)):
            with suppress(AttributeError):
                found.append(slot.__get__(value))
    return found


def _has_data(values: Iterable[object]) -> bool:
    return any(isinstance(value, str | bytes | Number) for value in values)
