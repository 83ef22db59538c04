"""Decides whether the machine kept up with a run. Otherwise its load did not fit."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .trial import Trial

# This case measures no latency, and a few late packets are only more jitter.
LATE_SHARE_MAX = 0.03

# A thread that runs, or waits for a processor, for this share of a period has a backlog of work.
BUSY_SHARE_MAX = 0.9
PERIOD_SECONDS = 3


class Validity:
    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._busiest = 0.0

    @contextmanager
    def watching(self) -> Iterator[None]:
        task = asyncio.create_task(self._watch())
        try:
            yield
        finally:
            if not task.cancel():
                task.result()

    def why_invalid(self) -> str | None:
        if self._busiest > BUSY_SHARE_MAX:
            return "a node lacked processor time"
        return self._trial.clients.why_invalid(LATE_SHARE_MAX)

    async def _watch(self) -> None:
        before = self._busy_seconds()
        while True:
            since = time.monotonic()
            await asyncio.sleep(PERIOD_SECONDS)

            after = self._busy_seconds()
            for thread in after.keys() & before.keys():
                share = (after[thread] - before[thread]) / (time.monotonic() - since)
                self._busiest = max(self._busiest, share)
            before = after

    def _busy_seconds(self) -> dict[int, float]:
        busy = {}
        for process in self._trial.cluster.running.values():
            for file in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
                with suppress(OSError):  # The thread has ended.
                    running, waiting, _ = map(int, file.read_text().split())
                    busy[int(file.parent.name)] = (running + waiting) / 1e9
        return busy
