"""One run: clients whose load always fits, and the periods in which they may still be refused."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from rig.clients import Clients, Load, Payment
from rig.cluster import Cluster

# From this long after an event, nothing may be refused.
GRACE_SECONDS = 5

# How long the clients are then observed.
QUIET_SECONDS = 4

# A second tenant's key, or with passthrough a second caller's.
OTHER_KEY = "other"


@dataclass
class Trial:
    cluster: Cluster
    clients: Clients
    guests: list[Clients] = field(default_factory=list)  # Judged like `clients`.
    offenders: list[Clients] = field(default_factory=list)  # May be refused at any time.
    misses: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)

    _began: float = field(default_factory=time.monotonic)
    _excused: list[tuple[float, float]] = field(default_factory=list)

    @contextmanager
    def disturbed(self, grace: float = GRACE_SECONDS) -> Iterator[None]:
        """Excuse the refusals during an event, and for `grace` seconds after it."""
        since = time.monotonic()
        yield
        self._excused.append((since, time.monotonic() + grace))

    async def observe(self, seconds: float = QUIET_SECONDS) -> None:
        """Wait until nothing has been excused for this long."""
        now = time.monotonic()
        quiet_from = max([now, *(until for _, until in self._excused)])
        await asyncio.sleep(quiet_from + seconds - now)

    def invite(self, load: Load) -> Clients:
        self.guests.append(Clients(self.cluster, load))
        return self.guests[-1]

    def innocent(self) -> list[Payment]:
        return [each for clients in (self.clients, *self.guests) for each in clients.payments]

    def judged(self) -> list[Payment]:
        """The payments whose first attempt lay outside every excused period."""

        def is_excused(payment: Payment) -> bool:
            answered = min(payment.first_failed, payment.ended)
            return any(payment.started < end and answered > start for start, end in self._excused)

        return [payment for payment in self.innocent() if not is_excused(payment)]

    def require(self, is_met: bool, miss: str) -> None:
        if not is_met:
            self.misses.append(miss)

    def require_no_refusal(self) -> None:
        self.require(bool(self.judged()), "no payment was judged")
        refused = [payment for payment in self.judged() if payment.failures]
        if not refused:
            return

        times = [payment.started - self._began for payment in refused]
        failure, _ = Counter(payment.failures[0] for payment in refused).most_common(1)[0]
        self.misses.append(
            f"{len(refused)} refused from {min(times):.1f} to {max(times):.1f} s, "
            f"most with {failure.status} {failure.code}: {failure.detail}"
        )
