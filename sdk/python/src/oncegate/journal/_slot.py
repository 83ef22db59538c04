"""Passes an attempt from the handler that begins it to the layer that finishes it."""

import asyncio
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from weakref import WeakSet

from .._grant import Grant
from ._connection import run_blocking
from ._core import Core
from ._errors import JournalError, WrongDatabaseError
from ._header import is_required
from ._scope import ambient

# The slot's key in an ASGI scope, a WSGI environment or Django's `request.META`.
SLOT = "oncegate.journal"
HEADER = "idempotency-journal"
ENVIRON_HEADER = "HTTP_IDEMPOTENCY_JOURNAL"
# This is never cleared, because a task that a request has queued can run after its response.
has_served_journal = threading.Event()
_serving_loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()
_active_journals: set["Slot"] = set()


def may_serve_journal() -> bool:
    """Whether code without a request's context may be working for one that has a journal."""
    if threading.current_thread() is not threading.main_thread():
        return has_served_journal.is_set()
    return bool(_active_journals) or _running_loop() in _serving_loops


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _running_task() -> asyncio.Task[object] | None:
    return asyncio.current_task() if _running_loop() else None


class Slot:
    def __init__(
        self, header: str | None, *, is_required: bool = False, is_manual: bool = False
    ) -> None:
        self.header = header
        self.is_required = is_required
        """Whether the application has declared the journal that this request requires."""
        self.is_manual = is_manual
        """Whether the handler finishes its attempt itself, without middleware."""
        self.core: Core | None = None
        self._is_over = False
        self._is_shared = False
        self._active_blocks = 0
        self._task: asyncio.Task[object] | None = None
        # No thread may begin after the response has said that none did.
        self._lock = threading.Lock()

    @property
    def is_recorded(self) -> bool:
        return self.core is not None and self.core.is_recorded

    @property
    def needs_marker(self) -> bool:
        return self.is_required or self.is_recorded

    @property
    def marker(self) -> str | None:
        if self.core:
            return self.core.marker
        return "not-begun" if self.is_required and self._is_over else None

    @property
    def is_misdirected(self) -> bool:
        """This is routine, because it is how a gateway learns the database's identity."""
        return self.core is not None and isinstance(self.core.failure, WrongDatabaseError)

    @property
    def awaits_commit(self) -> bool:
        """Frameworks can commit a request's session after they have handed over its response."""
        return self.core is not None and bool(self.core.deferred.names("open"))

    @property
    def may_be_borrowed(self) -> bool:
        """A queue's worker keeps the context in which it started, and works for other requests."""
        if self._is_shared:
            return True

        is_other_task = self._task is not None and _running_task() not in (None, self._task)
        if self.is_manual:
            return bool(self._task and self._task.done()) or (is_other_task and bool(self.marker))
        if not self._active_blocks:
            return True
        return is_other_task and self.header is None and not self.core

    @contextmanager
    def active(self) -> Iterator[None]:
        """In the block, `current_attempt` returns this slot's attempt."""
        token = ambient.set(self)
        self._note_owner()
        self._active_blocks += 1
        if self.header is not None:
            _active_journals.add(self)
        try:
            yield
        finally:
            self._active_blocks -= 1
            if not self._active_blocks:
                _active_journals.discard(self)
            ambient.reset(token)

    def note_beginning(self) -> None:
        current = ambient.get()
        if not self.is_manual:
            # `begin` is given its request, which shows whether this context is another one's.
            if isinstance(current, Slot) and self.header not in (None, current.header):
                current._is_shared = True
            return

        # Without middleware, nothing else tells `current_attempt` that a new request has begun.
        is_manual = isinstance(current, Slot) and current.is_manual
        if self.is_recorded or not current or is_manual or current.may_be_borrowed:
            ambient.set(self)
            self._note_owner()

    def _note_owner(self) -> None:
        self._task = _running_task()
        if self.header is None:
            return
        if not has_served_journal.is_set():
            has_served_journal.set()
        if self._task:
            _serving_loops.add(self._task.get_loop())

    def fill(self, core: Core) -> None:
        with self._lock:
            if self.core or self._is_over:
                raise JournalError("begin one attempt for each request, before its response starts")
            self.core = core

    def note(self, error: BaseException | None) -> None:
        """Keep the handler's exception for the report."""
        if self.core and error is not None:
            self.core.report.handler_error = error

    def finish_blocking(self, status: int) -> str | None:
        self.note(sys.exception())
        with self._lock:
            self._is_over = True
        if not self.core:
            return self.marker
        if self.core.is_async and self.core.is_recorded:  # Its event loop is out of reach.
            advice = JournalError("in a blocking server, await attempt.finish(status)")
            self.core.failure = self.core.failure or advice
            return self.core.abandon(status)
        return run_blocking(self.core.finish(status))

    async def finish(self, status: int) -> str | None:
        self.note(sys.exception())
        with self._lock:
            self._is_over = True
        if not self.core:
            return self.marker
        if self.core.is_async or not self.core.is_recorded:
            return await self.core.finish(status)
        return await asyncio.to_thread(self.finish_blocking, status)


def effective_status(status: int, headers: Iterable[tuple[str, str]]) -> int:
    """A response that asks for a retry leaves the journal open, like a 503."""
    outcomes = ",".join(it.lower() for name, it in headers if name.lower() == "idempotency-outcome")
    return 503 if "retryable" in outcomes or "unknown" in outcomes else status


def slot_of(source: object) -> Slot:
    if source is None or isinstance(source, str):
        return Slot(source, is_manual=True)
    if isinstance(source, Grant):
        source._slot = source._slot or Slot(source.journal, is_required=is_required(source.journal))
        return source._slot
    for place in (*(getattr(source, it, None) for it in ("META", "environ", "scope")), source):
        if isinstance(place, Mapping) and isinstance(slot := place.get(SLOT), Slot):
            return slot
    raise JournalError(
        "begin needs a grant, or a request that has passed the JournalMiddleware "
        "of oncegate.asgi, oncegate.wsgi or oncegate.django"
    )
