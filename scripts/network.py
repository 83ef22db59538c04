"""A TCP proxy that plays the network between regions, for link.py. It needs no privileges.

A cut link is silent. As in TCP, it delivers the held bytes once it heals. Unlike TCP, it does so at
once, and it lets a connection open before it holds the first bytes.
"""

import asyncio
import itertools
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress

Address = tuple[str, int]
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

ANY_PORT = ("127.0.0.1", 0)

# A connection can have 4 MiB in flight.
CHUNK_BYTES, CHUNKS_MAX = 16 * 1024, 256

# With loopback's own sizes, the kernel would queue several seconds of data before a narrow link.
SEGMENT_BYTES, RECEIVE_BUFFER_BYTES = 1460, 64 * 1024


class Direction:
    """One direction of the link between two regions."""

    def __init__(self, round_trip: float) -> None:
        self.is_up = asyncio.Event()
        self.round_trip = self._usual_round_trip = round_trip
        self.megabits: float | None = None
        self.carried = 0
        self._busy_until = 0.0
        self.is_up.set()

    def heal(self) -> None:
        self.round_trip, self.megabits = self._usual_round_trip, None
        self.is_up.set()

    async def cross(self) -> None:
        """Wait for as long as an empty packet travels."""
        await asyncio.sleep(self.round_trip / 2)
        await self.is_up.wait()

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copy bytes until the reader has ended or the writer has failed."""
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)
        sending = asyncio.create_task(self._send(reader, in_flight))
        try:
            await self._deliver(in_flight, writer)
        finally:
            sending.cancel()

    async def _send(
        self, reader: asyncio.StreamReader, in_flight: asyncio.Queue[tuple[float, bytes]]
    ) -> None:
        now = asyncio.get_running_loop().time
        with suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                sent = now()
                if self.megabits:
                    duration = len(chunk) * 8 / (self.megabits * 1e6)
                    sent = self._busy_until = max(self._busy_until, sent) + duration
                    # Connections take turns. The next chunk queues while this one is being sent.
                    await asyncio.sleep(sent - duration - now())
                await in_flight.put((sent + self.round_trip / 2, chunk))
        await in_flight.put((now() + self.round_trip / 2, b""))

    async def _deliver(
        self, in_flight: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter
    ) -> None:
        now = asyncio.get_running_loop().time
        with suppress(OSError):
            while True:
                due, chunk = await in_flight.get()
                if due > now():
                    await asyncio.sleep(due - now())
                await self.is_up.wait()
                if not chunk:
                    return
                writer.write(chunk)
                self.carried += len(chunk)
                await writer.drain()


class Network:
    """The links between regions, which are numbered from 1."""

    def __init__(self, round_trips: Sequence[float]) -> None:
        """Take seconds for the pairs 1-2, 1-3, 2-3, 1-4, 2-4 and so on."""
        pairs = ((one, other) for other in itertools.count(2) for one in range(1, other))
        self.directions: dict[tuple[int, int], Direction] = {}
        for round_trip, (one, other) in zip(round_trips, pairs, strict=False):
            self.directions[one, other] = Direction(round_trip)
            self.directions[other, one] = Direction(round_trip)
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Future[None]] = set()

    def between(self, one: int, other: int) -> list[Direction]:
        return [self.directions[one, other], self.directions[other, one]]

    async def open(
        self, one: int, other: int, target: Address, at: Address = ANY_PORT, source: str = ""
    ) -> Address:
        """Return an address through which region `one` reaches `target` in region `other`."""
        return await self.listen(lambda *near: self.relay(near, one, other, target, source), at)

    async def listen(self, handle: Handler, at: Address = ANY_PORT) -> Address:
        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            connection = asyncio.ensure_future(handle(reader, writer))
            self._connections.add(connection)
            connection.add_done_callback(self._connections.discard)

        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        listener.bind(at)
        self._servers.append(await asyncio.start_server(accept, sock=listener, limit=CHUNK_BYTES))
        return at[0], listener.getsockname()[1]

    async def relay(
        self,
        near: Stream,
        one: int,
        other: int,
        target: Address,
        source: str = "",
    ) -> None:
        """Carry a connection from region `one`."""
        out, back = self.between(one, other)
        with closing(near[1]), suppress(OSError):
            # The handshake.
            await out.cross()
            await back.cross()
            local = (source, 0) if source else None
            far = await asyncio.open_connection(*target, local_addr=local, limit=CHUNK_BYTES)

            with closing(far[1]):
                copies = [out.carry(near[0], far[1]), back.carry(far[0], near[1])]
                tasks = [asyncio.create_task(copy) for copy in copies]
                try:
                    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for task in tasks:
                        task.cancel()
