"""The API behind the gateways. It ignores keys, so every request that reaches it is an effect."""

import asyncio
import json
import random
import time
from contextlib import closing, suppress

from .namespace import Namespace
from .store import Order
from .wire import read_message

HOST = "127.0.0.1"
PORT = 3000


class Api:
    def __init__(self) -> None:
        self.effects: dict[str, list[float]] = {}  # When each key was charged.

    async def listen(self, namespace: Namespace) -> asyncio.Server:
        listener = namespace.new_socket()
        listener.bind((HOST, PORT))
        return await asyncio.start_server(self._serve, sock=listener, backlog=1024)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                _, _, body = await read_message(reader)
                order = Order(**json.loads(body))
                self.effects.setdefault(order.key, []).append(time.monotonic())
                await asyncio.sleep(order.handler_seconds)
                if order.is_dropped:
                    return

                # Random bytes cannot be compressed, and differ between two executions.
                head = f"HTTP/1.1 201 Created\r\ncontent-length: {order.response_bytes}\r\n\r\n"
                writer.write(head.encode() + random.randbytes(order.response_bytes))
