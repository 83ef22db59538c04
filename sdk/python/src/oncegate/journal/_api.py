"""The blocking and asyncio interfaces to the same rules."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, TypeVar, cast

from .._journal.core import admin
from .._journal.core.admin import Entry
from .._journal.core.call import Options
from .._journal.core.connection import run_blocking
from .._journal.core.final import FinalOn
from .._journal.core.identity import identify
from .._journal.core.step import Core
from .._journal.core.values import to_text
from .._journal.hosts.context import slot_of
from .._journal.hosts.libraries import HOST
from .._journal.hosts.sources import connector
from .._recovery import log
from .._serializer import Serializer

T = TypeVar("T")


class Attempt:
    """One run of a handler. A step that an earlier attempt recorded returns its result at once.

    A result is stored as JSON, and restored by `serializer` or to the work's return annotation.

    `final_on` has the exceptions that prove that a step had no effect: a class, a tuple of classes
    or a predicate. Every attempt raises a `FinalError` in their place, whose `type` names the
    class. The handler can catch a `FinalError` and go on. Any other exception ends the attempt even
    if it is caught.
    """

    def __init__(self, core: Core) -> None:
        self._core = core

    def call(
        self,
        name: str,
        work: Callable[[str], T],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        key: str | None = None,
        fallback_key: str | None = None,
        payload: object = None,
    ) -> T:
        """Call a provider that deduplicates by the key that `work` receives.

        Every attempt gets the key with which the step began: `key`, or one derived from the
        request. Without `key` and without a journal, it is `fallback_key` or a random one.

        Inside a transaction, `payload` has the values that the call sends. The request is blocked
        if a later run of the transaction computes other ones.
        """
        options = Options(final_on, serializer, key, fallback_key, payload)
        step = self._core.step("call", name, work, options)
        return cast(T, run_blocking(step))

    def call_once(
        self,
        name: str,
        work: Callable[[], T],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        payload: object = None,
    ) -> T:
        """Call a provider without keys. If the outcome is lost, the request is blocked.

        If `work` raises `NothingSent`, the next attempt calls it again.
        """
        options = Options(final_on, serializer, payload=payload)
        return cast(T, run_blocking(self._core.step("call_once", name, work, options)))

    def transaction(
        self,
        name: str,
        work: Callable[[Any], T],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        with_calls: bool = False,
    ) -> T:
        """Commit the step together with what `work` writes through the connection it receives.

        With `with_calls`, the work can make calls through `current_attempt()`. They stay recorded
        after a rollback, and return their results when the work runs again.
        """
        options = Options(final_on, serializer, with_calls=with_calls)
        return cast(T, run_blocking(self._core.step("transaction", name, work, options)))

    def start_over(self) -> None:
        """Declare that the steps so far have left nothing behind, as after a decline or a refund.

        If the response then releases the key, the next request gets a new journal. A later step
        withdraws the declaration. Raises `JournalError` while a step is open.
        """
        self._core.start_over()

    def finish(self, status: int) -> str | None:
        """Return the response's `Idempotency-Journal` value. Middleware and `run` call this."""
        return run_blocking(self._core.finish(status))


class AsyncAttempt:
    """Like `Attempt`, for asyncio. Independent steps can run together, as with `gather`."""

    def __init__(self, core: Core) -> None:
        self._core = core

    async def call(
        self,
        name: str,
        work: Callable[[str], Awaitable[T]],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        key: str | None = None,
        fallback_key: str | None = None,
        payload: object = None,
    ) -> T:
        """Like `Attempt.call`."""
        options = Options(final_on, serializer, key, fallback_key, payload)
        step = self._core.step("call", name, work, options)
        return cast(T, await step)

    async def call_once(
        self,
        name: str,
        work: Callable[[], Awaitable[T]],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        payload: object = None,
    ) -> T:
        """Like `Attempt.call_once`."""
        options = Options(final_on, serializer, payload=payload)
        return cast(T, await self._core.step("call_once", name, work, options))

    async def transaction(
        self,
        name: str,
        work: Callable[[Any], Awaitable[T]],
        *,
        final_on: FinalOn = (),
        serializer: Serializer | None = None,
        with_calls: bool = False,
    ) -> T:
        """Like `Attempt.transaction`."""
        options = Options(final_on, serializer, with_calls=with_calls)
        return cast(T, await self._core.step("transaction", name, work, options))

    def start_over(self) -> None:
        """Like `Attempt.start_over`."""
        self._core.start_over()

    async def finish(self, status: int) -> str | None:
        """Like `Attempt.finish`."""
        return await self._core.finish(status)


class _Base:
    _is_async: ClassVar[bool]

    def __init__(
        self, database: object, *, idle_timeout: float = 10, report_details: bool = False
    ) -> None:
        if not 0 < idle_timeout <= 86_400:
            raise ValueError("idle_timeout must be positive, and at most 86,400 seconds")
        self._connect, self._idle_timeout = connector(database, self._is_async), idle_timeout
        self._has_details = report_details
        self._database = database

    async def _begin(self, source: object) -> Core:
        slot = slot_of(source)
        core = Core(self._connect, slot.header, self._idle_timeout, self._has_details, HOST)
        slot.fill(core)
        slot.note_beginning()
        try:
            await core.begin()
        except Exception:
            # With only a header, the caller needs the attempt to get its marker.
            if not isinstance(source, str):
                raise
        return core

    async def _identify(self) -> str:
        """An empty identity lets no step run, but a claim with it still gets a stored result."""
        try:
            return await identify(self._connect)
        except Exception as error:
            log.warning("the journal's database could not be identified: %s", error)
            return ""


class Journal(_Base):
    """Keeps journals in the application's primary database. Threads can share it.

    `database` is a psycopg pool, a SQLAlchemy engine or sessionmaker, `django.db.connection`, or a
    function. The function returns a new psycopg, PyMySQL or sqlite3 connection, or a context
    manager that lends one or an `Adapter`. Do not share a pool with requests that hold a connection
    while they run steps. The database ends a transaction step that is idle for `idle_timeout`
    seconds, so that a frozen handler cannot keep its locks.

    Operators see the steps of an unfinished request, with provider keys and the types of errors.
    `report_details` adds the beginnings of results and error messages, which the cluster stores.

    A `journal` argument is a journal key, or the whole value of the request header.
    """

    _is_async = False

    def begin(self, source: object) -> Attempt:
        """Take over the journal of a request or of a worker's grant.

        Without middleware, pass the `Idempotency-Journal` header's value or None, and call
        `finish` yourself. A failure to begin is then raised by the first step.
        """
        return Attempt(run_blocking(self._begin(source)))

    def create_tables(self) -> None:
        """Create the tables, or add their missing columns. `schema` has the tables as SQL."""
        run_blocking(admin.create_tables(self._connect))

    def prune(self) -> int:
        """Delete the finished and closed journals whose retention is over, and count them."""
        return run_blocking(admin.prune(self._connect))

    def inspect(self, journal: str) -> Entry | None:
        """Read a journal with its steps."""
        return run_blocking(admin.inspect(self._connect, admin.key_of(journal)))

    def unfinished(self, limit: int = 100) -> list[Entry]:
        """Read the oldest open journals. This scans the table."""
        return run_blocking(admin.unfinished(self._connect, limit))

    def close(self, journal: str) -> Entry:
        """Stop every attempt from starting a step or finishing, and return the journal."""
        return run_blocking(admin.close(self._connect, journal))

    def resolve(self, journal: str, step: str, result: object) -> None:
        """In a closed journal, record the result of a started step that took effect."""
        run_blocking(admin.settle(self._connect, journal, step, to_text(result, HOST)))

    def discard(self, journal: str, step: str) -> None:
        """In a closed journal, forget a started step that can no longer take effect."""
        run_blocking(admin.settle(self._connect, journal, step, None))

    def reopen(self, journal: str) -> None:
        """Let the next attempt continue a closed journal."""
        run_blocking(admin.reopen(self._connect, journal))


class AsyncJournal(_Base):
    """Like `Journal`, over asyncpg or the asyncio variants of psycopg and SQLAlchemy."""

    _is_async = True

    async def begin(self, source: object) -> AsyncAttempt:
        """Like `Journal.begin`."""
        return AsyncAttempt(await self._begin(source))

    async def create_tables(self) -> None:
        """Like `Journal.create_tables`."""
        await admin.create_tables(self._connect)

    async def prune(self) -> int:
        """Like `Journal.prune`."""
        return await admin.prune(self._connect)

    async def inspect(self, journal: str) -> Entry | None:
        """Like `Journal.inspect`."""
        return await admin.inspect(self._connect, admin.key_of(journal))

    async def unfinished(self, limit: int = 100) -> list[Entry]:
        """Like `Journal.unfinished`."""
        return await admin.unfinished(self._connect, limit)

    async def close(self, journal: str) -> Entry:
        """Like `Journal.close`."""
        return await admin.close(self._connect, journal)

    async def resolve(self, journal: str, step: str, result: object) -> None:
        """Like `Journal.resolve`."""
        await admin.settle(self._connect, journal, step, to_text(result, HOST))

    async def discard(self, journal: str, step: str) -> None:
        """Like `Journal.discard`."""
        await admin.settle(self._connect, journal, step, None)

    async def reopen(self, journal: str) -> None:
        """Like `Journal.reopen`."""
        await admin.reopen(self._connect, journal)


async def declaration(journal: Journal | AsyncJournal | None) -> dict[str, str]:
    """The fields with which a claim declares its journal."""
    if journal is None:
        return {}
    if isinstance(journal, AsyncJournal):
        return {"journal_database": await journal._identify()}
    return await asyncio.to_thread(blocking_declaration, journal)


def blocking_declaration(journal: object) -> dict[str, str]:
    if journal is None:
        return {}
    if not isinstance(journal, Journal):
        raise TypeError("journal must be a Journal, or an AsyncJournal for an AsyncClient")
    return {"journal_database": run_blocking(journal._identify())}
