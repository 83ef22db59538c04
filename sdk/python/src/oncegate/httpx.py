"""httpx transports for the callers of a protected API.

They give each POST and PATCH a key, unless it has one, and retry it until its outcome is known.
Use them only for routes that oncegate protects. Inside a journal's step, the key is derived from
the step's, so that every attempt sends the same one.
"""

import time
import uuid
from collections.abc import Callable
from contextlib import aclosing, closing
from copy import copy
from dataclasses import dataclass, field
from typing import cast

import anyio
import httpx

from ._journal.core.scope import next_request_key
from ._retries import Call, IsSignIn, OutcomeUnknownError

__all__ = ["AsyncIdempotentTransport", "IdempotentTransport", "OutcomeUnknownError"]

_CALL = "oncegate.call"
_STREAMS = ("text/event-stream", "application/x-ndjson", "application/jsonl")


def _random_key() -> str:
    return str(uuid.uuid4())


@dataclass(kw_only=True, eq=False)
class _Settings:
    deadline: float = 120
    """The seconds for a call, including its retries. The client's timeout limits each attempt."""
    header: str = "Idempotency-Key"
    new_key: Callable[[], str] = _random_key
    """Makes the key of a request that has none. A `Request` that is sent again keeps it."""
    is_sign_in: IsSignIn | None = None
    """Whether the page at the end of a redirect asks the user to sign in.

    By default, the transport judges by the page's address, and by whether oncegate has stored the
    redirect.
    """

    def __post_init__(self) -> None:
        if not self.deadline > 0:
            raise ValueError("the deadline must be a positive number of seconds")

    def _call_of(self, request: httpx.Request) -> Call | None:
        """httpx copies the key and the call from this request when it follows a redirect."""
        call: Call | None = request.extensions.get(_CALL)
        key = request.headers.get(self.header)
        if call and call.verdict.kind == "redirect" and call.key == key:
            return call
        if request.method not in ("POST", "PATCH"):
            return None
        if key is None:
            key = self._key_in_step(request)
            request.headers[self.header] = key or self.new_key()
        call = Call(request.headers[self.header], key is not None, self.deadline, self.is_sign_in)
        request.extensions = {**request.extensions, _CALL: call}
        return call

    def _key_in_step(self, request: httpx.Request) -> str | None:
        """A key that is the same in every attempt, if the caller is the work of a step."""
        path = request.url.raw_path.partition(b"?")[0].decode()
        derived = next_request_key(request.method, path)
        if derived is None:
            return None

        # `new_key=lambda: key` names a key as explicitly as the header does.
        chosen = self.new_key()
        return chosen if chosen == self.new_key() else derived


@dataclass(eq=False)
class IdempotentTransport(_Settings, httpx.BaseTransport):
    """The transport for an `httpx.Client`."""

    transport: httpx.BaseTransport = field(default_factory=httpx.HTTPTransport)
    """Sends each attempt, so TLS, proxy and pool settings belong here."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if (call := self._call_of(request)) is None:
            return self.transport.handle_request(request)
        request.read()
        try:
            while pause := call.pause_after(result := self._attempt(request, call)):
                time.sleep(pause)
        except BaseException as error:
            call.interrupted(error)
            raise
        return call.conclude(result)

    def close(self) -> None:
        self.transport.close()

    def _attempt(self, request: httpx.Request, call: Call) -> httpx.Response | Exception:
        """Reads the body too, so that a response that is cut short is retried."""
        try:
            response = self.transport.handle_request(_limited(request, call.seconds_left()))
            if not _is_stream(response):
                chunks = []
                with closing(cast(httpx.SyncByteStream, response.stream)) as stream:
                    for chunk in stream:
                        if call.seconds_left() <= 0:
                            raise httpx.ReadTimeout("the call's deadline has passed")
                        chunks.append(chunk)
                response.stream = httpx.ByteStream(b"".join(chunks))
        except httpx.TransportError as error:
            return error
        response.request = request
        return response


@dataclass(eq=False)
class AsyncIdempotentTransport(_Settings, httpx.AsyncBaseTransport):
    """The transport for an `httpx.AsyncClient`."""

    transport: httpx.AsyncBaseTransport = field(default_factory=httpx.AsyncHTTPTransport)
    """Sends each attempt, so TLS, proxy and pool settings belong here."""

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if (call := self._call_of(request)) is None:
            return await self.transport.handle_async_request(request)
        with anyio.fail_after(self.deadline):
            await request.aread()
        try:
            while pause := call.pause_after(result := await self._attempt(request, call)):
                await anyio.sleep(pause)
        except BaseException as error:
            call.interrupted(error)
            raise
        return call.conclude(result)

    async def aclose(self) -> None:
        await self.transport.aclose()

    async def _attempt(self, request: httpx.Request, call: Call) -> httpx.Response | Exception:
        try:
            with anyio.fail_after(call.seconds_left()):
                response = await self.transport.handle_async_request(request)
                if not _is_stream(response):
                    async with aclosing(cast(httpx.AsyncByteStream, response.stream)) as stream:
                        response.stream = httpx.ByteStream(b"".join([it async for it in stream]))
        except (httpx.TransportError, TimeoutError) as error:
            return error
        response.request = request
        return response


def _limited(request: httpx.Request, seconds: float) -> httpx.Request:
    """Return a copy whose timeouts end by the deadline. Sockets take neither 0 nor infinity."""
    given, seconds = request.extensions.get("timeout", {}), min(max(seconds, 0.001), 86_400)
    phases = ("pool", "connect", "write", "read")
    limited = copy(request)
    limited.stream = request.stream
    timeout = {it: min(given.get(it) or seconds, seconds) for it in phases}
    limited.extensions = {**request.extensions, "timeout": timeout}
    return limited


def _is_stream(response: httpx.Response) -> bool:
    media_type: str = response.headers.get("content-type", "")
    return response.is_success and media_type.lower().startswith(_STREAMS)
