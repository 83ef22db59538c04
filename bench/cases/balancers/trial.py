"""Holds one event under traffic, and finds out when each stream of clients moved and returned."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

from rig.clients import Payment
from rig.wire import until

from .events import Event
from .scene import Scene, Stream

LEAD_IN_SECONDS = 2

# No client may fail that begins this long after the fault.
TARGET_SECONDS = 6

# How long an event waits for traffic that is late to move or to return.
EXTRA_SECONDS = 30

# A payment that has been in flight for this long counts as stuck. A younger one does not count.
STUCK_SECONDS = 4

# Traffic has moved once this many payments in a row have avoided the fault.
STREAK = 4


@dataclass
class Trial:
    scene: Scene
    event: Event

    began: float = math.inf
    struck: float = math.inf
    repaired: float = math.inf
    ended: float = math.inf

    @property
    def streams(self) -> list[Stream]:
        return [stream for stream in self.scene.streams if self.event.has_clients(stream)]

    async def run(self, seconds: float) -> None:
        async with AsyncExitStack() as traffic:
            self.began = time.monotonic()
            for stream in self.streams:
                await traffic.enter_async_context(stream.clients.arriving("A"))
            await asyncio.sleep(LEAD_IN_SECONDS)

            self.struck = time.monotonic()
            async with self.event.fault(self.scene):
                await asyncio.sleep(seconds)
                await self._wait_for_all(self._has_moved)
                self.repaired = time.monotonic()

            await self._wait_for_all(self._has_returned)

            # Clients can also fail just after their return.
            await asyncio.sleep(LEAD_IN_SECONDS)
        self.ended = time.monotonic()

    def payments(self, stream: Stream) -> list[Payment]:
        return stream.clients.began(self.began, self.ended)

    def late_failures(self, stream: Stream) -> int:
        late = stream.clients.began(self.struck + TARGET_SECONDS, self.ended)
        return sum(not payment.succeeded for payment in late)

    def seconds_to_move(self, stream: Stream) -> float | None:
        """When the last payment began that met the fault, unless payments met it to the end."""
        end = min(self.repaired, time.monotonic())
        during = [
            payment
            for payment in stream.clients.began(self.struck, end)
            if payment.ended < end or payment.started < end - STUCK_SECONDS
        ]
        if len(during) < STREAK or not all(map(self._avoided_fault, during[-STREAK:])):
            return None

        met = (payment.started for payment in during if not self._avoided_fault(payment))
        return max(met, default=self.struck) - self.struck

    def seconds_to_return(self, stream: Stream) -> float | None:
        """When the first payment began that succeeded where the fault had been."""
        after = stream.clients.began(self.repaired, self.ended)
        returned = (each for each in after if each.succeeded and self._ran_at_fault(each))
        return next((payment.started - self.repaired for payment in returned), None)

    def _ran_at_fault(self, payment: Payment) -> bool:
        executions = self.scene.ledger.get(payment.order.key, [])
        return any(
            each.region == "A" and each.gateway in self.event.gateways for each in executions
        )

    def _avoided_fault(self, payment: Payment) -> bool:
        return payment.succeeded and not payment.failures and not self._ran_at_fault(payment)

    def _has_moved(self, stream: Stream) -> bool:
        return not self.event.can_move(stream) or self.seconds_to_move(stream) is not None

    def _has_returned(self, stream: Stream) -> bool:
        return not self.event.gateways or self.seconds_to_return(stream) is not None

    async def _wait_for_all(self, has_happened: Callable[[Stream], bool]) -> None:
        async def have_all() -> bool:
            return all(map(has_happened, self.streams))

        # The table shows which stream has not.
        with suppress(TimeoutError):
            await until("the traffic", have_all, EXTRA_SECONDS)
