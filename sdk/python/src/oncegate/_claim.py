"""One key, from its claim until its work starts or the claim is released."""

import asyncio
import json
import uuid
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Self
from urllib.parse import urlencode

from . import _background
from ._errors import IndeterminateError, JsonObject, OncegateError, UnavailableError
from ._grant import now
from ._json import encode
from ._protocol import Lease, Protocol, proof
from ._recovery import log
from ._running import CLOSED, current_owner

_enclosing: ContextVar["Claim | None"] = ContextVar("oncegate.claim", default=None)


class Claim:
    """Closing a claim whose work has not started releases it, whatever state it is in.

    Public methods belong to the caller's thread, private ones to the background thread.
    """

    def __init__(
        self,
        protocol: Protocol,
        name: JsonObject,
        content: JsonObject,
        tag: int = 0,
        query: dict[str, str] | None = None,
    ) -> None:
        """`tag` distinguishes requests whose key is not part of `name`."""
        self._protocol, self._query, self._content = protocol, query or {}, encode(content)
        self._rename(name, tag)
        self._is_started = self._is_closed = False
        self._task: asyncio.Task[object] | None = None
        # The request of an attempt that may have been granted unnoticed.
        self._unanswered: bytes | None = None
        self._lease: Lease | None = None
        enclosing = _enclosing.get()
        self._is_nested = bool(enclosing and not enclosing._is_closed)
        self._owner = current_owner()
        self._end: asyncio.Future[None] | None = None

    def acquire(self) -> Future[Lease | JsonObject]:
        """Get a lease, or the response that makes work unnecessary. Releases an earlier lease."""
        return _background.submit(self._acquire())

    def start(self, lease: Lease) -> bool:
        """Whether the work may start. If so, call it at once, on this thread."""
        self._is_started = not lease.grant.lease_lost
        return self._is_started

    async def begin(self) -> Lease | JsonObject:
        """Acquire and start. Do not suspend between this and the work."""
        while True:
            claimed = await asyncio.wrap_future(self.acquire())
            if not isinstance(claimed, Lease) or self.start(claimed):
                return claimed

    def is_unwelcome(self) -> bool:
        """A closed client serves only the runs that running work needs for its end."""
        return self._protocol.running.get().is_closed and not self._is_nested

    @contextmanager
    def enclosing(self) -> Iterator[None]:
        """Surrounds the work."""
        token = _enclosing.set(self)
        try:
            yield
        finally:
            _enclosing.reset(token)

    def release(self) -> Future[None]:
        """Release the grant of work that started, but had no effect."""
        self._is_started = False
        return _background.submit(self._release())

    def close(self) -> None:
        self._is_closed = True
        if lease := self._lease:
            lease.grant._has_ended = True
        _background.loop().call_soon_threadsafe(self._close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _rename(self, name: JsonObject, tag: int = 0) -> None:
        # Unlike `encode`, this rejects bytes and other objects whose JSON form is a string.
        self._name, self._key = name, json.dumps([name, tag]).encode()

    async def _acquire(self) -> Lease | JsonObject:
        self._task, deadline = asyncio.current_task(), now() + self._protocol.timeout
        if not (self._end or self._is_closed):
            if self.is_unwelcome():
                raise UnavailableError(CLOSED)
            self._end = self._protocol.running.get().add(self._owner)
        try:
            while True:
                self._abandon()
                await self._protocol.recovery.get().wait(self._key, deadline)
                if self._is_closed or now() >= deadline:
                    raise UnavailableError("no grant arrived in time; request a longer lease")
                body, sent = await self._attempt(deadline)
                if body["state"] != "claimed":
                    return body
                self._lease = Lease(self._protocol, self._name, body, sent)
                if not (self._is_closed or self._lease.grant.lease_lost):
                    return self._lease
                self._abandon()
                if self._is_closed:
                    raise UnavailableError("the claim was cancelled")
        except BaseException:
            self._abandon()
            raise

    async def _attempt(self, deadline: float) -> tuple[JsonObject, float]:
        head = encode(self._name | {"attempt": uuid.uuid4().hex})
        self._unanswered = request = head[:-1] + b"," + self._content[1:]
        try:
            reply = await self._call(request, self._query, deadline)
        except OncegateError as error:
            self._unanswered = request if isinstance(error, UnavailableError) else None
            raise
        self._unanswered = None
        return reply

    async def _call(
        self, request: bytes, query: dict[str, str], deadline: float
    ) -> tuple[JsonObject, float]:
        path = f"?{urlencode(query)}" if query else ""
        try:
            return await self._protocol.call(path, request, deadline, lambda: not self._is_closed)
        except IndeterminateError as error:
            if "token" not in error.problem:
                raise
            # This attempt's own grant has expired.
            expired = {"state": "claimed", "attempt_no": 1, "lease_ms": 0, "lease_expires_in_ms": 0}
            return error.problem | expired, now()

    def _close(self) -> None:
        if self._end:
            self._end.cancel()
        if self._unanswered and self._task:
            # Aborting the call could hide its grant, so the task abandons it afterwards.
            self._protocol.recovery.get().watch(self._key, self._task)
        else:
            self._abandon()

    def _abandon(self) -> None:
        """Stop renewing, and release what the work has not used."""
        recovery = self._protocol.recovery.get()
        lease, request, self._lease, self._unanswered = self._lease, self._unanswered, None, None
        self._content = b"" if self._is_closed else self._content
        if lease:
            lease.renewal.cancel()
            lease.grant._has_ended = True
            if not self._is_started:
                recovery.add(self._key, 0, partial(self._send_release, lease.proof))
        elif request:
            recovery.add(self._key, len(request), partial(self._recover, request))

    async def _release(self) -> None:
        self._abandon()
        try:
            await self._protocol.recovery.get().wait(self._key, now() + self._protocol.timeout)
        except UnavailableError as error:
            log.warning("the release continues in the background: %s", error)

    async def _recover(self, request: bytes) -> None:
        deadline = now() + self._protocol.request_timeout
        body, _ = await self._call(request, self._query | {"recover": "true"}, deadline)
        if body["state"] == "claimed":
            await self._send_release(proof(self._name, body))

    async def _send_release(self, grant: JsonObject) -> None:
        await self._protocol.call("/release", encode(grant), now() + self._protocol.request_timeout)
