"""The rules of one attempt, for blocking and asynchronous handlers alike."""

import inspect
import json
import math
import secrets
import threading
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._errors import NothingSent
from .._failures import consume
from .._recovery import log
from .._serializer import Inferred, Serializer
from ._admin import Entry, Kind, load, to_text
from ._connection import Connect, Connection, Result, resolved, run_alone
from ._errors import BlockedError, JournalError, SupersededError
from ._header import NAME, Header, provider_key

Work = Callable[..., Awaitable[str]]

# These statuses invite a retry, which must find the journal open.
_TRANSIENT = frozenset({307, 308, 401, 407, 408, 421, 425, 429})
# The rest of a provider's memory is left for the call to reach it.
_REPEATABLE_SHARE = 0.9
_SUPERSEDED = "a later attempt has taken over this request, or its journal was closed"


class Core:
    _header: Header
    _entry: Entry

    def __init__(self, connect: Connect, header: str | None, idle: float, is_async: bool) -> None:
        self.is_async, self.is_recorded = is_async, header is not None
        self.failure: BaseException | None = None
        self.marker: str | None = None
        self._connect, self._text = connect, header
        self._id = secrets.token_hex(16)
        self._values: dict[str, object] = {
            "attempt": self._id,
            "idle_ms": str(math.ceil(1000 * idle)),
            "idle_seconds": math.ceil(idle),
        }
        self._visited: set[str] = set()
        # Nothing waits for this lock: it detects steps that overlap.
        self._running = threading.Lock()

    async def begin(self) -> None:
        if self._text is not None:
            with self._turn():
                self._header = Header.parse(self._text)
                self._values |= self._header.parameters()
                self._entry = await self._create() or await self._continue()
                self._values["began"] = self._entry.began

    async def step(
        self,
        kind: Kind,
        name: str,
        function: Callable[..., object],
        serializer: Serializer | None,
        fallback_key: str | None = None,
    ) -> Any:
        codec = serializer or Inferred(function)

        async def work(*arguments: object) -> str:
            result = function(*arguments)
            if not self.is_async and inspect.iscoroutine(result):
                result.close()
                raise TypeError("the step returned a coroutine; use AsyncJournal")
            return to_text(codec.encode(await resolved(result)))

        with self._turn():
            self._visit(name)
            if not callable(function):
                raise TypeError(f"step {name!r} needs a function, not its result")
            if self.is_recorded:
                text = await self._resume(kind, name, work) or await self._start(kind, name, work)
            elif kind == "transaction":
                text = await self._transact(name, work)
            elif kind == "call":
                text = await work(fallback_key or str(uuid.uuid4()))
            else:
                text = await work()
            return codec.decode(json.loads(text))

    async def finish(self, status: int) -> str | None:
        if not self.is_recorded:
            return None
        if not self.marker and status < 500 and status not in _TRANSIENT:
            with suppress(Exception), self._turn():  # `failure` keeps the exception.
                self._require_visited()
                self._require_held(await self._run("finish"))
                self.marker = "complete"
        if not self.marker:
            self.marker = "incomplete"
            if isinstance(error := self.failure, BlockedError):
                self.marker = f'blocked; step="{error.step}"' if error.step else "blocked"
            if error:
                # Another library's message could quote the request.
                cause = error if isinstance(error, JournalError) else type(error).__name__
                log.warning("journal %s is %s: %s", self._values.get("key"), self.marker, cause)
        return self.marker

    @contextmanager
    def _turn(self) -> Iterator[None]:
        """Run the block alone. If it fails, so does the attempt, whatever the handler catches."""
        is_alone = self._running.acquire(blocking=False)
        try:
            if not is_alone:
                raise JournalError("another step is still running; steps run one after the other")
            if self.failure or self.marker:
                raise JournalError("this attempt has failed or finished") from self.failure
            yield
        except BaseException as error:
            self.failure = self.failure or error
            if isinstance(error, NothingSent) and len(self._visited) > 1:
                consume([error])  # Earlier steps had effects, so the key must not be released.
            raise
        finally:
            if is_alone:
                self._running.release()

    async def _create(self) -> Entry | None:
        if not (await self._run("create")).changed:
            return None
        header = self._header
        return Entry(header.key, self._id, "open", header.since, header.since, header.digest, {})

    async def _continue(self) -> Entry:
        if not (await self._run("take_over")).changed and (await self._run("replace")).changed:
            await self._run("clear")
        entry = await load(self._connect, self._header.key) or await self._create()
        if not entry:
            raise BlockedError("the request is older than the retention and has no journal")
        if entry.holder == self._id:
            return entry
        if entry.state == "closed":
            raise BlockedError("an operator has closed the journal")
        if entry.since > self._header.since or entry.digest != self._header.digest:
            raise BlockedError("the journal belongs to another request with the same key")
        raise SupersededError(_SUPERSEDED)

    def _visit(self, name: str) -> None:
        if not (isinstance(name, str) and NAME.fullmatch(name)):
            raise JournalError(
                "a step's name has 1 to 128 printable ASCII characters, "
                f"without spaces, double quotes or backslashes: {name!r}"
            )
        if name in self._visited:
            raise JournalError(f"step {name!r} is used twice; in a loop, put the index in the name")
        self._visited.add(name)

    async def _resume(self, kind: Kind, name: str, work: Work) -> str | None:
        """Return the result of a step that an earlier attempt started, or None for a new one."""
        step = self._entry.steps.get(name)
        if step and step.result is None:
            entry = await load(self._connect, self._header.key)
            if not entry or entry.holder != self._id:
                raise SupersededError(_SUPERSEDED)
            self._entry, step = entry, entry.steps.get(name)
        if not step:
            return None
        if step.result is not None:
            return step.result
        if not kind == step.kind == "call":
            raise BlockedError("may have taken effect, and cannot be repeated", name)
        if step.age_ms >= _REPEATABLE_SHARE * self._header.provider_ms:
            raise BlockedError("is so old that its provider may have forgotten the key", name)
        return await self._record(name, await work(step.provider_key))

    async def _start(self, kind: Kind, name: str, work: Work) -> str:
        self._require_visited()
        if self._entry.state != "open":
            raise BlockedError("is new, but the request has already finished", name)
        if kind == "transaction":
            return await self._transact(name, work)
        self._require_held(await self._run("start", name=name, kind=kind))
        if kind == "call":
            key = provider_key(self._entry.key, self._entry.began, name)
            return await self._record(name, await work(key))
        try:
            return await self._record(name, await work())
        except NothingSent as error:
            if not error._consumed:
                await self._run("withdraw", name=name)
            raise

    async def _record(self, name: str, text: str) -> str:
        if (await self._run("record", name=name, result=text)).changed:
            return text
        match (await self._run("result", name=name)).rows:
            case [(str(first),)]:
                return first
        raise SupersededError(_SUPERSEDED)

    async def _transact(self, name: str, work: Work) -> str:
        async with self._connect() as connection:
            try:
                text = await self._commit(connection, name, work)
            finally:
                if self.is_recorded and connection.dialect == "mysql":
                    with suppress(Exception):  # The connection is broken.
                        await connection.run("restore_limit", {})
        if text is None:
            raise JournalError(f"step {name!r} rolled its transaction back")
        return text

    async def _commit(self, connection: Connection, name: str, work: Work) -> str | None:
        """Return None if the driver swallowed an exception, as psycopg does with `Rollback`."""
        values, text = self._values | {"name": name, "kind": "transaction"}, None
        async with connection.transaction() as native:
            if self.is_recorded:
                if connection.dialect != "sqlite":
                    await connection.run("limit", values)
                self._require_held(await connection.run("start", values))
            text = await work(native)
            if not self.is_recorded:
                # After an error that the work caught, COMMIT would roll back without saying so.
                await connection.run("now", {})
            elif not (await connection.run("record", values | {"result": text})).changed:
                raise JournalError(f"step {name!r} rolled its transaction back")
        return text

    def _require_visited(self) -> None:
        for name in self._entry.steps:
            if name not in self._visited:
                raise BlockedError("is in the journal, but this attempt skipped it", name)

    @staticmethod
    def _require_held(result: Result) -> None:
        if result.changed != 1:
            raise SupersededError(_SUPERSEDED)

    async def _run(self, statement: str, **values: object) -> Result:
        return await run_alone(self._connect, statement, self._values | values)
