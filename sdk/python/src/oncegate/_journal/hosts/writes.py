"""Tells whether a call has written in the transaction around it."""

import asyncio
import re
import threading
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakSet

from ..core.connection import Result
from ..core.errors import JournalError
from ..core.host import Answer
from ..core.scope import Scope, running_step

if TYPE_CHECKING:
    from .driver import Driver

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)
# A write after another statement, or in a WITH clause.
_INNER_WRITE = re.compile(r"[();\n][ \t]*(INSERT|UPDATE|DELETE|MERGE)\s", re.IGNORECASE)
# The group has quoted text, in which nothing begins a comment. The rest says nothing of writes.
_NOISE = re.compile(
    r"""('[^']*'|"[^"]*"|`[^`]*`)|/\*.*?\*/|--[^\n]*|\bFOR\s+(?:NO\s+KEY\s+)?UPDATE\b""",
    re.IGNORECASE | re.DOTALL,
)
_IN_FAILED_TRANSACTION = "25P02"
_UNKNOWN = Result(0, [])
_writers: WeakSet[Scope] = WeakSet()


class Mark(NamedTuple):
    call: Scope
    counters: Result | None = None


class SeenStatements:
    """For a library that passes its statements to `note_own_statement`."""

    async def mark(self, call: Scope) -> Mark:
        return Mark(call)

    async def wrote(self, since: Mark, may_query: bool) -> Answer:
        return Answer.YES if since.call in _writers else Answer.NO


class Counters(SeenStatements):
    """Asks the database whether a call has written, for drivers whose statements are unseen."""

    def __init__(self, on: "Driver", is_async: bool) -> None:
        self._on = on
        self._current = asyncio.current_task if is_async else threading.current_thread
        self._owner = self._current()

    async def mark(self, call: Scope) -> Mark:
        # On another thread or task, the query could collide with those of the transaction's work.
        if self._current() is not self._owner:
            return Mark(call)
        try:
            return Mark(call, await self._read())
        except Exception as error:
            # A failed transaction takes no write, and the call may be its refund.
            has_failed = getattr(error, "sqlstate", None) == _IN_FAILED_TRANSACTION
            return Mark(call, None if has_failed or self._on.is_closed() else _UNKNOWN)

    async def wrote(self, since: Mark, may_query: bool) -> Answer:
        if since.counters is None or not may_query:
            return await super().wrote(since, may_query)
        try:
            after = await self._read()
        except Exception as error:
            raise JournalError("the transaction failed during a call, which stays open") from error

        if not (after.rows and since.counters.rows):
            return Answer.UNKNOWN
        if after.rows != since.counters.rows:
            return Answer.YES
        return await super().wrote(since, may_query)

    async def _read(self) -> Result:
        return _UNKNOWN if self._on.is_busy() else await self._on.run("counters", {})


def note_own_statement(text: object) -> None:
    code = _without_comments(text) if isinstance(text, str) else ""
    if _WRITE.match(code) or _INNER_WRITE.search(code):
        _note_write()


def is_write(text: str) -> bool:
    code = _NOISE.sub(" ", text)
    return bool(_WRITE.match(code) or _INNER_WRITE.search(code))


def _note_write() -> None:
    if step := running_step():
        _writers.add(step)


def _without_comments(text: str) -> str:
    """Tracing adds comments before or after a statement."""
    return _NOISE.sub(lambda found: found[1] or " ", text)
