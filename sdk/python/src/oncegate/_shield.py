"""Postpones a task's cancellation. Unlike `asyncio.shield`, this stays in the same task."""

import asyncio
import math
import sys
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any


async def finish_first(coroutine: Coroutine[Any, Any, None], seconds: float) -> None:
    """Await the coroutine. A cancellation takes effect after its end, or after `seconds`."""
    task = asyncio.current_task()
    assert task
    earlier = task.cancelling()
    shield = _Shield(seconds)
    with _shielded_from_anyio(seconds):
        await shield.drive(coroutine)

    # A timeout of the coroutine's own has withdrawn its request by now.
    if shield.postponed and task.cancelling() > earlier:
        raise shield.postponed


class _Shield:
    """Takes the task's place in waiting for a coroutine's futures, so that none is cancelled."""

    def __init__(self, seconds: float) -> None:
        self.postponed: asyncio.CancelledError | None = None
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + seconds

    async def drive(self, coroutine: Coroutine[Any, Any, None]) -> None:
        due: asyncio.CancelledError | None = None
        try:
            while True:
                awaited = coroutine.throw(due) if due else coroutine.send(None)
                due = await self._wait(awaited)
        except StopIteration:
            return
        finally:
            coroutine.close()

    async def _wait(self, future: asyncio.Future[Any] | None) -> asyncio.CancelledError | None:
        """Return a cancellation that the coroutine must get. None stands for `sleep(0)`."""
        if future is not None:
            future._asyncio_future_blocking = False  # Whoever receives a future must reset this.
        while True:
            due = None
            try:
                await self._pause(future)
            except asyncio.CancelledError as cancellation:
                if _is_from_inner_scope(cancellation):
                    due = cancellation
                else:
                    self.postponed = cancellation
            if self.postponed and self._now() >= self._deadline:
                due = self.postponed
                self.postponed = None

            if due and (future is None or not future.cancel(*due.args[:1])):
                return due
            if future is None or future.done():
                return None

    async def _pause(self, future: asyncio.Future[Any] | None) -> None:
        if future is None:
            await asyncio.sleep(0)
        else:
            timeout = self._deadline - self._now() if self.postponed else None
            await asyncio.wait([future], timeout=timeout)


@contextmanager
def _shielded_from_anyio(seconds: float) -> Iterator[None]:
    """anyio repeats a cancellation until it is obeyed, so it needs a shield of its own kind."""
    if "anyio" not in sys.modules:
        yield
        return
    with sys.modules["anyio"].CancelScope(shield=True) as scope:
        expiry = asyncio.get_running_loop().call_later(seconds, setattr, scope, "shield", False)
        try:
            yield
        finally:
            expiry.cancel()


def _is_from_inner_scope(cancellation: asyncio.CancelledError) -> bool:
    """Behind that shield, anyio cancels only for the coroutine's own scopes, and with a message."""
    anyio = sys.modules.get("anyio")
    return bool(anyio and cancellation.args and anyio.current_effective_deadline() == -math.inf)
