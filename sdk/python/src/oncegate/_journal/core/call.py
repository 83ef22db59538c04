"""Runs the work of one step between its intent and its outcome."""

import inspect
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ..._errors import is_nothing_sent
from ..._failures import is_consumed, rebuild
from ..._recovery import log
from ..._results import flaw_of
from ..._serializer import Inferred, Serializer
from . import writes
from .admin import Kind, Step
from .connection import Connection, resolved
from .errors import JournalError, MigrationError, UnrecordableError
from .final import FinalOn, Rule, encode_final
from .header import provider_key
from .host import Answer, Change
from .nested import Enclosure
from .pools import Pool
from .scope import Scope, warn
from .store import Store
from .temporary import is_temporary, require_definite
from .values import from_text, restore, to_text, whole_parts
from .verify import Interruption

_KEY = re.compile("[ -~]{1,255}")


@dataclass(frozen=True)
class Options:
    """The keyword arguments of a step."""

    final_on: FinalOn
    serializer: Serializer | None
    key: str | None = None
    fallback_key: str | None = None
    payload: object = None
    with_calls: bool = False


class Work:
    """Without a store, the request has no journal, and the outcome is only converted."""

    def __init__(
        self,
        pool: Pool,
        store: Store | None,
        kind: Kind,
        scope: Scope,
        function: Callable[..., object],
        options: Options,
    ) -> None:
        name = scope.name
        key = options.key
        if not callable(function):
            raise TypeError(f"step {name!r} needs a function, not its result")
        if key is not None and not (isinstance(key, str) and _KEY.fullmatch(key)):
            raise JournalError(f"step {name!r} needs a key of 1 to 255 printable ASCII characters")
        self.kind: Kind = "keyed_call" if key else kind
        self.name, self.key, self.rule = name, key, Rule(options.final_on)
        self.needs_columns = bool(key or self.rule.is_given)
        """Whether the step must fail before its work if the table is from before those options."""
        self.parent: Enclosure | None = None
        self.nesting: dict[str, str] = {}
        """The `parent` and `payload` of a call inside a transaction."""
        self.has_called = False
        self.left: list[Change] = []
        """What must follow a transaction's commit. Its result is then deferred."""
        self._pool, self._store, self._function = pool, store, function
        self._codec = options.serializer or Inferred(function)
        self._scope = scope
        self._host = scope.core.host
        self._is_required = bool(store and store.header.required)
        # The step may run in an `except` block, whose exception becomes the context of its own.
        self._handled = sys.exception()
        self._interruption = store.interruption if store else Interruption()

    def decode(self, text: str) -> Any:
        return self._codec.decode(from_text(text, partial(restore, self._host)))

    def check(self, text: str) -> None:
        """Raise unless the text is a result of this step's type."""
        codec = self._codec
        form = from_text(text, partial(restore, self._host))
        (codec.restore if isinstance(codec, Inferred) else codec.decode)(form)

    def decode_error(self, text: str) -> Exception:
        return rebuild(from_text(text, partial(restore, self._host)))

    async def run_new(self, store: Store) -> Step:
        try:
            await self.insert(store, "start_with" if self.needs_columns else "start")
        except BaseException as error:
            if self.kind == "call_once" and not isinstance(error, JournalError | GeneratorExit):
                with suppress(Exception):  # Only the reply may have been lost.
                    await store.withdraw(self.name)
            raise

        if store.is_reported and self.kind == "call_once":  # The report has called it pending.
            await store.withdraw(self.name)
        store.require_unreported()

        key = self._derived_key() if self.kind == "call" else self.key
        store.note_start(self.name, self.kind, key)
        return await self.call(key)

    async def insert(
        self, store: Store, statement: str, on: Connection | None = None, **values: object
    ) -> None:
        """Run a statement that creates the step's row."""
        statement += "+nested" if self.nesting else ""
        values |= self.nesting | {"name": self.name, "kind": self.kind, "provider_key": self.key}
        await store.hold(statement, on, **values)

    async def call(self, key: str | None) -> Step:
        self._scope.key = key
        self.has_called = True
        mark = await self.parent.writes.mark(self._scope) if self.parent else None
        try:
            result = await (self._invoke() if self.kind == "call_once" else self._invoke(key))
        except Exception as error:
            is_unsent = is_nothing_sent(error) and not is_consumed(error)
            if self._store and self.kind == "call_once" and is_unsent:
                await self._store.withdraw(self.name)
            if not self._is_final(error):
                raise
            await self._warn_of_writes(mark, may_query=False)
            return await self._fail(error, key)
        has_written = await self._warn_of_writes(mark, may_query=True)
        self._interruption.reach("inside", self.name)
        require_definite(self._host, self.name, result, self._is_required)
        text = self._encode(result)
        if not self._store:
            return Step(self.kind, text, 0, key)
        if has_written:
            await writes.record(self._store, self.name, self.nesting["parent"])
        return await self._store.record(self.name, text)

    async def _warn_of_writes(self, mark: object, may_query: bool) -> bool:
        """Return whether the call's work may have written in the transaction around it."""
        if not self.parent:
            return False

        # A replay would silently skip a write that nobody has seen.
        may_have_written = await self.parent.writes.wrote(mark, may_query) is not Answer.NO
        if may_have_written or self.parent.is_changed_by(self.name):
            warn("unsaved-changes", writes.WARNING)
            return True
        return False

    def _derived_key(self) -> str | None:
        if not self._store:
            return None
        return provider_key(self._store.entry.key, self._store.entry.began, self.name)

    def _is_final(self, error: Exception) -> bool:
        if not self.rule.covers(error):
            return False
        is_call = self.kind != "transaction"
        return not is_temporary(
            self._host, error, self.rule, self._handled, is_call, self._is_required
        )

    async def _invoke(self, *arguments: object) -> object:
        if self._store:
            self._store.require_unreported()
        self._interruption.reach("error", self.name)
        self._scope.key = self._scope.key or self._derived_key()
        with self._interruption.around_work(self.name):
            result = self._function(*arguments)
            if not self._pool.is_async and inspect.iscoroutine(result):
                result.close()
                raise self._unrecordable(result, "result is a coroutine, so use AsyncJournal")
            return await resolved(result)

    def _encode(self, result: object) -> str:
        try:
            encoded = self._codec.encode(result)
        except Exception as error:
            flaw = f"the serializer raised {type(error).__name__}"
            raise self._unrecordable(result, flaw) from error
        try:
            return to_text(encoded, self._host, is_result=True)
        except Exception as error:
            raise self._unrecordable(result, flaw_of(encoded, whole_parts(self._host))) from error

    def _unrecordable(self, result: object, flaw: str) -> UnrecordableError:
        remedy = "return the fields that you need, or pass a serializer"
        error = UnrecordableError(f"cannot be recorded, because {flaw}; {remedy}", self.name)
        error.result = result
        return error

    async def _fail(self, error: Exception, key: str | None) -> Step:
        text = encode_final(error, self._host)
        if not self._store:
            return Step("failed", None, 0, key, text)
        try:
            return await self._store.fail(self.name, self.kind, key, text)
        except MigrationError as advice:
            # On old tables, a `FinalError` is an error like any other.
            log.warning("the error of step %r was not recorded: %s", self.name, advice)
        raise error
