"""The API behind the gateways. It ignores keys, so every request that reaches it is an effect."""

import asyncio
import json
import random
import time

from .namespace import Namespace
from .store import Order
from .wire import Address, Reader, Writer, listen, read_message

HOST = "127.0.0.1"
PORT = 3000


class Api:
    def __init__(self) -> None:
        self.effects: dict[str, list[float]] = {}  # When each key was charged.

    def executed_keys(self) -> list[str]:
        return [key for key, times in self.effects.items() for _ in times]

    async def listen(self, namespace: Namespace) -> asyncio.Server:
        return await listen(Address(namespace, HOST, PORT), self._serve)

    async def _serve(self, reader: Reader, writer: Writer) -> None:
        while True:
            order = await _read_order(reader)
            self.effects.setdefault(order.key, []).append(time.monotonic())
            await asyncio.sleep(order.handler_seconds)
            if order.is_dropped:
                return

            # Random bytes cannot be compressed, and differ between two executions.
            head = f"HTTP/1.1 201 Created\r\ncontent-length: {order.response_bytes}\r\n\r\n"
            writer.write(head.encode() + random.randbytes(order.response_bytes))


async def _read_order(reader: Reader) -> Order:
    _, _, body = await read_message(reader)
    return Order(**{name: value for name, value in json.loads(body).items() if name != "padding"})
