"""One attempt's reads and writes of its journal."""

import asyncio
import math
import re
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from ._admin import Entry, Kind, Step, load
from ._connection import Connection, Result, pause
from ._errors import JournalError, MigrationError, SupersededError, blocked
from ._header import Header
from ._pools import Pool
from ._sql import MIGRATION_ADVICE
from ._verify import Interruption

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
        self.interruption = Interruption(header.interrupt, header.at)
        self.has_begun = False
        self.loaded: list[str] = []
        self.rows: dict[str, Step] = {}
        """What this attempt knows to be committed, for its report."""
        self.verdict: str | None = None
        """What became of the operator's decision."""

    async def begin(self) -> None:
        self.entry = await self._create() or await self._continue()
        self._values["began"] = self.entry.began
        self.rows, self.loaded = dict(self.entry.steps), list(self.entry.steps)
        self.has_begun = True

    def note_start(self, name: str, kind: Kind, key: str | None) -> None:
        self.rows[name] = Step(kind, None, 0, key, started_by=self._id)

    def note_result(self, name: str, text: str) -> Step:
        self.rows[name] = step = replace(self.rows[name], result=text)
        return step

    async def refresh(self, name: str) -> Step | None:
        if step := (await self.reload()).get(name):
            self.rows[name] = step
        else:
            self.rows.pop(name, None)
        return step

    async def reload(self) -> dict[str, Step]:
        entry = await load(self._pool, self.header.key)
        if not entry or entry.holder != self._id:
            raise SupersededError(_SUPERSEDED)
        self.entry = entry
        return entry.steps

    async def run(self, statement: str, on: Connection | None = None, **values: object) -> Result:
        values = self._values | values
        with _advising():
            return await (on or self._pool).run(statement, values)

    async def hold(self, statement: str, on: Connection | None = None, **values: object) -> None:
        """Run a statement that changes a row only for the journal's holder."""
        if (await self.run(statement, on, **values)).changed != 1:
            raise SupersededError(_SUPERSEDED)

    async def record(self, name: str, text: str) -> Step:
        """Return the step with its first result."""
        if (await self.save("record", name=name, result=text)).changed:
            return self.note_result(name, text)
        match (await self.save("result", name=name)).rows:
            case [(str(first),)]:
                return self.note_result(name, first)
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
                self.rows[name] = Step("failed", None, 0, key, text)
                return self.rows[name]
        except JournalError:
            raise
        except Exception as error:  # A transaction whose COMMIT seemed to fail has its row.
            cause = error
        step = await self.refresh(name)
        if step and (step.result or step.error):
            return step
        raise JournalError(f"the error of step {name!r} could not be recorded") from cause

    async def withdraw(self, name: str) -> None:
        await self.save("withdraw", name=name)
        self.rows.pop(name, None)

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
                    return await self._pool.run(statement, values, insists=True)
            except JournalError:
                raise
            except Exception as error:
                deadline = min(deadline, (now := time.monotonic()) + _RETRY_SECONDS)
                if now > deadline or _REFUSALS & {it.__name__ for it in type(error).__mro__}:
                    raise
            # The delay grows slowly, because every idle connection of the pool may be broken.
            await pause(delay := delay + 0.005, self._pool.is_async)

    async def _create(self) -> Entry | None:
        if self.header.finished or not (await self.run("create")).changed:
            return None
        header = self.header
        return Entry(header.key, self._id, "open", header.since, header.since, header.digest, {})

    async def _continue(self) -> Entry:
        if self.header.released:
            await self.run("revive")
        is_held = (await self.run("take_over")).changed
        if not (is_held or self.header.finished) and (await self.run("replace")).changed:
            await self.run("clear")
        entry = await load(self._pool, self.header.key) or await self._create()
        if self.header.finished and self._is_behind(entry):
            problem = "the journal lacks steps that have finished"
            raise blocked("behind", f"{problem}; this is another database, or it has lost commits")
        if not entry:
            raise blocked("pruned", "the request is older than the retention and has no journal")
        if entry.holder == self._id:
            return entry
        if entry.state == "closed":
            raise blocked("closed", "an operator has closed the journal")
        if entry.since > self.header.since or entry.digest != self.header.digest:
            raise blocked("reused", "the journal belongs to another request with the same key")
        raise SupersededError(_SUPERSEDED)

    def _is_behind(self, entry: Entry | None) -> bool:
        if not entry or (entry.since < self.header.since and entry.state == "finished"):
            return True
        results = sum(it.result is not None for it in entry.steps.values())
        return entry.since == self.header.since and results < self.header.finished


@contextmanager
def _advising() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if _MISSING_COLUMN.match(str(error)):
            raise MigrationError(MIGRATION_ADVICE) from error
        raise
