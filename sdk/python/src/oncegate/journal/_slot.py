"""Passes an attempt from the handler that begins it to the layer that finishes it."""

import asyncio
import sys
from collections.abc import Iterable, Mapping

from .._grant import Grant
from ._connection import run_blocking
from ._core import Core
from ._errors import JournalError

# The slot's key in an ASGI scope, a WSGI environment or Django's `request.META`.
SLOT = "oncegate.journal"
HEADER = "idempotency-journal"
ENVIRON_HEADER = "HTTP_IDEMPOTENCY_JOURNAL"


class Slot:
    def __init__(self, header: str | None) -> None:
        self.header = header
        self.core: Core | None = None
        self._is_over = False

    @property
    def is_recorded(self) -> bool:
        return self.core is not None and self.core.is_recorded

    @property
    def awaits_commit(self) -> bool:
        """Frameworks can commit a request's session after they have handed over its response."""
        return self.core is not None and bool(self.core.deferred.names("open"))

    def fill(self, core: Core) -> None:
        if self.core or self._is_over:
            raise JournalError("begin one attempt for each request, before its response starts")
        self.core = core

    def note(self, error: BaseException | None) -> None:
        """Keep the handler's exception for the report."""
        if self.core and error is not None:
            self.core.report.handler_error = error

    def finish_blocking(self, status: int) -> str | None:
        self.note(sys.exception())
        self._is_over = True
        if not self.core:
            return None
        if self.core.is_async and self.core.is_recorded:  # Its event loop is out of reach.
            advice = JournalError("in a blocking server, await attempt.finish(status)")
            self.core.failure = self.core.failure or advice
            return self.core.abandon(status)
        return run_blocking(self.core.finish(status))

    async def finish(self, status: int) -> str | None:
        self.note(sys.exception())
        self._is_over = True
        if not self.core:
            return None
        if self.core.is_async or not self.core.is_recorded:
            return await self.core.finish(status)
        return await asyncio.to_thread(self.finish_blocking, status)


def effective_status(status: int, headers: Iterable[tuple[str, str]]) -> int:
    """A response that asks for a retry leaves the journal open, like a 503."""
    outcomes = ",".join(it.lower() for name, it in headers if name.lower() == "idempotency-outcome")
    return 503 if "retryable" in outcomes or "unknown" in outcomes else status


def slot_of(source: object) -> Slot:
    if source is None or isinstance(source, str):
        return Slot(source)
    if isinstance(source, Grant):
        source._slot = source._slot or Slot(source.journal)
        return source._slot
    for place in (*(getattr(source, it, None) for it in ("META", "environ", "scope")), source):
        if isinstance(place, Mapping) and isinstance(slot := place.get(SLOT), Slot):
            return slot
    raise JournalError(
        "begin needs a grant, or a request that has passed the JournalMiddleware "
        "of oncegate.asgi, oncegate.wsgi or oncegate.django"
    )
