"""One tenant's clients, as a program. In the victim's event loop, the flood would delay it."""

import asyncio
import json
import sys
from statistics import median
from typing import NamedTuple

from rig.closed_loop import ClosedLoop, lasting
from rig.cluster import GATEWAY_PORT
from rig.store import Order
from rig.wire import Address


class Tenant(NamedTuple):
    name: str
    seconds: float
    handler_ms: float
    connections: int = 1
    padding_bytes: int = 0
    interval: float = 0


async def send(host: str, tenant: Tenant) -> None:
    order = Order(tenant.name, tenant.handler_ms / 1000, 2, padding_bytes=tenant.padding_bytes)
    gateways = [Address(None, host, GATEWAY_PORT)]
    clients = ClosedLoop(
        gateways, order.path, order.body(), tenant.connections, tenant.interval, tenant.name
    )
    waits = await clients.run(lasting(tenant.seconds))

    statuses = ", ".join(f"{len(waits[status])} × {status}" for status in sorted(waits))
    print(json.dumps([f"{median(waits[201]) * 1000:.2f} ms" if waits[201] else None, statuses]))


if __name__ == "__main__":
    asyncio.run(send(sys.argv[1], Tenant(*json.loads(sys.argv[2]))))
