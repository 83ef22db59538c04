"""Recognizes a result that stands for work which has not happened, such as a generator."""

import asyncio
import concurrent.futures
import dataclasses
import inspect
import io
from collections import deque
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Set,
    Sized,
    ValuesView,
)
from contextlib import suppress
from functools import partial
from numbers import Number
from types import MemberDescriptorType
from typing import Any

from ._journal.hosts.values import packages
from ._json import is_model

_FUTURES = (asyncio.Future, concurrent.futures.Future)


def is_generator_function(function: Callable[..., object]) -> bool:
    while isinstance(function, partial):
        function = function.func
    if not inspect.isgeneratorfunction(function):
        return inspect.isasyncgenfunction(function)
    # A generator under `types.coroutine` is awaited.
    return not function.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE


def find_unfinished(result: object) -> str | None:
    """Name the type of such a value, anywhere in a result that has no JSON form."""
    pending = [(result, False)]
    seen: dict[tuple[int, bool], object] = {}
    while pending:
        value, is_attribute = pending.pop()
        if (id(value), is_attribute) in seen:
            continue
        seen[id(value), is_attribute] = value
        # An object of any class, such as a provider's response, may keep streams and callbacks.
        is_work = _is_suspended if is_attribute else _is_unfinished
        if is_work(value):
            return type(value).__name__

        if (parts := _parts(value)) is not None:
            pending += [(part, is_attribute) for part in parts]
        elif not (is_attribute and _has_data(_attributes(value))):
            pending += [(part, True) for part in _attributes(value)]
    return None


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
        return not value.done() or _has_failed(value)
    if isinstance(value, Iterator):
        return not _is_answer(value)
    if isinstance(value, AsyncIterator) or inspect.isawaitable(value) or _is_function(value):
        return True

    libraries = packages(value)
    if libraries & {"gevent", "multiprocessing"} and hasattr(value, "successful"):
        return not (value.ready() and value.successful())
    return _is_lazy_iterable(value) or bool(libraries & {"reactivex", "rx"})


def _has_failed(future: Any) -> bool:
    return future.cancelled() or future.exception() is not None


def _is_function(value: object) -> bool:
    return inspect.isroutine(value) or isinstance(value, partial)


def _is_answer(value: object) -> bool:
    """A file, or the cursor of a statement that has run, has nothing left to do."""
    return isinstance(value, io.IOBase) or hasattr(type(value), "rowcount")


def _is_lazy_iterable(value: object) -> bool:
    """A collection knows its length. Models and responses iterate over data that exists."""
    if not isinstance(value, Iterable | AsyncIterable) or isinstance(value, Sized):
        return False
    is_record = is_model(type(value)) or dataclasses.is_dataclass(value)
    return not (is_record or _is_answer(value) or "requests" in packages(value))


def _parts(value: object) -> Iterable[object] | None:
    """Return None unless the value is a container or a record."""
    if isinstance(value, _FUTURES):
        return [] if _has_failed(value) else [value.result()]
    if isinstance(value, Mapping):
        return [*value.keys(), *_without_callbacks(list(value.values()))]
    if isinstance(value, list | tuple | deque | Set | ValuesView):
        return value
    if is_model(type(value)):
        return _without_callbacks(vars(value).values())
    if dataclasses.is_dataclass(value):
        fields = dataclasses.fields(value)
        return _without_callbacks([getattr(value, field.name, None) for field in fields])
    return None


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
