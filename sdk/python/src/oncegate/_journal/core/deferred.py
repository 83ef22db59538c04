"""Results that are recorded only after their steps' commit hooks, or another session's commit.

Until then, such a step has a row without a result, on which any later attempt blocks.
"""

import asyncio
import threading
import time
from contextlib import suppress

from .connection import pause, run_blocking
from .host import Change, State
from .store import Store

_LATE_SECONDS, _POLL_SECONDS = 5, 0.02
# The event loop keeps only weak references to its tasks.
_following: set[asyncio.Task[None]] = set()


class Deferred:
    def __init__(self) -> None:
        self._steps: dict[str, tuple[str, list[Change]]] = {}

    def add(self, name: str, text: str, changes: list[Change]) -> None:
        self._steps[name] = text, changes

    def states(self) -> dict[str, State]:
        return {name: _state(changes) for name, (_, changes) in self._steps.copy().items()}

    def names(self, state: State) -> list[str]:
        return [name for name, it in self.states().items() if it == state]

    async def record(self, store: Store) -> None:
        for name, (text, changes) in self._steps.copy().items():
            if _state(changes) == "committed":
                await store.record(name, text)
                self._steps.pop(name, None)

    def follow(self, store: Store, is_async: bool) -> None:
        """Record a commit that comes just after the attempt's end, so that the next can finish."""

        async def wait() -> None:
            deadline = time.monotonic() + _LATE_SECONDS
            while self.names("open") and time.monotonic() < deadline:
                await pause(_POLL_SECONDS, is_async)
            with suppress(Exception):  # The next attempt reports the step.
                await self.record(store)

        if set(self.states().values()) <= {"lost"}:
            return
        if is_async:
            _following.add(task := asyncio.create_task(wait()))
            task.add_done_callback(_following.discard)
        else:
            threading.Thread(target=run_blocking, args=(wait(),)).start()


def _state(changes: list[Change]) -> State:
    states = {it.state for it in changes}
    return "lost" if "lost" in states else "open" if "open" in states else "committed"
