"""Clients that arrive however slow the store is, and retry as Stripe's libraries do."""

import asyncio
import itertools
import json
import math
import random
import time
import uuid
import zlib
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from .files import API_KEY
from .network import LATE_SHARE_MAX, REGIONS
from .store import Order, Store
from .wire import Response

RETRIES = 2
BACKOFF_SECONDS_MAX = 32

# Beyond this, a run has measured the machine and not the store.
STALL_SECONDS_MAX = 0.5

# A larger allowance for processing could hide a whole round trip.
PROCESSING_SECONDS_MAX = 0.05


@dataclass(frozen=True)
class Load:
    rate: float  # Payments a second in each region.
    response_bytes: int = 32
    handler_seconds: tuple[float, ...] = (0.05,)  # Each region's payments take these in turn.
    padding_bytes: int = 0  # Enlarges each request.
    path: str = "/payments"
    api_key: str = API_KEY
    retries: int = RETRIES


class Target(Protocol):
    async def attempt(self, region: str, order: Order) -> Response:
        """Send a payment once."""


class Failure(NamedTuple):
    """An attempt that did not succeed."""

    status: int  # Zero without a response.
    code: str
    detail: str

    @staticmethod
    def of(response: Response) -> "Failure":
        try:
            problem = response.json()
            return Failure(response.status, problem["code"], problem["detail"])
        except (ValueError, KeyError):
            code = "other" if response.status else "no-response"
            return Failure(response.status, code, response.body.decode(errors="replace"))


@dataclass
class Payment:
    region: str
    order: Order
    started: float = field(default_factory=time.monotonic)
    ended: float = math.inf
    failures: list[Failure] = field(default_factory=list)
    first_failed: float = math.inf
    receipt: int | None = None  # The checksum of the successful response.

    @property
    def succeeded(self) -> bool:
        return self.receipt is not None

    @property
    def waited(self) -> float:
        """Seconds beyond the handler's own, including retries."""
        return max(0, self.ended - self.started - self.order.handler_seconds)


def percentile(payments: Iterable[Payment], percent: float) -> float:
    """The wait that this share of the payments did not exceed. Without any, it meets no target."""
    waits = sorted(payment.waited for payment in payments)
    return waits[math.ceil(len(waits) * percent / 100) - 1] if waits else math.inf


def invites_retry(response: Response) -> bool:
    hint = response.headers.get("stripe-should-retry")
    if hint in ("true", "false"):
        return hint == "true"
    return response.status in (0, 409) or response.status >= 500


async def pay(store: Target, payment: Payment, retries: int = RETRIES) -> None:
    for attempt in range(1 + retries):
        if attempt:
            backoff = min(2**attempt, 4 * BACKOFF_SECONDS_MAX) / 4
            await asyncio.sleep(max(0.5, backoff * random.uniform(0.5, 1)))

        response = await store.attempt(payment.region, payment.order)
        if 200 <= response.status < 300:
            payment.receipt = zlib.crc32(response.body)
            break

        payment.failures.append(Failure.of(response))
        payment.first_failed = min(payment.first_failed, time.monotonic())
        if not invites_retry(response):
            break
    payment.ended = time.monotonic()


class Clients:
    def __init__(self, store: Store, load: Load, target: Target | None = None) -> None:
        """Payments go to the store, unless `target` stands in front of it."""
        self.store = store
        self.load = load
        self._target = target or store
        self.payments: list[Payment] = []
        self._longest_stall = 0.0
        store.cleanup.callback(self._write_history)

    async def pay_once(self, region: str, handler_seconds: float = 0) -> None:
        order = Order(
            str(uuid.uuid4()),
            handler_seconds,
            self.load.response_bytes,
            padding_bytes=self.load.padding_bytes,
            path=self.load.path,
            api_key=self.load.api_key,
        )
        self.payments.append(Payment(region, order))
        await pay(self._target, self.payments[-1], self.load.retries)

    async def pay_for(self, seconds: float) -> None:
        async with self.arriving():
            await asyncio.sleep(seconds)

    @asynccontextmanager
    async def arriving(self, regions: str | None = None) -> AsyncIterator[None]:
        """Start payments in these regions or in all, and finally wait for all of them."""
        origins = regions or self.store.regions

        async def arrive() -> None:
            due = time.monotonic()
            for turn, region in enumerate(itertools.cycle(origins)):
                # A case may replace the load meanwhile.
                durations = self.load.handler_seconds
                handler_seconds = durations[turn // len(origins) % len(durations)]
                running.create_task(self.pay_once(region, handler_seconds))
                due += random.uniform(0.5, 1.5) / self.load.rate / len(origins)
                if due > time.monotonic():
                    await asyncio.sleep(due - time.monotonic())
                self._longest_stall = max(self._longest_stall, time.monotonic() - due)

        try:
            async with asyncio.TaskGroup() as running:
                arrivals = running.create_task(arrive())
                yield
                arrivals.cancel()
        except ExceptionGroup as group:
            # Callers expect their own error, and not the task group's wrapper.
            raise group.exceptions[0] from None

    def began(
        self, since: float = 0, until: float = math.inf, regions: str = REGIONS
    ) -> list[Payment]:
        """The payments that began in a period."""
        during = (payment for payment in self.payments if since <= payment.started < until)
        return [payment for payment in during if payment.region in regions]

    def goodput(self, since: float, until: float) -> float:
        """The bytes a second of the successful responses that arrived in a period."""
        during = (payment for payment in self.payments if since <= payment.ended < until)
        return sum(each.order.response_bytes for each in during if each.succeeded) / (until - since)

    def processing_seconds(self) -> float:
        """What a latency target may leave out, if these clients ran without distances."""
        return min(percentile(self.payments, 50), PROCESSING_SECONDS_MAX)

    def why_invalid(self, late_share_max: float = LATE_SHARE_MAX) -> str | None:
        """The reason to discard this run, if the machine did not keep up with it."""
        if self._longest_stall > STALL_SECONDS_MAX:
            return f"the clients stalled for {self._longest_stall:.1f} s"
        return self.store.network.why_invalid(late_share_max)

    def _write_history(self) -> None:
        """Keep every payment's attempts beside the processes' logs, with Unix times."""
        epoch = time.time() - time.monotonic()
        with (self.store.folder / "payments.ndjson").open("a") as file:
            for payment in self.payments:
                line = {
                    "at": round(epoch + payment.started, 3),
                    "region": payment.region,
                    **payment.order._asdict(),
                    "waited": round(payment.waited, 3),
                    "succeeded": payment.succeeded,
                    "failures": payment.failures,
                }
                print(json.dumps(line), file=file)
