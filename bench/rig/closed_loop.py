"""Clients that keep a connection, send a new key after each response, and never retry."""

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass

from .cluster import API_KEY, CLIENT_TIMEOUT, client_headers
from .wire import Address, connect, read_message, request

Condition = Callable[[], bool]


def lasting(seconds: float) -> Condition:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() < end


def times(count: int) -> Condition:
    left = iter([True] * count)
    return lambda: next(left, False)


@dataclass(frozen=True)
class ClosedLoop:
    gateways: Sequence[Address]
    path: str
    body: object
    connections: int = 1
    interval: float = 0  # The mean seconds between the starts of a connection's requests.
    api_key: str = API_KEY

    async def run(self, goes_on: Condition) -> dict[int, list[float]]:
        """Return the latencies by status, which is zero if the connection failed."""
        latencies: dict[int, list[float]] = defaultdict(list)

        async def send_all(gateway: Address) -> bool:
            """Return whether the connection lasted until the end."""
            reader, writer = await connect(gateway)
            with closing(writer):
                while goes_on():
                    headers = client_headers(f"{random.getrandbits(128):032x}", self.api_key)
                    began = time.monotonic()
                    try:
                        writer.write(request(gateway, self.path, self.body, headers))
                        async with asyncio.timeout(CLIENT_TIMEOUT):
                            first, fields, _ = await read_message(reader)
                    except (OSError, EOFError):
                        latencies[0].append(time.monotonic() - began)
                        return False

                    took = time.monotonic() - began
                    latencies[int(first.split()[1])].append(took)
                    if self.interval:
                        await asyncio.sleep(random.uniform(0, 2 * self.interval) - took)
                    if fields.get("connection") == "close":
                        return False
            return True

        async def client(number: int) -> None:
            while not await send_all(self.gateways[number % len(self.gateways)]):
                pass

        await asyncio.gather(*map(client, range(self.connections)))
        return latencies
