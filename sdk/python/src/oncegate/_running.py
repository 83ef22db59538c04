"""The requests and jobs for which closing a client waits."""

import asyncio
import threading
from typing import NamedTuple

from ._grant import now
from ._recovery import log


def current_owner() -> object:
    """The task or thread that calls this."""
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()


class _Work(NamedTuple):
    began: float
    owner: object


class Running:
    """It belongs to the background thread."""

    def __init__(self) -> None:
        self._work: dict[asyncio.Future[None], _Work] = {}

    def add(self, began: float, owner: object = None) -> asyncio.Future[None]:
        """Return a future to cancel at the end."""
        end: asyncio.Future[None] = asyncio.Future()
        self._work[end] = _Work(began, owner)
        end.add_done_callback(self._work.pop)
        return end

    async def wait(self, closer: object, deadline: float) -> None:
        """Wait for the work that has begun by now, and for the reports of its outcomes."""
        called = now()

        def is_awaited(work: _Work) -> bool:
            # The closer's own work cannot end meanwhile, as when a signal handler interrupts it.
            return work.began <= called and work.owner != closer

        while pending := [end for end, work in self._work.items() if is_awaited(work)]:
            if now() >= deadline:
                return log.warning("work is still running, so its key may become indeterminate")
            await asyncio.wait(pending, timeout=deadline - now())
