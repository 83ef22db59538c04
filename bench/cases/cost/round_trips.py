# mypy: disable-error-code="import-not-found"
"""A program that counts the journal's round trips to PostgreSQL on the wire, and prints JSON."""

import asyncio
import json
import time
import uuid
from contextlib import closing

from oncegate.journal import AsyncJournal
from rig import postgres
from rig.testbed import LOOPBACK
from rig.wire import Address, Reader, Writer, connect, listen
from sqlalchemy.ext.asyncio import create_async_engine

RELAY_PORT = 6432


class Relay:
    def __init__(self) -> None:
        self._directions = ""

    def take_round_trips(self) -> int:
        count = self._directions.count("><")
        self._directions = ""
        return count

    async def serve(self, reader: Reader, writer: Writer) -> None:
        replies, queries = await connect(Address(None, LOOPBACK, postgres.PORT))
        await asyncio.gather(self._copy(reader, queries, ">"), self._copy(replies, writer, "<"))

    async def _copy(self, reader: Reader, writer: Writer, direction: str) -> None:
        with closing(writer):
            while data := await reader.read(1 << 16):
                self._directions += direction
                writer.write(data)


async def count(relay: Relay, resumes: bool) -> dict[str, int]:
    engine = create_async_engine(postgres.url(RELAY_PORT, "postgresql+asyncpg"))
    journal = AsyncJournal(engine)
    terms = f'since={time.time_ns() // 10**6}; digest="d"; retention=60; provider=60'
    counts = {}

    # The second pass counts, because the first prepares the statements.
    for _ in range(2):
        attempt = await journal.begin(f'"{uuid.uuid4()}"; {terms}' if resumes else None)
        counts["begin"] = relay.take_round_trips()
        await attempt.call("charge", lambda _: asyncio.sleep(0))
        counts["call"] = relay.take_round_trips()
        await attempt.transaction("save", lambda _: asyncio.sleep(0))
        counts["empty transaction"] = relay.take_round_trips()
        await attempt.finish(201)
        counts["finish"] = relay.take_round_trips()

    await engine.dispose()
    return counts


async def main() -> None:
    relay = Relay()
    with closing(await listen(Address(None, LOOPBACK, RELAY_PORT), relay.serve)):
        print(json.dumps({"without": await count(relay, False), "with": await count(relay, True)}))


if __name__ == "__main__":
    asyncio.run(main())
