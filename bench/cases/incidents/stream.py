"""An endless stream of server-sent events, and a browser that stays subscribed to it.

The stream has a server of its own, because an open response would keep a replica from restarting.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress

from rig.wire import Address, Reader, Writer, connect, read_message, request, until

PATH = "/events"
PORT = 3100
INTERVAL = 0.5


async def serve(reader: Reader, writer: Writer) -> None:
    await read_message(reader)
    writer.write(b"HTTP/1.0 200 OK\r\ncontent-type: text/event-stream\r\n")
    writer.write(b"x-accel-buffering: no\r\n\r\n")
    while True:
        writer.write(b"data: tick\n\n")
        await writer.drain()
        await asyncio.sleep(INTERVAL)


@asynccontextmanager
async def subscribed(proxy: Callable[[], Address]) -> AsyncIterator[None]:
    """Wait for the first event, and reconnect to the current proxy whenever the stream ends."""
    events = 0

    async def listen() -> None:
        nonlocal events
        while True:
            with suppress(OSError):
                reader, writer = await connect(proxy())
                with closing(writer):
                    writer.write(request(proxy(), PATH, None, {"connection": "close"}))
                    async for line in reader:
                        events += line.startswith(b"data:")
            await asyncio.sleep(INTERVAL)

    async def has_event() -> bool:
        return events > 0

    browser = asyncio.create_task(listen())
    try:
        await until("the event stream to open", has_event, 30)
        yield
    finally:
        browser.cancel()
