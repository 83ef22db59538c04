"""How far an attempt has come, and the marker that follows from that."""

import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ..._errors import is_nothing_sent
from ..._failures import consume
from ..._recovery import log
from .admin import Step, is_effect, is_open
from .call import Work
from .connection import pause
from .deferred import Deferred
from .errors import BlockedError, JournalError, MisdirectedError, SupersededError, blocked
from .host import Answer, Headers, Response
from .nested import NestedCalls
from .report import Report
from .scope import REMEDY
from .store import Store
from .transaction import Transaction, TransactionWithCalls

# Takes the place of a status for a worker that ends with a final error.
FINAL_ERROR = -1
# These statuses invite a retry, which must find the journal open.
_TRANSIENT = frozenset({307, 308, 401, 407, 408, 421, 425, 429})
_DRAIN_SECONDS, _POLL_SECONDS = 5, 0.005


class Progress:
    def __init__(self, is_async: bool, is_recorded: bool, has_details: bool) -> None:
        self.is_async, self.is_recorded = is_async, is_recorded
        self.failure: BaseException | None = None
        self.marker: str | None = None
        self.report = Report(has_details)
        self._store: Store | None = None
        self._failed_step: str | None = None
        self._undone: Transaction | None = None
        """A transaction that has rolled back, if that is the attempt's only failure."""
        self._reached: dict[str, Work] = {}
        self._nested = NestedCalls()
        self._starts_over = False
        self._outcomes: dict[str, Step] = {}
        self.deferred = Deferred()
        # The deferred steps after whose rollback the handler has made a call, such as a refund.
        self._compensated: set[str] = set()
        self._visited: set[str] = set()
        self._running: set[str] = set()
        self._is_finishing = False
        # Orders threads' steps with each other and with the end. It is never held during I/O.
        self._lock = threading.Lock()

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
            if is_final(status):
                if isinstance(self._undone, TransactionWithCalls):
                    # No resend would get past a "sold out" that hides a recorded charge.
                    self._require_visited(self._store)
                self._require_settled(status)
                if self.failure:
                    await self._require_no_effect(self._store)
                self._require_visited(self._store)
                self._require_committed(status)
                await self._store.hold("finish")
                self.marker = self._complete_marker(self._store, status)
        self.deferred.follow(self._store, self.is_async)
        return self.abandon(status)

    def abandon(self, status: int) -> str | None:
        """Return the marker without the database, and log why the attempt is not complete."""
        if not self.is_recorded:
            self._warn_if_stuck(status)
        elif not self.marker:
            self._is_finishing = True
            self.marker = self._unfinished_marker()
        return self.marker

    def _complete_marker(self, store: Store, status: int) -> str:
        marker = "complete"
        has_report = store.header.verify or (store.header.report and store.header.lost)
        if self._starts_over:
            marker += "; start-over"
        elif self._has_effects(status):
            marker += "; effects"
            has_report |= store.header.report
        if store.header.required:
            marker += f'; database="{store.header.database}"'
        if has_report:
            marker += f'; report="{self.report.encode(store, None, None)}"'
        return marker

    def _unfinished_marker(self) -> str:
        store = self._store
        error = self.failure
        if store:
            store.is_reported = True
        if isinstance(error, MisdirectedError):
            return error.marker

        marker = "incomplete"
        if isinstance(error, BlockedError):
            marker = f'blocked; step="{error.step}"' if error.step else "blocked"
        if error:
            key = store and store.header.key
            log.warning("journal %s is %s: %s", key, marker, self._explanation())

        if store and store.header.required:
            is_identified = store.has_begun or isinstance(error, BlockedError | SupersededError)
            marker += f'; database="{store.header.database}"' if is_identified else "; unstarted"
        if store and (store.header.report or store.header.verify):
            cause = self.report.handler_error if error is None else error
            marker += f'; report="{self.report.encode(store, cause, self._failed_step)}"'
        return marker

    def _warn_if_stuck(self, status: int) -> None:
        if is_final(status):
            try:
                self._require_settled(status)
            except JournalError as error:
                reason = self._explanation() if self.failure else error
                log.warning("with a journal, this request could not finish: %s", reason)

    def _explanation(self) -> str:
        if isinstance(self.failure, JournalError):
            return str(self.failure)
        kind = type(self.failure).__name__  # Another library's message could quote the request.
        remedy = "if that proves that it had no effect, raise a FinalError, or add it to final_on"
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
                work = self._reached.get(step or "")
                if self.failure is None and isinstance(work, Transaction) and error is work.failure:
                    self._undone = work
                elif step:
                    self._undone = None
                was_blocked = isinstance(self.failure, BlockedError)
                if self.failure is None or (isinstance(error, BlockedError) and not was_blocked):
                    self.failure, self._failed_step = error, step
            if is_nothing_sent(error) and len(self._visited) > 1:
                consume([error])  # Earlier steps had effects, so the key must not be released.
            raise

    def _unvisited(self, store: Store, waiter: Work | None) -> list[str]:
        names = {*self._visited}
        if isinstance(waiter, TransactionWithCalls):  # Only their work can reach these calls.
            names.update(self._nested.inside(*self._running))
        return [name for name in (*store.entry.steps, *store.rows) if name not in names]

    def _require_visited(self, store: Store, waiter: Work | None = None) -> None:
        if names := self._unvisited(store, waiter):
            raise blocked("skipped", "is in the journal, but this attempt skipped it", names[0])

    def _open_steps(self) -> set[str]:
        if not self._store:
            return {
                name for name in self.report.errors if self.report.reached[name] != "transaction"
            }
        names = {name for name, step in self._store.rows.copy().items() if is_open(step)}
        return names - self.deferred.states().keys()

    async def _require_no_effect(self, store: Store) -> None:
        steps = await store.reload()
        if not (self._undone and self._undone.may_reject(steps.values())):
            raise JournalError("the rejected step has left an effect behind")

    def _require_settled(self, status: int) -> None:
        if running := sorted(self._running):
            raise JournalError(f"step {running[0]!r} is still running; wait for every step")
        undone = self._undone
        is_undone = undone and undone.is_rejected and undone.may_reject(self._outcomes.values())
        is_rejected = status >= 400 or status == FINAL_ERROR
        if self.failure is not None and not (is_undone and is_rejected):
            raise JournalError("this attempt has failed")

    def _require_committed(self, status: int) -> None:
        """Only a rejection that leaves no charge behind can do without a step's changes."""
        status = 402 if status == FINAL_ERROR else status
        is_harmless = not self._finished_calls() or self._starts_over or self._is_decline(status)
        for name, state in self.deferred.states().items():
            if status >= 400 and (is_harmless or name in self._compensated):
                continue
            if state == "lost":
                problem = f"lost its changes in another session; {REMEDY}"
                raise blocked("unrepeatable", problem, name)
            raise JournalError(f"step {name!r} awaits another session's commit; {REMEDY}")

    def _steps(self) -> list[Step]:
        """The rows add the calls of a replayed transaction, and the outcomes deferred results."""
        rows = self._store.rows if self._store else {}
        return list((rows | self._outcomes).values())

    def _finished_calls(self) -> int:
        return sum(is_effect(step) and step.kind != "transaction" for step in self._steps())

    def _has_effects(self, status: int) -> bool:
        return status >= 300 and any(map(is_effect, self._steps())) and not self._is_decline(status)

    def _is_decline(self, status: int) -> bool:
        """Without a required journal, a 402 stands for `start_over` in the usual cases."""
        if status != 402 or (self._store and self._store.header.required):
            return False
        calls = self._finished_calls()
        return calls == 0 or (calls == 1 and all(step.result for step in self._steps()))


def is_final(status: int) -> bool:
    return status < 500 and status not in _TRANSIENT


def effective_status(status: int, headers: Headers) -> int:
    """A response that asks for a retry leaves the journal open, like a 503."""
    outcomes = ",".join(it.lower() for name, it in headers if name.lower() == "idempotency-outcome")
    return 503 if "retryable" in outcomes or "unknown" in outcomes else status


def status_of(response: Response) -> int:
    """A handler whose end nobody has seen may have failed, so its journal stays open."""
    return 500 if response.failed() is Answer.UNKNOWN else response.status


def unless_failed(marker: str | None, response: Response) -> str | None:
    """An error page that replaces the real response must not be stored."""
    if marker and response.failed() is Answer.YES:
        return re.sub("^complete(; effects|; start-over)?", "incomplete", marker)
    return marker


class Declared(NamedTuple):
    """A response whose status says whether its handler has failed."""

    status: int
    headers: Headers = ()

    def failed(self) -> Answer:
        return Answer.NO
