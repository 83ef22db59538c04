"""A payment provider without idempotency keys, so every second execution is a second charge."""

import asyncio
import json
from collections import Counter

from rig.wire import Reader, Writer, read_message

PORT = 4000


class Provider:
    def __init__(self) -> None:
        self.charges = Counter[str]()  # By order.
        self.charge_seconds = 0.05

    async def serve(self, reader: Reader, writer: Writer) -> None:
        first, _, body = await read_message(reader)
        if body:
            order = json.loads(body)["order_id"]
            self.charges[order] += 1
            await asyncio.sleep(self.charge_seconds)
        else:
            order = first.split()[1].partition("?order_id=")[2]

        reply = json.dumps({"charges": self.charges[order]})
        writer.write(f"HTTP/1.1 200 OK\r\ncontent-length: {len(reply)}\r\n\r\n{reply}".encode())
        await writer.drain()
