"""An API for each region, which can fail. It ignores keys, and counts its executions."""

import asyncio
import json
import random
from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from rig.api import PORT
from rig.namespace import Namespace
from rig.wire import Address, Reader, Writer, listen, read_message

UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n"
HEALTHY = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"


class Execution(NamedTuple):
    region: str
    gateway: int  # It names itself in `Host`.


# The executions of each key, in all regions.
Ledger = dict[str, list[Execution]]


class State(Enum):
    WORKS = auto()
    HANGS = auto()  # Still charges, but never responds.
    REFUSES = auto()  # Answers 503, and does not charge.


def host_of(gateway: int) -> str:
    return f"gateway-{gateway}"


def executed_keys(ledger: Ledger) -> Iterator[str]:
    return (key for key, executions in ledger.items() for _ in executions)


class Api:
    def __init__(self, region: str, namespace: Namespace, ledger: Ledger) -> None:
        self.state = State.WORKS
        self._region = region
        self._namespace = namespace
        self._ledger = ledger
        self._connections: set[Writer] = set()

    async def start(self) -> None:
        # Another region's gateways reach it too, as their backup.
        self._server = await listen(Address(self._namespace, "0.0.0.0", PORT), self._serve)
        self.state = State.WORKS

    def kill(self) -> None:
        self._server.close()
        for connection in self._connections:
            connection.transport.abort()

    async def _serve(self, reader: Reader, writer: Writer) -> None:
        self._connections.add(writer)
        try:
            while True:
                response = await self._execute(*await read_message(reader))
                if self.state is State.HANGS:
                    await reader.read()
                    return
                writer.write(response)
        finally:
            self._connections.remove(writer)

    async def _execute(self, first_line: str, headers: dict[str, str], body: bytes) -> bytes:
        if self.state is State.REFUSES:
            return UNAVAILABLE
        if first_line.startswith("GET"):
            return HEALTHY

        order = json.loads(body)
        gateway = int(headers["host"].rpartition("-")[2])
        self._ledger.setdefault(order["key"], []).append(Execution(self._region, gateway))
        await asyncio.sleep(order["handler_seconds"])

        # The receipts of two executions differ.
        return b"HTTP/1.1 201 Created\r\ncontent-length: 16\r\n\r\n" + random.randbytes(16)
