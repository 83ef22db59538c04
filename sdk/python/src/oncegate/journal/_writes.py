"""A call's writes in the transaction around it, which a rollback undoes and a replay skips."""

import asyncio
import hashlib
import threading

from ._connection import Connection, Result
from ._errors import JournalError, blocked
from ._store import Store

WARNING = (
    "writes in the transaction around it, so a rollback would block the request; "
    "write after the call, from its result"
)
# Only a shortened name has all 128 characters, so it cannot equal one that is whole.
_MAX_WHOLE = 120
_KEPT = 56
_IN_FAILED_TRANSACTION = "25P02"
_UNKNOWN = Result(0, [])


class Counters:
    """Asks the database whether a call has written, for drivers whose statements are unseen."""

    def __init__(self, on: Connection, is_async: bool) -> None:
        self._on = on
        self._current = asyncio.current_task if is_async else threading.current_thread
        self._owner = self._current()

    async def before_call(self) -> Result | None:
        # On another thread or task, the query could collide with those of the transaction's work.
        if self._current() is not self._owner:
            return None
        try:
            return await self._read()
        except Exception as error:
            # A failed transaction takes no write, and the call may be its refund.
            has_failed = getattr(error, "sqlstate", None) == _IN_FAILED_TRANSACTION
            return None if has_failed or self._on.is_closed() else _UNKNOWN

    async def may_have_changed(self, before: Result) -> bool:
        try:
            after = await self._read()
        except Exception as error:
            raise JournalError("the transaction failed during a call, which stays open") from error
        return not after.rows or after.rows != before.rows

    async def _read(self) -> Result:
        return _UNKNOWN if self._on.is_busy() else await self._on.run("counters", {})


def _row_name(call: str) -> str:
    if len(call) > _MAX_WHOLE:
        call = f"{call[:_KEPT]}~{hashlib.sha256(call.encode()).hexdigest()}"
    return f"{call}/writes"


async def record(store: Store, call: str, parent: str) -> None:
    """This must precede the call's result, so that no replay can miss it."""
    name = _row_name(call)
    if name not in store.writes:
        statement = "fence+writes+nested"
        await store.hold(statement, name=name, result="null", parent=parent, payload="writes")
        store.writes.add(name)


def require_none_lost(store: Store, replayed_call: str) -> None:
    name = _row_name(replayed_call)
    if name in store.writes:
        problem = (
            f"is skipped: the write of the call {replayed_call!r} was rolled back, "
            "and a recorded call does not run again"
        )
        raise blocked("skipped", problem, name)
