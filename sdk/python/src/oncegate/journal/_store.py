"""One attempt's reads and writes of its journal."""

import asyncio
import math
import re
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ._admin import Entry, Step, load
from ._connection import Connection, Result, pause, run_alone
from ._errors import BlockedError, JournalError, MigrationError, SupersededError
from ._header import Header
from ._pools import Pool
from ._sql import MIGRATION_ADVICE

_SUPERSEDED = "a later attempt has taken over this request, or its journal was closed"
_RETRY_SECONDS = 5
_MISSING_COLUMN = re.compile(r".*column.*\b(provider_key|error)\b")
# With these classes of the DB-API and of asyncpg, the database has refused the statement itself.
_REFUSALS = {"DataError", "IntegrityError", "ProgrammingError", "SyntaxOrAccessError"}
# The event loop keeps only weak references to its tasks.
_saving: set[asyncio.Task[Result]] = set()


class Store:
    entry: Entry

    def __init__(self, pool: Pool, header: Header, idle: float) -> None:
        self.header, self._pool, self._id = header, pool, secrets.token_hex(16)
        self._values = header.parameters() | {
            "attempt": self._id,
            "idle_ms": str(math.ceil(1000 * idle)),
            "idle_seconds": math.ceil(idle),
            "provider_key": None,
            "error": None,
        }

    async def begin(self) -> None:
        self.entry = await self._create() or await self._continue()
        self._values["began"] = self.entry.began

    async def reload(self) -> dict[str, Step]:
        entry = await load(self._pool, self.header.key)
        if not entry or entry.holder != self._id:
            raise SupersededError(_SUPERSEDED)
        self.entry = entry
        return entry.steps

    async def run(self, statement: str, on: Connection | None = None, **values: object) -> Result:
        values = self._values | values
        with _advising():
            return await (
                on.run(statement, values) if on else run_alone(self._pool, statement, values)
            )

    async def hold(self, statement: str, on: Connection | None = None, **values: object) -> None:
        """Run a statement that changes a row only for the journal's holder."""
        if (await self.run(statement, on, **values)).changed != 1:
            raise SupersededError(_SUPERSEDED)

    async def record(self, name: str, text: str) -> str:
        """Return the call's first result."""
        if (await self.save("record", name=name, result=text)).changed:
            return text
        match (await self.save("result", name=name)).rows:
            case [(str(first),)]:
                return first
        raise SupersededError(_SUPERSEDED)

    async def fail(self, name: str, kind: str, key: str | None, text: str) -> Step:
        """Record a final error, and return the step, which may have got a result first."""
        cause: Exception = SupersededError(_SUPERSEDED)
        try:
            if kind == "transaction":
                result = await self.run("start_with", name=name, kind="failed", error=text)
            else:
                result = await self.save("fail", name=name, provider_key=key, error=text)
            if result.changed:
                return Step("failed", None, 0, key, text)
        except JournalError:
            raise
        except Exception as error:  # A transaction whose COMMIT seemed to fail has its row.
            cause = error
        step = (await self.reload()).get(name)
        if step and (step.result or step.error):
            return step
        raise JournalError(f"the error of step {name!r} could not be recorded") from cause

    async def save(self, statement: str, **values: object) -> Result:
        """Write what only this process knows, despite a broken connection or a cancellation."""
        saving = self._repeat(statement, self._values | values)
        if not self._pool.is_async:
            return await saving
        _saving.add(task := asyncio.create_task(saving))
        task.add_done_callback(_saving.discard)
        return await asyncio.shield(task)

    async def _repeat(self, statement: str, values: dict[str, object]) -> Result:
        deadline, delay = math.inf, 0.0
        while True:
            try:
                with _advising():
                    return await run_alone(self._pool.insist, statement, values)
            except JournalError:
                raise
            except Exception as error:
                deadline = min(deadline, (now := time.monotonic()) + _RETRY_SECONDS)
                if now > deadline or _REFUSALS & {it.__name__ for it in type(error).__mro__}:
                    raise
            # The delay grows slowly, because every idle connection of the pool may be broken.
            await pause(delay := delay + 0.005, self._pool.is_async)

    async def _create(self) -> Entry | None:
        if not (await self.run("create")).changed:
            return None
        header = self.header
        return Entry(header.key, self._id, "open", header.since, header.since, header.digest, {})

    async def _continue(self) -> Entry:
        if self.header.released:
            await self.run("revive")
        if not (await self.run("take_over")).changed and (await self.run("replace")).changed:
            await self.run("clear")
        entry = await load(self._pool, self.header.key) or await self._create()
        if not entry:
            raise BlockedError("the request is older than the retention and has no journal")
        if entry.holder == self._id:
            return entry
        if entry.state == "closed":
            raise BlockedError("an operator has closed the journal")
        if entry.since > self.header.since or entry.digest != self.header.digest:
            raise BlockedError("the journal belongs to another request with the same key")
        raise SupersededError(_SUPERSEDED)


@contextmanager
def _advising() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if _MISSING_COLUMN.match(str(error)):
            raise MigrationError(MIGRATION_ADVICE) from error
        raise
