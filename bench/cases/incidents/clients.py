"""The payments and other keyed requests that one proxy receives."""

import asyncio
import itertools
import random
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from rig.clients import Payment, pay
from rig.cluster import CLIENT_TIMEOUT, client_headers
from rig.store import Order
from rig.wire import Address, Response, send

# Keyed routes whose handlers always work. The policy lists only the first.
OTHER_ROUTES = ("/refunds", "/reviews", "/carts/{id}/items")

# An unlisted route whose handler always answers 500.
BROKEN_ROUTE = "/reports"


class Clients:
    def __init__(self, proxy: Address) -> None:
        self.proxy = proxy
        self.payments: list[Payment] = []
        self.others: list[Payment] = []
        self._tasks: list[asyncio.Task[None]] = []

    def pay(self, seconds: float = 0.05, crashes: bool = False) -> None:
        """Start a payment whose handler runs for `seconds` after the charge, or crashes."""
        self.payments.append(self._start(Order(str(uuid.uuid4()), seconds, 2, is_dropped=crashes)))

    def post(self, route: str) -> Payment:
        """Start a keyed request that is not a payment."""
        key = str(uuid.uuid4())
        return self._start(Order(key, 0, 2, path=route.format(id=key)))

    async def wait(self) -> None:
        await asyncio.gather(*self._tasks)

    @asynccontextmanager
    async def arriving(self, rate: float) -> AsyncIterator[None]:
        """Start `rate` payments and as many other requests a second, and finally wait for all."""

        async def arrive() -> None:
            gaps = random.Random(0)  # Every proxy gets the same arrivals.
            for route in itertools.cycle(OTHER_ROUTES):
                await asyncio.sleep(gaps.expovariate(rate))
                self.pay()
                self.others.append(self.post(route))

        arrivals = asyncio.create_task(arrive())
        try:
            yield
        finally:
            arrivals.cancel()
        await self.wait()

    async def attempt(self, region: str, order: Order) -> Response:
        body = {"id": order.key, "seconds": order.handler_seconds, "crashes": order.is_dropped}
        return await send(self.proxy, order.path, body, client_headers(order.key), CLIENT_TIMEOUT)

    def _start(self, order: Order) -> Payment:
        payment = Payment("A", order)
        self._tasks.append(asyncio.create_task(pay(self, payment)))
        return payment
