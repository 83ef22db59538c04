"""The requests and jobs for which closing a client waits."""

import asyncio
import threading

from ._grant import now
from ._recovery import log

CLOSED = "the client is closed, so the work was not called"


def current_owner() -> object:
    """The task or thread that calls this."""
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()


class Running:
    """It belongs to the background thread."""

    def __init__(self) -> None:
        self.is_closed = False
        self._owners: dict[asyncio.Future[None], object] = {}

    def add(self, owner: object = None) -> asyncio.Future[None]:
        """Return a future to cancel at the end."""
        end: asyncio.Future[None] = asyncio.Future()
        self._owners[end] = owner
        end.add_done_callback(self._owners.pop)
        return end

    async def close(self, closer: object, deadline: float) -> None:
        """Admit no further work, and wait for the running work and the reports of its outcomes."""
        self.is_closed = True

        # The closer's own work cannot end meanwhile, as when a signal handler interrupts it.
        while pending := [end for end, owner in self._owners.items() if owner != closer]:
            if now() >= deadline:
                return log.warning("work is still running, so its key may become indeterminate")
            await asyncio.wait(pending, timeout=deadline - now())
