"""Buyers who pay one order each, and retry by the rules of docs/start/clients.md."""

import asyncio
import random
import time
import uuid
from dataclasses import dataclass, field

from rig.clients import Failure
from rig.cluster import GATEWAY_PORT, Cluster, client_headers
from rig.wire import REFUSED, Response, send

ATTEMPT_SECONDS = 40
PATIENCE_SECONDS = 600
PAUSE_SECONDS_MAX = 15


@dataclass
class Buyer:
    order: str
    key: str = field(default_factory=lambda: str(uuid.uuid4()))
    has_paid: bool = False  # As far as the buyer knows.
    seconds: float = 0  # Until the buyer had an outcome, or gave up.
    answers: list[str] = field(default_factory=list)


def describe(response: Response) -> str:
    is_problem = "idempotency-problem" in response.headers
    return Failure.of(response).code if is_problem else str(response.status)


def means_paid(response: Response) -> bool:
    return response.status == 201 or describe(response) == "response-not-replayable"


def invites_retry(response: Response) -> bool:
    is_retryable = "idempotency-problem" in response.headers and response.json()["retryable"]
    return is_retryable or response.status in (0, 429, 502, 503, 504)


class Buyers:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._tasks: list[asyncio.Task[None]] = []
        self.all: list[Buyer] = []
        cluster.cleanup.callback(self._close)

    async def arrive(self, rate: float, seconds: float) -> None:
        """Start `rate` buyers a second, however slow the shop is."""
        start = time.monotonic()
        for number in range(1, round(rate * seconds) + 1):
            buyer = Buyer(f"order-{len(self.all)}")
            self.all.append(buyer)
            self._tasks.append(asyncio.create_task(self._pay(buyer)))
            await asyncio.sleep(start + number / rate - time.monotonic())

    async def wait(self) -> None:
        await asyncio.gather(*self._tasks)

    async def send_successes_again(self) -> None:
        """Retry as if each success had been lost on its way. That finds any forgotten key."""
        for buyer in self.all:
            if buyer.has_paid:
                await self._retry_until_decided(buyer)

    async def _pay(self, buyer: Buyer) -> None:
        start = time.monotonic()
        buyer.has_paid = means_paid(await self._retry_until_decided(buyer))
        buyer.seconds = time.monotonic() - start

    async def _retry_until_decided(self, buyer: Buyer) -> Response:
        deadline = time.monotonic() + PATIENCE_SECONDS
        pause = 1
        while True:
            response = await self._attempt(buyer)
            buyer.answers.append(describe(response))
            if not invites_retry(response) or time.monotonic() > deadline:
                return response

            asked = float(response.headers.get("retry-after", 0))
            await asyncio.sleep(max(asked, pause * random.uniform(0.5, 1)))
            pause = min(2 * pause, PAUSE_SECONDS_MAX)

    async def _attempt(self, buyer: Buyer) -> Response:
        """As a load balancer does, try another gateway only if one refuses the connection."""
        cluster = self._cluster
        body, headers = {"order_id": buyer.order}, client_headers(buyer.key)
        for gateway in random.sample(cluster.gateways, len(cluster.gateways)):
            address = cluster.address(gateway, GATEWAY_PORT)
            response = await send(address, "/payments", body, headers, ATTEMPT_SECONDS)
            if response is not REFUSED:
                return response
        return REFUSED

    def _close(self) -> None:
        for task in self._tasks:
            task.cancel()
        history = "".join(f"{buyer}\n" for buyer in self.all)
        (self._cluster.folder / "buyers.log").write_text(history)
