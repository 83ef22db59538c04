"""The rules for an attempt's steps, for blocking and asynchronous handlers alike."""

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from .admin import Kind, Step
from .begin import begin
from .call import Options, Work
from .connection import pause
from .errors import JournalError, blocked
from .finish import Progress
from .header import NAME, Header
from .host import Host
from .nested import Enclosure
from .pools import Pool
from .resume import adopt, may_be_lost, resume
from .scope import Scope, ambient, scope_of, warn
from .store import Store
from .transaction import Transaction, TransactionWithCalls
from .writes import require_none_lost

_QUIET_SECONDS, _POLL_SECONDS = 1, 0.005


class Core(Progress):
    def __init__(
        self,
        pool: Pool,
        header: str | None,
        idle: float,
        has_details: bool,
        host: Host,
    ) -> None:
        super().__init__(pool.is_async, header is not None, has_details)
        self.host = host
        self.is_ambient = False
        """Whether `current_attempt` has returned this attempt, perhaps to another request's job."""
        self._pool, self._text, self._idle = pool, header, idle
        # The steps that wait for recorded ones, each with the transaction that encloses it.
        self._waiting: dict[str, str | None] = {}
        self._active_at = 0.0

    async def begin(self) -> None:
        if self._text is not None:
            with self._failing():
                self._store = Store(self._pool, Header.parse(self._text), self._idle, self.host)
                await begin(self._store)

    async def step(
        self, kind: Kind, name: str, function: Callable[..., object], options: Options
    ) -> Any:
        outer = scope_of(self)
        enclosure = outer.enclosure if outer else None
        current = ambient.get()
        has_own_context = enclosure or (current and current.core is self)
        if options.payload is not None and not has_own_context:
            self._require_no_enclosure(name)
        scope = Scope(self, name, self.report.warnings)
        async with enclosure.calling(name) if enclosure else nullcontext():
            may_nest = enclosure is not None and kind != "transaction"
            with self._visiting(name, may_nest), scope.entered(), self._failing(name):
                self.report.reached[name] = kind
                self._reached[name] = work = self._work(kind, scope, function, options)
                if enclosure:
                    work.parent = enclosure
                    work.nesting = enclosure.admit(name, options.payload)
                if self._store:
                    step = await self._run(self._store, work)
                else:
                    step = await self._run_unrecorded(work, options.fallback_key)
                self._outcomes[name] = step
                if step.result is not None:
                    return work.decode(step.result)
                error = work.decode_error(step.error or "")
        raise error

    def start_over(self) -> None:
        scope = scope_of(self)
        enclosure = scope.enclosure if scope else None
        with self._lock:
            unsettled = self._open_steps() | self._running
            if enclosure:
                unsettled.discard(enclosure.name)
            if unsettled:
                raise JournalError(f"cannot start over, because step {min(unsettled)!r} is open")
            self._starts_over = True
        if enclosure:
            enclosure.starts_over = True

    @contextmanager
    def _visiting(self, name: str, may_nest: bool) -> Iterator[None]:
        with self._failing(), self._lock:
            if isinstance(self._undone, TransactionWithCalls) and self._undone.name == name:
                self._forget_rollback(name)
            if self.failure is not None or self._is_finishing:
                raise JournalError("this attempt has failed or finished") from self.failure
            if not (isinstance(name, str) and NAME.fullmatch(name)):
                raise JournalError(
                    "a step's name has 1 to 128 printable ASCII characters, "
                    f"without spaces, double quotes or backslashes: {name!r}"
                )
            if name in self._visited:
                raise self._used_twice(name)
            if scope_of(self) and self._running and not may_nest:
                raise JournalError(
                    f"step {name!r} is inside another step, which a replay skips; "
                    "only a transaction with with_calls=True can contain steps, and only calls"
                )
            self._starts_over = False
            self._visited.add(name)
            self._running.add(name)
            self._active_at = time.monotonic()
        try:
            yield
        finally:
            self._active_at = time.monotonic()
            self._running.discard(name)

    def _used_twice(self, name: str) -> JournalError:
        problem = "is used twice; in a loop, add the index to it"
        # A resend would replay the first use. Only a nested call's payload shows whose that was.
        if self.is_ambient and self.is_recorded and name not in self._nested.known:
            advice = "a shared worker may have run it for another request, so pass jobs the attempt"
            return blocked("changed", f"{problem}; otherwise {advice}", name)
        return JournalError(f"step {name!r} {problem}")

    def _require_no_enclosure(self, name: str) -> None:
        """A thread without the request's context could make a nested call pass for another."""
        running = [self._reached.get(step) for step in self._running.copy()]
        if any(isinstance(work, TransactionWithCalls) for work in running):
            remedy = "start its thread with contextvars.copy_context().run"
            with self._failing():
                raise JournalError(f"step {name!r} cannot see its transaction; {remedy}")

    def _forget_rollback(self, name: str) -> None:
        """Let a transaction run again. Its calls keep their outcomes, which they replay."""
        self.failure = self._failed_step = self._undone = None
        self.report.errors.pop(name, None)
        self._visited -= {name, *self._nested.inside(name)}

    def _work(
        self, kind: Kind, scope: Scope, function: Callable[..., object], options: Options
    ) -> Work:
        if self._store and options.fallback_key and not options.key:
            warn("fallback-key", "has a journal, which overrides fallback_key; pass it as key=")
        work_type = Transaction if kind == "transaction" else Work
        if options.with_calls:
            work_type = TransactionWithCalls
            steps = self._store.rows if self._store else self._outcomes
            scope.enclosure = Enclosure(scope.name, self._nested, steps, self.is_async)
        return work_type(self._pool, self._store, kind, scope, function, options)

    async def _run_unrecorded(self, work: Work, fallback_key: str | None) -> Step:
        if isinstance(work, Transaction):
            return await work.transact()
        if earlier := self._outcomes.get(work.name):  # The call's transaction is running again.
            return earlier
        return await work.call(work.key or fallback_key or str(uuid.uuid4()))

    async def _run(self, store: Store, work: Work) -> Step:
        await self.deferred.record(store)
        store.interruption.reach("before", work.name)
        lost = self.deferred.names("lost")
        if isinstance(work, TransactionWithCalls):
            await self._nested.load(store)
        step = await resume(store, work, self.is_async) or await self._start(store, work)
        if work.parent and step.result and not work.has_called:
            require_none_lost(store, work.name)
        self._visited.update(self._nested.inside(work.name))
        if step.result and work.left:
            self.deferred.add(work.name, step.result, work.left)
            await self.deferred.record(store)
        elif step.result and work.kind != "transaction":
            self._compensated.update(lost)
        store.interruption.reach("after", work.name)
        return step

    async def _start(self, store: Store, work: Work) -> Step:
        await self._wait_for_recorded(store, work)
        if store.entry.state != "open":
            if isinstance(work, Transaction) and work.may_reject(store.rows.values()):
                return await work.transact(is_rehearsal=True)
            raise blocked("new", "is new, but the request has already finished", work.name)
        if may_be_lost(store, work):
            return await adopt(store, work, self.is_async)
        return await work.run_new(store)

    async def _wait_for_recorded(self, store: Store, work: Work) -> None:
        """Steps that run together can be reached in another order than they were recorded."""
        self._waiting[work.name] = work.nesting.get("parent")
        while self.failure is None and self._unvisited(store, work):
            await pause(_POLL_SECONDS, self.is_async)
            waiting = self._waiting.copy()
            is_stalled = self._running <= {*waiting, *waiting.values()}
            if is_stalled and time.monotonic() > self._active_at + _QUIET_SECONDS:
                self._require_visited(store, work)
        del self._waiting[work.name]
        if self.failure is not None:
            raise JournalError("this attempt has failed") from self.failure
