"""Recognizes a result that stands for work which has not happened, such as a generator."""

import asyncio
import concurrent.futures
import dataclasses
import inspect
import io
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Set, ValuesView
from functools import partial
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
    pending = [result]
    seen: dict[int, object] = {}
    while pending:
        value = pending.pop()
        if id(value) not in seen:
            seen[id(value)] = value
            if _is_unfinished(value):
                return type(value).__name__
            pending += _parts(value)
    return None


def _is_unfinished(value: Any) -> bool:
    if isinstance(value, _FUTURES):
        return not value.done() or value.cancelled() or value.exception() is not None
    if isinstance(value, Iterator):
        # A file, or the cursor of a statement that has run, has nothing left to do.
        return not (isinstance(value, io.IOBase) or hasattr(type(value), "rowcount"))
    if isinstance(value, AsyncIterator | partial) or inspect.isawaitable(value):
        return True

    libraries = packages(value)
    if libraries & {"gevent", "multiprocessing"} and hasattr(value, "successful"):
        return not (value.ready() and value.successful())
    return inspect.isroutine(value) or bool(libraries & {"reactivex", "rx"})


def _parts(value: object) -> Iterable[object]:
    if isinstance(value, _FUTURES):
        return [value.result()]
    if isinstance(value, Mapping):
        return [*value.keys(), *value.values()]
    if isinstance(value, list | tuple | deque | Set | ValuesView):
        return value
    if is_model(type(value)):
        return vars(value).values()
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return ()
