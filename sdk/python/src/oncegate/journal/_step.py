"""Runs the work of one step between its intent and its outcome."""

import inspect
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .._errors import NothingSent
from .._recovery import log
from .._serializer import Inferred, Serializer
from . import _final
from ._admin import Kind, Step
from ._changes import Change
from ._connection import Connection, resolved
from ._errors import JournalError, MigrationError, UnrecordableError, blocked
from ._header import provider_key
from ._pools import Pool
from ._store import Store
from ._values import from_text, to_text
from ._verify import Interruption

_KEY = re.compile("[ -~]{1,255}")


class Work:
    """Without a store, the request has no journal, and the outcome is only converted."""

    def __init__(
        self,
        pool: Pool,
        store: Store | None,
        kind: Kind,
        name: str,
        function: Callable[..., object],
        serializer: Serializer | None,
        final_on: _final.FinalOn,
        key: str | None,
    ) -> None:
        if not callable(function):
            raise TypeError(f"step {name!r} needs a function, not its result")
        if key is not None and not (isinstance(key, str) and _KEY.fullmatch(key)):
            raise JournalError(f"step {name!r} needs a key of 1 to 255 printable ASCII characters")
        self.kind: Kind = "keyed_call" if key else kind
        self.name, self.key, self.rule = name, key, _final.Rule(final_on)
        self.rolled_back: Exception | None = None
        """The error that a transaction's own work raised."""
        self.left: list[Change] = []
        """What a transaction left uncommitted in other sessions. Its result is then deferred."""
        self._pool, self._store, self._function = pool, store, function
        self._codec = serializer or Inferred(function)
        self._is_committing = False
        self._interruption = store.interruption if store else Interruption()

    def decode(self, text: str) -> Any:
        return self._codec.decode(from_text(text))

    def check(self, text: str) -> None:
        """Raise unless the text is a result of this step's type."""
        codec = self._codec
        (codec.restore if isinstance(codec, Inferred) else codec.decode)(from_text(text))

    async def run_new(self, store: Store) -> Step:
        if self.kind == "transaction":
            return await self.transact()
        await self._start()
        entry = store.entry
        key = provider_key(entry.key, entry.began, self.name) if self.kind == "call" else self.key
        store.note_start(self.name, self.kind, key)
        return await self.call(key)

    async def _start(self, on: Connection | None = None) -> None:
        if not self._store:
            return
        statement = "start_with" if self.key or self.rule.is_given else "start"
        if on and on.dialect == "postgresql":
            statement = f"limit_and_{statement}"
        try:
            await self._store.hold(
                statement, on, name=self.name, kind=self.kind, provider_key=self.key
            )
        except BaseException as error:
            if self.kind == "call_once" and not isinstance(error, JournalError | GeneratorExit):
                with suppress(Exception):  # Only the reply may have been lost.
                    await self._store.withdraw(self.name)
            raise

    async def call(self, key: str | None) -> Step:
        sent = f"{key}\nx" if key and self._interruption.is_at("unsendable", self.name) else key
        try:
            result = await (self._invoke() if self.kind == "call_once" else self._invoke(sent))
        except NothingSent as error:
            if self._store and self.kind == "call_once" and not error._consumed:
                await self._store.withdraw(self.name)
            raise
        except Exception as error:
            if not self.rule.covers(error):
                raise
            return await self._fail(error, key)
        self._interruption.reach("inside", self.name)
        text = self._encode(result)
        if not self._store:
            return Step(self.kind, text, 0, key)
        return await self._store.record(self.name, text)

    async def transact(self, is_rehearsal: bool = False) -> Step:
        """A rehearsal only finds out whether the work is still rejected, and always raises."""
        try:
            # Without a journal, no later attempt would make up for a step that gave up.
            async with self._pool() if self._store else self._pool.wait() as connection:
                try:
                    text = await self._commit(connection, is_rehearsal)
                finally:
                    if self._store and connection.dialect == "mysql":
                        with suppress(Exception):  # The connection is broken.
                            await connection.run("restore_limit", {})
        except Exception as error:
            is_own = error is self.rolled_back or self._is_committing
            if is_rehearsal or not (is_own and self.rule.covers(error)):
                raise
            return await self._fail(error, None)
        if text is None:
            raise JournalError(f"step {self.name!r} rolled its transaction back")
        if self._store:
            self._store.note_start(self.name, self.kind, None)
            if not self.left:
                self._store.note_result(self.name, text)
        return Step(self.kind, text, 0, None)

    async def _commit(self, connection: Connection, is_rehearsal: bool) -> str | None:
        """Return None if the driver swallowed an exception, as psycopg does with `Rollback`."""
        store, text = self._store, None
        async with connection.transaction() as native:
            dialect = connection.dialect
            if store and (dialect == "mysql" or (dialect == "postgresql" and is_rehearsal)):
                await store.run("limit", connection)
            if not is_rehearsal:
                await self._start(connection)
            try:
                async with connection.working(self.name, native) as self.left:
                    # The flush that follows could expire the result's attributes.
                    encoded = self._encode(await self._invoke(native))
            except Exception as error:
                self.rolled_back = None if isinstance(error, JournalError) else error
                raise
            self._interruption.reach("inside", self.name)
            if is_rehearsal:
                problem = "would succeed, but the request was already rejected"
                raise blocked("new", problem, self.name)
            text = encoded
            if not store:
                # After an error that the work caught, COMMIT would roll back without saying so.
                await connection.run("now", {})
            elif not await self._record(store, connection, text):
                raise JournalError(f"step {self.name!r} rolled its transaction back")
            self._is_committing = True
        return text

    async def _record(self, store: Store, on: Connection, text: str) -> bool:
        """Return whether the transaction still has the step's row."""
        if self.left:
            return bool((await store.run("result", on, name=self.name)).rows)
        return bool((await store.run("record", on, name=self.name, result=text)).changed)

    async def _invoke(self, *arguments: object) -> object:
        self._interruption.reach("error", self.name)
        result = self._function(*arguments)
        if not self._pool.is_async and inspect.iscoroutine(result):
            result.close()
            raise TypeError("the step returned a coroutine; use AsyncJournal")
        return await resolved(result)

    def _encode(self, result: object) -> str:
        try:
            return to_text(self._codec.encode(result))
        except Exception as error:
            problem = f"returned a {type(result).__name__} that has no JSON form"
            remedy = "return the fields that you need, or pass a serializer"
            raise UnrecordableError(f"{problem}; {remedy}", self.name) from error

    async def _fail(self, error: Exception, key: str | None) -> Step:
        text = _final.encode(error)
        if not self._store:
            return Step("failed", None, 0, key, text)
        try:
            return await self._store.fail(self.name, self.kind, key, text)
        except MigrationError as advice:
            # On old tables, a `FinalError` is an error like any other.
            log.warning("the error of step %r was not recorded: %s", self.name, advice)
        raise error
