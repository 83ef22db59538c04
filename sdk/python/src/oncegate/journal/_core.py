"""The rules of one attempt, for blocking and asynchronous handlers alike."""

import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from .._errors import NothingSent
from .._failures import consume
from .._recovery import log
from .._serializer import Serializer
from ._admin import Kind, Step
from ._connection import pause
from ._deferred import Deferred
from ._errors import BlockedError, JournalError, blocked, warn_once
from ._final import FinalOn
from ._header import NAME, Header
from ._pools import Pool
from ._report import Report
from ._resume import resume
from ._sessions import REMEDY
from ._step import Work
from ._store import Store

# Takes the place of a status for a worker that ends with a final error.
FINAL_ERROR = -1
# These statuses invite a retry, which must find the journal open.
_TRANSIENT = frozenset({307, 308, 401, 407, 408, 421, 425, 429})
_QUIET_SECONDS, _DRAIN_SECONDS, _POLL_SECONDS = 1, 5, 0.005
_inside: ContextVar[tuple["Core", ...]] = ContextVar("oncegate_steps", default=())


class Core:
    def __init__(self, pool: Pool, header: str | None, idle: float, has_details: bool) -> None:
        self.is_async, self.is_recorded = pool.is_async, header is not None
        self.failure: BaseException | None = None
        self.marker: str | None = None
        self.report = Report(has_details)
        self._pool, self._text, self._idle = pool, header, idle
        self._store: Store | None = None
        self._failed_step: str | None = None
        self._rejection: Exception | None = None
        self._outcomes: dict[str, Step] = {}
        self.deferred = Deferred()
        # The deferred steps after whose rollback the handler has made a call, such as a refund.
        self._compensated: set[str] = set()
        self._visited: set[str] = set()
        self._running: set[str] = set()
        self._waiting: set[str] = set()
        self._active_at, self._is_finishing = 0.0, False
        # Orders threads' steps with each other and with the end. It is never held during I/O.
        self._lock = threading.Lock()

    async def begin(self) -> None:
        if self._text is not None:
            with self._failing():
                self._store = Store(self._pool, Header.parse(self._text), self._idle)
                await self._store.begin()

    async def step(
        self,
        kind: Kind,
        name: str,
        function: Callable[..., object],
        serializer: Serializer | None,
        final_on: FinalOn,
        key: str | None = None,
        fallback_key: str | None = None,
    ) -> Any:
        with self._visiting(name), self._failing(name):
            self.report.reached[name] = kind
            work = Work(
                self._pool, store := self._store, kind, name, function, serializer, final_on, key
            )
            if store:
                if fallback_key and not key:
                    warn_once(name, "has a journal, which overrides fallback_key; pass it as key=")
                step = await self._run(store, work)
            elif kind == "transaction":
                step = await self._transact(work)
            else:
                step = await work.call(key or fallback_key or str(uuid.uuid4()))
            self._outcomes[name] = step
            if step.result is not None:
                return work.decode(step.result)
            error = work.rule.decode(step.error or "")
        raise error

    async def finish(self, status: int) -> str | None:
        if not self._store:
            return self.abandon(status)
        with self._lock:
            self._is_finishing = True
        # The next attempt would block on a keyless call that is about to record its result.
        deadline = time.monotonic() + _DRAIN_SECONDS
        while self._running and not self.marker and time.monotonic() < deadline:
            await pause(_POLL_SECONDS, self.is_async)
        if self.marker:
            return self.marker
        with suppress(Exception), self._failing():  # `failure` keeps the exception.
            await self.deferred.record(self._store)
            if _is_final(status):
                self._require_settled(status)
                if self.failure and await self._store.reload():
                    raise JournalError("the rejected step has committed its own transaction")
                self._require_visited(self._store)
                self._require_committed(status)
                await self._store.hold("finish")
                marker = "complete; effects" if self._has_effects(status) else "complete"
                if self._store.header.verify:
                    marker += f'; report="{self.report.encode(self._store, None, None)}"'
                self.marker = marker
        self.deferred.follow(self._store, self.is_async)
        return self.abandon(status)

    def abandon(self, status: int) -> str | None:
        """Return the marker without the database, and log why the attempt is not complete."""
        if not self.is_recorded:
            self._warn_if_stuck(status)
        elif not self.marker:
            self.marker, self._is_finishing = "incomplete", True
            if isinstance(error := self.failure, BlockedError):
                self.marker = f'blocked; step="{error.step}"' if error.step else "blocked"
            if error:
                key = self._store and self._store.header.key
                log.warning("journal %s is %s: %s", key, self.marker, self._explanation())
            if (store := self._store) and (store.header.report or store.header.verify):
                cause = self.report.handler_error if error is None else error
                self.marker += f'; report="{self.report.encode(store, cause, self._failed_step)}"'
        return self.marker

    def _warn_if_stuck(self, status: int) -> None:
        if _is_final(status):
            try:
                self._require_settled(status)
            except JournalError as error:
                reason = self._explanation() if self.failure else error
                log.warning("with a journal, this request could not finish: %s", reason)

    def _explanation(self) -> str:
        if isinstance(self.failure, JournalError):
            return str(self.failure)
        kind = type(self.failure).__name__  # Another library's message could quote the request.
        remedy = "if that error proves that the step had no effect, add it to final_on"
        return f"step {self._failed_step!r} raised {kind}; {remedy}" if self._failed_step else kind

    @contextmanager
    def _failing(self, step: str | None = None) -> Iterator[None]:
        """If the block fails, so does the attempt, whatever the handler catches."""
        try:
            yield
        except BaseException as error:
            with self._lock:
                if step:
                    self.report.errors[step] = error
                was_blocked = isinstance(self.failure, BlockedError)
                if self.failure is None or (isinstance(error, BlockedError) and not was_blocked):
                    self.failure, self._failed_step = error, step
            if isinstance(error, NothingSent) and len(self._visited) > 1:
                consume([error])  # Earlier steps had effects, so the key must not be released.
            raise

    @contextmanager
    def _visiting(self, name: str) -> Iterator[None]:
        with self._failing(), self._lock:
            if self.failure is not None or self._is_finishing:
                raise JournalError("this attempt has failed or finished") from self.failure
            if not (isinstance(name, str) and NAME.fullmatch(name)):
                raise JournalError(
                    "a step's name has 1 to 128 printable ASCII characters, "
                    f"without spaces, double quotes or backslashes: {name!r}"
                )
            if name in self._visited:
                raise JournalError(f"step {name!r} is used twice; in a loop, add the index to it")
            if self in _inside.get() and self._running:
                raise JournalError(f"step {name!r} is inside another step, which a replay skips")
            self._visited.add(name)
            self._running.add(name)
            self._active_at = time.monotonic()
        token = _inside.set((*_inside.get(), self))
        try:
            yield
        finally:
            self._active_at = time.monotonic()
            self._running.discard(name)
            _inside.reset(token)

    async def _run(self, store: Store, work: Work) -> Step:
        await self.deferred.record(store)
        store.interruption.reach("before", work.name)
        lost = self.deferred.names("lost")
        step = await resume(store, work, self.is_async) or await self._start(store, work)
        if step.result and work.left:
            self.deferred.add(work.name, step.result, work.left)
        elif step.result and work.kind != "transaction":
            self._compensated.update(lost)
        store.interruption.reach("after", work.name)
        return step

    async def _start(self, store: Store, work: Work) -> Step:
        await self._wait_for_recorded(store, work.name)
        entry, is_open = store.entry, store.entry.state == "open"
        if work.kind == "transaction" and (is_open or not entry.steps):
            return await self._transact(work, is_rehearsal=not is_open)
        if not is_open:
            raise blocked("new", "is new, but the request has already finished", work.name)
        return await work.run_new(store)

    async def _transact(self, work: Work, is_rehearsal: bool = False) -> Step:
        try:
            return await work.transact(is_rehearsal)
        except Exception as error:
            if error is work.rolled_back:
                self._rejection = error
            raise

    async def _wait_for_recorded(self, store: Store, name: str) -> None:
        """Steps that run together can be reached in another order than they were recorded."""
        self._waiting.add(name)
        while self.failure is None and store.entry.steps.keys() - self._visited:
            await pause(_POLL_SECONDS, self.is_async)
            if (
                self._running <= self._waiting
                and time.monotonic() > self._active_at + _QUIET_SECONDS
            ):
                self._require_visited(store)
        self._waiting.discard(name)
        if self.failure is not None:
            raise JournalError("this attempt has failed") from self.failure

    def _require_visited(self, store: Store) -> None:
        for name in store.entry.steps:
            if name not in self._visited:
                raise blocked("skipped", "is in the journal, but this attempt skipped it", name)

    def _require_settled(self, status: int) -> None:
        if running := sorted(self._running):
            raise JournalError(f"step {running[0]!r} is still running; wait for every step")
        is_undone = self.failure is self._rejection and len(self._visited) == 1
        is_rejected = status >= 400 or status == FINAL_ERROR
        if self.failure is not None and not (is_undone and is_rejected):
            raise JournalError("this attempt has failed")

    def _require_committed(self, status: int) -> None:
        """Only a rejection that leaves no charge behind can do without a step's changes."""
        status = 402 if status == FINAL_ERROR else status
        has_calls = any(it.result and it.kind != "transaction" for it in self._outcomes.values())
        is_harmless = not (has_calls and self._has_effects(status))
        for name, state in self.deferred.states().items():
            if status >= 400 and (is_harmless or name in self._compensated):
                continue
            if state == "lost":
                problem = f"lost its changes in another session; {REMEDY}"
                raise blocked("unrepeatable", problem, name)
            raise JournalError(f"step {name!r} awaits another session's commit; {REMEDY}")

    def _has_effects(self, status: int) -> bool:
        outcomes = list(self._outcomes.values())
        done = [it for it in outcomes if it.result is not None]
        calls = sum(it.kind != "transaction" for it in done)
        is_decline = status == 402 and (calls == 0 or (calls == 1 and done == outcomes))
        return status >= 300 and bool(done) and not is_decline


def _is_final(status: int) -> bool:
    return status < 500 and status not in _TRANSIENT
