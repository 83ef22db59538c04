"""Runs work on the calling thread, one item at a time, as its claims are granted."""

import inspect
import os
import queue
import signal
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Any, Self, TypeVar

from . import _green
from ._background import submit
from ._errors import JsonObject, UnavailableError
from ._grant import Grant
from ._job import Job, Outcome, RunOptions, check_surroundings, unrecordable
from ._journal.core.finish import Declared
from ._journal.hosts.context import slot_of
from ._keys import Key
from ._protocol import Lease, Protocol
from ._running import CLOSED
from .journal._api import blocking_declaration

T = TypeVar("T")


class Termination:
    """Defers the default action of SIGTERM until a `SystemExit` has unwound the block.

    Only waits and the work are interrupted, so that a finished item's result is not lost.
    """

    def __init__(self) -> None:
        self._pid, self._is_received = os.getpid(), False
        self._is_interruptible = False

    def __enter__(self) -> Self:
        is_main = threading.current_thread() is threading.main_thread()
        if is_main and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        if signal.getsignal(signal.SIGTERM) == self._handle:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if self._is_received:
            signal.raise_signal(signal.SIGTERM)

    def interruptible(self, function: Callable[..., T], *args: object) -> T:
        try:
            self._is_interruptible = True
            self.check()
            return function(*args)
        finally:
            self._is_interruptible = False

    def check(self) -> None:
        if self._is_received:
            raise SystemExit(128 + signal.SIGTERM)

    def _handle(self, *_: object) -> None:
        self._is_received = True
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if os.getpid() != self._pid:
            # A child that the work forked has no claims to release.
            signal.raise_signal(signal.SIGTERM)
        if self._is_interruptible:
            self.check()


class Runner:
    """Serves one call of `run`."""

    def __init__(
        self, protocol: Protocol, work: Callable[[Grant, Any], object], termination: Termination
    ) -> None:
        self._protocol, self._work, self._termination = protocol, work, termination
        self._jobs: dict[int, Job] = {}
        self._claimed: queue.SimpleQueue[tuple[int, Future[Lease | JsonObject]]]
        self._claimed = queue.SimpleQueue()
        self._reports: list[Future[Any]] = []
        # An outcome, an exception, or the report that yields one.
        self._outcomes: dict[int, Any] = {}

    def run(
        self, items: Sequence[tuple[Key, object]], operation: str, options: RunOptions
    ) -> list[Outcome[Any] | Exception]:
        _green.require_supported()
        check_surroundings(self._protocol, options)
        declared = blocking_declaration(options.get("journal"))
        try:
            for index, (key, payload) in enumerate(items):
                try:
                    self._jobs[index] = Job(
                        self._protocol, operation, key, payload, options, declared
                    )
                except (TypeError, ValueError) as error:
                    self._outcomes[index] = error
            for index in self._jobs:
                self._acquire(index)
            while len(self._outcomes) < len(items):
                index, claimed = self._termination.interruptible(self._claimed.get)
                self._take(index, claimed, items[index][1])
            self._termination.interruptible(wait, self._reports)
        except BaseException:
            self._close()
            drained = submit(self._protocol.drain())
            wait([*self._reports, drained], 2 * self._protocol.request_timeout)
            raise
        self._close()
        outcomes = (self._outcomes[index] for index in range(len(items)))
        return [_settled(it) if isinstance(it, Future) else it for it in outcomes]

    def _acquire(self, index: int) -> None:
        self._jobs[index].acquire().add_done_callback(lambda it: self._claimed.put((index, it)))

    def _take(self, index: int, claimed: Future[Lease | JsonObject], payload: object) -> None:
        if error := claimed.exception():
            self._outcomes[index] = error
        elif not isinstance(lease := claimed.result(), Lease):
            self._outcomes[index] = self._jobs[index].replay(lease)
        elif self._reports and self._jobs[index].is_unwelcome():
            # The process may exit before a batch has run all the items that it has claimed.
            self._reports.append(self._jobs[index].release())
            self._outcomes[index] = UnavailableError(CLOSED)
        elif self._jobs[index].start(lease):
            self._outcomes[index] = self._execute(self._jobs[index], lease, payload)
        else:
            self._acquire(index)

    def _execute(self, job: Job, lease: Lease, payload: object) -> object:
        try:
            with job.working(lease):
                returned = self._termination.interruptible(self._work, lease.grant, payload)
                if inspect.iscoroutine(returned):
                    returned.close()
                    raise unrecordable(returned, "result is a coroutine, so use AsyncClient")
                result = job.convert(returned)
        except BaseException as error:
            slot_of(lease.grant).finish_blocking(Declared(job.status(error)))
            self._reports.append(report := job.fail(lease, error))
            if isinstance(error, Exception):
                return report
            raise
        slot_of(lease.grant).finish_blocking(Declared(200))
        self._reports.append(completion := job.complete(lease, result))
        return completion

    def _close(self) -> None:
        for job in self._jobs.values():
            job.close()


def _settled(future: Future[Any]) -> Any:
    return future.exception() or future.result()
