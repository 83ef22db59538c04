"""What a load balancer's protection against a surge must not cost. The nodes have no CPU quota."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from signal import SIGKILL, SIGSTOP, Signals

from rig.clients import Clients, Load
from rig.cluster import Cluster, client_headers
from rig.store import Order
from rig.wire import Response, send

from cases.balancers.trial import TARGET_SECONDS

from .fronts import REGION, Front

CROWD = 3000
CROWD_RATE = 150
CROWD_SECONDS = 28
TIMEOUT_SECONDS = 35

# These leave idle connections behind, if the load balancer keeps any.
BURST = 100
FAULT_RATE = 20
FAULT_SECONDS = 16

# The outcome in words, and whether it meets the target.
Outcome = tuple[str, bool]


@dataclass(frozen=True)
class Patient:
    """Clients that outwait a slow request."""

    front: Front
    has_keys: bool

    async def attempt(self, region: str, order: Order) -> Response:
        del region  # There is only one.
        headers = client_headers(order.key)
        if not self.has_keys:
            del headers["idempotency-key"]
        address = self.front.addresses[hash(order.key) % len(self.front.addresses)]
        return await send(address, order.path, order.body(), headers, TIMEOUT_SECONDS)


async def crowd(cluster: Cluster, front: Front) -> Outcome:
    clients = Clients(cluster, Load(rate=0, retries=0), Patient(front, has_keys=True))
    async with asyncio.TaskGroup() as running:
        for _ in range(CROWD):
            running.create_task(clients.pay_once(REGION, CROWD_SECONDS))
            await asyncio.sleep(1 / CROWD_RATE)

    starts = [at for times in cluster.api.effects.values() for at in times]
    at_once = sum(at < min(starts) + CROWD_SECONDS for at in starts)
    failed = sum(not payment.succeeded for payment in clients.payments)
    return f"{at_once} of {CROWD} ran at once, {failed} failed", at_once == CROWD and not failed


async def fault(how: Signals, hosts: int, cluster: Cluster, front: Front) -> Outcome:
    """Clients without a key never retry, so a second effect is the load balancer's."""
    keyless = Load(FAULT_RATE, handler_seconds=(0.5,), path="/orders", retries=0)
    streams = [Clients(cluster, keyless, Patient(front, has_keys=False))]
    if hosts == 1:
        streams.append(Clients(cluster, Load(FAULT_RATE), front))
    await asyncio.gather(*(streams[0].pay_once(REGION, 1) for _ in range(BURST)))

    struck = time.monotonic() + 2
    async with asyncio.TaskGroup() as running:
        for clients in streams:
            running.create_task(clients.pay_for(2 + FAULT_SECONDS))
        await asyncio.sleep(2)
        for node in cluster.nodes[:hosts]:
            cluster.running[node].send_signal(how)

    late = [it for clients in streams for it in clients.began(struck + TARGET_SECONDS)]
    failed = sum(not it.succeeded for it in late)
    longest = max(it.waited for it in late)
    second = sum(times > 1 for times in Counter(cluster.api.executed_keys()).values())
    words = f"{failed} of {len(late)} failed from {TARGET_SECONDS} s on"
    return f"{words}, longest wait {longest:.1f} s, {second} second effects", not failed + second


TRIALS: dict[str, Callable[[Cluster, Front], Awaitable[Outcome]]] = {
    "crowd": crowd,
    "killed": partial(fault, SIGKILL, 1),
    "silent": partial(fault, SIGSTOP, 1),
    "two-silent": partial(fault, SIGSTOP, 2),
}
