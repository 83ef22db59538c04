"""The thread on which all clients talk to the cluster.

Renewals and releases therefore continue when the caller's thread or event loop is blocked or gone.
"""

import asyncio
import operator
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any, Generic, TypeVar

from . import _green

T = TypeVar("T")

# A forked child has neither the thread nor its own connections, so state is keyed by process ID.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def is_started() -> bool:
    return os.getpid() in _loops


def loop() -> asyncio.AbstractEventLoop:
    pid = os.getpid()
    if pid not in _loops and _green.uses_gevent():
        running = _green.start_in_real_thread()
        if _loops.setdefault(pid, running) is not running:
            running.call_soon_threadsafe(running.stop)
    elif pid not in _loops:
        new = asyncio.new_event_loop()
        if _loops.setdefault(pid, new) is new:
            threading.Thread(target=new.run_forever, name="oncegate", daemon=True).start()
        else:
            new.close()
    return _loops[pid]


def submit(coroutine: Coroutine[Any, Any, T]) -> Future[T]:
    """Run a coroutine to its end. Cancelling the future has no effect."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    # The green locks of the future and its waiters belong to the caller's thread.
    deliver = _green.messenger() if _green.uses_gevent() else operator.call

    async def run() -> None:
        try:
            deliver(partial(future.set_result, await coroutine))
        except BaseException as error:
            deliver(partial(future.set_exception, error))

    asyncio.run_coroutine_threadsafe(run(), loop())
    return future


class PerProcess(Generic[T]):
    """A value that each process creates for itself, for use on the background thread."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values = {os.getpid(): create()}

    def get(self) -> T:
        if (pid := os.getpid()) not in self._values:
            self._values[pid] = self._create()
        return self._values[pid]

    def take(self) -> T | None:
        return self._values.pop(os.getpid(), None)
