"""Commits a step's record together with its work."""

import hashlib
import math
from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any

from .admin import Kind, Step, is_effect
from .call import Work
from .connection import Connection, Pipelining
from .errors import BlockedError, JournalError, SupersededError, blocked
from .nested import Enclosure
from .schema import COMMIT_CONSTRAINT
from .scope import AFTER_COMMIT, FOREIGN
from .store import SUPERSEDED, Store

_SHARED = "with_calls needs two connections, but the journal's source lent the same one twice"


class Transaction(Work):
    """Its first statement locks the journal, so that no other attempt can begin until it ends."""

    failure: Exception | None = None
    """The error with which the transaction ended, unless that is the journal's own."""
    is_rejected = False
    """Whether the work itself raised that error."""

    _min_idle_seconds = 0
    _is_committing = False
    _counts_writes = False
    _sqlite_writes: object = None
    _stored_kind: Kind | None = None
    """The kind of the step's row, if it needs no confirmation after COMMIT."""

    def may_reject(self, steps: Collection[Step]) -> bool:
        """Whether this step's rollback leaves nothing behind in a journal with these steps."""
        return not steps

    async def run_new(self, store: Store) -> Step:
        return await self.transact()

    async def transact(self, is_rehearsal: bool = False) -> Step:
        """A rehearsal only finds out whether the work is still rejected, and always raises."""
        try:
            async with self._connect() as connection, self._restoring(connection):
                text = await self._commit(connection, is_rehearsal)
        except JournalError:
            raise
        except Exception as error:
            self.failure = error
            is_own = self.is_rejected or self._is_committing
            if not (is_own and await self._may_record(error)) or is_rehearsal:
                raise
            return await self._fail(error, None)
        if not self._store:
            return Step(self.kind, text, 0, None)

        kind = self._stored_kind
        if not kind:
            kind = self._kind_in((await self._store.save("confirm", name=self.name)).rows)
        self._store.note_start(self.name, kind, None)
        if not self.left:
            self._store.note_result(self.name, text)
        return Step(kind, text, 0, None)

    def _connect(self) -> AbstractAsyncContextManager[Connection]:
        # Without a journal, no later attempt would make up for a step that gave up.
        return self._pool() if self._store else self._pool.wait()

    @asynccontextmanager
    async def _restoring(self, connection: Connection) -> AsyncIterator[None]:
        try:
            yield
        finally:
            if self._store and connection.dialect == "mysql":
                with suppress(Exception):  # The connection is broken.
                    await connection.run("restore_limit", {})

    async def _may_record(self, error: Exception) -> bool:
        return self._is_final(error)

    async def _commit(self, connection: Connection, is_rehearsal: bool) -> str:
        async with connection.transaction() as native:
            if self._store:
                await self._open(self._store, connection, is_rehearsal)
            try:
                async with connection.working(native) as self.left:
                    # The flush that follows could expire the result's attributes.
                    text = self._encode(await self._work(connection, native))
            except Exception:
                self.is_rejected = True
                raise
            self._interruption.reach("inside", self.name)
            if is_rehearsal:
                problem = "would succeed, but the request was already rejected"
                raise blocked("new", problem, self.name)

            if self._store:
                await self._close(self._store, connection, text)
            else:  # After an error that the work caught, COMMIT would roll back without saying so.
                await connection.run("now", {})
            self._is_committing = True
        if not self._is_committing:  # A driver may swallow the exception that asks for a rollback.
            raise self._rolled_back()
        return text

    async def _work(self, on: Connection, native: Any) -> object:
        return await self._invoke(native)

    async def _open(self, store: Store, on: Connection, is_rehearsal: bool) -> None:
        if is_rehearsal:
            if on.dialect != "sqlite":
                await store.run("limit", on, **self._limits(store))
            return
        statement = await self._opening(store, on, "start_with" if self.needs_columns else "start")
        await self.insert(store, statement, on, **self._limits(store))
        if self._counts_writes and on.dialect == "sqlite":
            self._sqlite_writes = (await on.run("writes", {})).rows

    async def _opening(self, store: Store, on: Connection, statement: str) -> str:
        """Set the idle limit, or return a variation of the first statement that does."""
        self._counts_writes = on.dialect != "mysql" and _needs_proof(store)
        if on.dialect == "postgresql":
            return f"{statement}+limited" + ("+counted" if self._counts_writes else "")
        if on.dialect == "mysql":
            await store.run("limit", on, **self._limits(store))
        return statement

    def _limits(self, store: Store) -> dict[str, Any]:
        seconds = max(store.idle, self._min_idle_seconds)
        return {"idle_ms": str(math.ceil(1000 * seconds)), "idle_seconds": math.ceil(seconds)}

    def _may_be_read(self, store: Store) -> bool:
        has_other_effects = self._scope.requests or self._scope.warnings & {AFTER_COMMIT, FOREIGN}
        return self._counts_writes and not (has_other_effects or self.left) and _needs_proof(store)

    async def _close(self, store: Store, on: Connection, text: str) -> None:
        """Record the result, and raise unless the transaction still has the step's row."""
        if self.left:
            self._kind_in((await store.run("confirm", on, name=self.name)).rows)
        elif on.dialect == "postgresql":
            await self._close_postgresql(store, on, text)
        else:
            is_read = self._may_be_read(store)
            is_read = is_read and (await on.run("writes", {})).rows == self._sqlite_writes
            await self._record(store, on, "record+read" if is_read else "record", text)
            self._stored_kind = "read" if is_read else "transaction"

    async def _close_postgresql(self, store: Store, on: Connection, text: str) -> None:
        statement = "record+compared" if self._may_be_read(store) else "record"
        if isinstance(on, Pipelining) and on.can_pipeline:
            values = store.values | {"name": self.name, "result": text}
            await self._commit_after(f"{statement}+guarded", on, values)
        elif on.is_exclusive:
            reply = await store.run(f"{statement}+returning", on, name=self.name, result=text)
            self._stored_kind = self._kind_in(reply.rows)
        else:
            await self._record(store, on, statement, text)

    async def _commit_after(self, last: str, on: Pipelining, values: dict[str, Any]) -> None:
        try:
            reply = await on.commit_between(last, "confirm", values)
        finally:
            self._is_committing = on.has_reached_commit
        self._stored_kind = self._kind_in(reply.rows)

    async def _record(self, store: Store, on: Connection, statement: str, text: str) -> None:
        if not (await store.run(statement, on, name=self.name, result=text)).changed:
            raise self._rolled_back()

    def _kind_in(self, rows: list[tuple[Any, ...]]) -> Kind:
        if not rows:
            raise self._rolled_back()
        return "read" if rows[0][0] == "read" else "transaction"

    def _rolled_back(self) -> JournalError:
        return JournalError(f"step {self.name!r} rolled its transaction back")


class TransactionWithCalls(Transaction):
    """Its last statement locks the journal, because its calls need that lock before.

    Until then it has only a mark, which shows whether the work has ended the transaction.
    """

    _min_idle_seconds = 120  # The transaction is idle while a provider responds.
    _enclosure: Enclosure
    _mark: dict[str, str]
    _may_leave_mark = False

    def may_reject(self, steps: Collection[Step]) -> bool:
        return all(step.error and step.result is None for step in steps)

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[Connection]:
        assert self._scope.enclosure
        self._enclosure = self._scope.enclosure
        if not self._store:
            async with super()._connect() as connection:
                yield connection
            return

        async with self._pool.pair() as (connection, reserve):
            if connection.dialect == "sqlite":
                raise JournalError(
                    f"step {self.name!r} cannot use with_calls, because SQLite has only one "
                    "writer; use PostgreSQL or MySQL, or make its calls separate steps"
                )
            reserved = reserve.connection.session if reserve.connection else None
            if reserved is not None and reserved is connection.session:
                raise JournalError(_SHARED)
            self._enclosure.detour = partial(self._store.through, reserve)
            yield connection

    async def _open(self, store: Store, on: Connection, is_rehearsal: bool) -> None:
        statement = await self._opening(store, on, "mark")
        self._mark = self._new_mark(store, on)
        reply = await store.run(statement, on, **self._mark, **self._limits(store))
        if not reply.changed:
            raise self._committed()
        if on.dialect == "postgresql":
            await on.run("guard", {})
        self._may_leave_mark = on.dialect == "mysql"
        with self._enclosure.detour():
            # Only the database knows whether two adapters are independent.
            if on.session is None and await self._is_marked(store):
                raise JournalError(_SHARED)
            # MySQL cannot stop a COMMIT by the work, so a superseded attempt must not get that far.
            if on.dialect == "mysql":
                await store.reload()

    async def _work(self, on: Connection, native: Any) -> object:
        self._enclosure.flush = partial(on.flush, native)
        self._enclosure.has_unflushed = partial(on.has_unflushed, native)
        self._enclosure.writes = on.watch_writes(self._store is not None, self._pool.is_async)
        try:
            result = await self._invoke(native)
        finally:
            self._scope.enclosure = self._enclosure.flush = None
        self._enclosure.require_complete()
        return result

    async def _close(self, store: Store, on: Connection, text: str) -> None:
        values: dict[str, Any] = {"name": self.name} | self._mark
        values["result"] = None if self.left else text
        if on.dialect == "mysql":
            if not (await store.run("unmark", on, **values)).changed:
                raise self._committed()
            await store.hold("fence", on, **values)
            self._stored_kind = "transaction"
            return

        statement = "unmark_and_fence" + ("+compared" if self._may_be_read(store) else "")
        [(unmarked, kind)] = (await store.run(statement, on, **values)).rows
        if not unmarked:
            raise self._committed()
        if not kind:
            raise SupersededError(SUPERSEDED)

        if isinstance(on, Pipelining) and on.can_pipeline:
            await self._commit_after("unguard", on, store.values | values)
        else:
            await on.run("unguard", {})
            self._stored_kind = kind if on.is_exclusive else None

    async def _may_record(self, error: Exception) -> bool:
        if COMMIT_CONSTRAINT in str(error):
            raise self._committed() from error
        if self._store and self._may_leave_mark and await self._is_marked(self._store):
            raise self._committed() from error
        if self._enclosure.unsettled:
            self.failure = None  # With an open call, the step can neither reject nor run again.
            return False
        if not self._is_final(error):
            return False
        self._enclosure.require_complete()
        self._enclosure.require_harmless()
        return True

    async def _is_marked(self, store: Store) -> bool:
        return bool((await store.run("marked", None, **self._mark)).rows)

    def _new_mark(self, store: Store, on: Connection) -> dict[str, str]:
        text = f"{store.entry.key} {store.entry.began} {self.name}"
        if on.dialect == "mysql":
            return {"mark": text, "owner": store.id}

        # A row that refers to itself satisfies the foreign key, which the work may check early.
        digest = hashlib.sha256(text.encode()).hexdigest()
        return {"mark": digest, "owner": digest}

    def _committed(self) -> BlockedError:
        problem = "has work that commits or rolls back by itself; use a savepoint there"
        return blocked("committed", problem, self.name)


def _needs_proof(store: Store) -> bool:
    """Whether it can still matter that a transaction has written nothing."""
    return not (store.header.stores or any(map(is_effect, store.rows.copy().values())))
