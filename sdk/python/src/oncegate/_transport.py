"""Sends single HTTP requests, and moves to the next endpoint when one fails."""

import asyncio
import ssl
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, Protocol

import httpx

from ._background import PerProcess
from ._errors import JsonObject, UnavailableError


class Reply(NamedTuple):
    status: int
    body: JsonObject
    retry_after: float | None


class Transport(Protocol):
    async def send(self, path: str, body: bytes, timeout: float) -> Reply: ...

    async def aclose(self) -> None: ...


class HttpTransport:
    def __init__(
        self, endpoints: str | Sequence[str], api_key: str, ssl_context: ssl.SSLContext | None
    ) -> None:
        urls = [endpoints] if isinstance(endpoints, str) else list(endpoints)
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError("endpoints must be one or more http:// or https:// URLs")
        if not (api_key.strip() and api_key.isascii() and api_key.isprintable()):
            raise ValueError("api_key must be printable ASCII and not empty")
        self._endpoints = [url.rstrip("/") for url in urls]
        self._current = 0
        create = partial(
            httpx.AsyncClient,
            headers={
                "authorization": f"Bearer {api_key.strip()}",
                "content-type": "application/json",
            },
            verify=ssl_context or True,
            timeout=None,
            # A renewal must not wait for a connection behind new claims.
            limits=httpx.Limits(max_connections=None, max_keepalive_connections=32),
        )
        self._http = PerProcess(create)

    async def send(self, path: str, body: bytes, timeout: float) -> Reply:
        index = self._current
        url = f"{self._endpoints[index]}/v1/claims{path}"
        try:
            async with asyncio.timeout(timeout):
                reply = _parse(await self._http.get().post(url, content=body))
        except (httpx.HTTPError, OSError, ValueError) as error:
            self._fail_over(index)
            raise UnavailableError(f"{url}: {_explain(error)}") from error
        if reply.status >= 500 or any(it["status"] >= 500 for it in reply.body.get("results", [])):
            self._fail_over(index)
        return reply

    def _fail_over(self, failed: int) -> None:
        if self._current == failed:
            self._current = (failed + 1) % len(self._endpoints)

    async def aclose(self) -> None:
        if http := self._http.take():
            await http.aclose()


def _explain(error: BaseException) -> str:
    """Name the operating system's or TLS library's error, which httpx hides in the chain."""
    if isinstance(error, TimeoutError):
        return "no response in time"
    innermost: BaseException = error
    cause: BaseException | None = error
    while cause := cause and (cause.__cause__ or cause.__context__):
        cause = cause.exceptions[0] if isinstance(cause, BaseExceptionGroup) else cause
        # The TLS library raises these two in normal operation.
        is_routine = isinstance(cause, ssl.SSLWantReadError | ssl.SSLWantWriteError)
        innermost = cause if isinstance(cause, OSError) and not is_routine else innermost
    return f"{type(innermost).__name__}: {innermost}"


def _parse(response: httpx.Response) -> Reply:
    try:
        body = response.json()
    except ValueError:
        body = None
    expected = ("state", "results") if response.is_success else ("retryable",)
    if not isinstance(body, dict) or body.keys().isdisjoint(expected):
        raise ValueError(f"HTTP {response.status_code} is not a response of the claims API")
    wait = response.headers.get("retry-after", "")
    return Reply(response.status_code, body, int(wait) if wait.isdecimal() else None)
