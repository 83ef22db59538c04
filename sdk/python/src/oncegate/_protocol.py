"""Retries, the lease margin and renewal. Coroutines here run on the background thread."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ._background import PerProcess
from ._errors import JsonObject, OncegateError, UnavailableError, from_problem
from ._grant import Grant, now
from ._json import encode
from ._recovery import Recovery, log
from ._running import Running
from ._transport import Reply

# No operation stores a larger body.
BODY_MAX = 1 << 20
_REQUEST_MAX = 2 << 20
# The end of a lease is not used: twice the cluster's clock skew limit, plus a short pause.
_LEASE_MARGIN = 1.25


@dataclass(frozen=True)
class Protocol:
    send: Callable[[str, bytes, float], Awaitable[Reply]]
    timeout: float
    request_timeout: float
    prefix: str = ""
    recovery: PerProcess[Recovery] = field(default_factory=lambda: PerProcess(Recovery))
    running: PerProcess[Running] = field(default_factory=lambda: PerProcess(Running))
    is_durable: bool = True
    """Whether records outlast the process, which those of a client for tests do not."""

    async def call(
        self,
        path: str,
        body: bytes,
        deadline: float | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> tuple[JsonObject, float]:
        """Resend a call unchanged until it is decided. Return its response and send time."""
        if len(body) > _REQUEST_MAX:
            raise OncegateError("the request exceeds 2 MiB", {"code": "body-too-large"})
        deadline, backoff = deadline or now() + self.timeout, 0.05
        explained: UnavailableError | None = None
        while True:
            sent = now()
            try:
                timeout = min(self.request_timeout, deadline - sent)
                reply = await self.send(self.prefix + path, body, timeout)
                if reply.status >= 300:
                    raise from_problem(reply.body, reply.retry_after)
                return reply.body, sent
            except UnavailableError as error:
                # A try that the deadline cut short says less than an earlier one.
                if error.problem or not explained or not (explained.problem or _is_due(deadline)):
                    explained = error
                wait = random.uniform(backoff / 2, backoff)
                if error.problem.get("status") == 429:
                    wait += error.retry_after or 0
                if now() + wait >= deadline or not is_wanted():
                    raise explained from explained.__cause__
            await asyncio.sleep(wait)
            backoff = min(2 * backoff, 1)

    def reopen(self) -> None:
        """A host such as Mangum starts and stops its application for every request."""
        self.running.get().is_closed = False

    async def drain(self, closer: object = None) -> None:
        """Give unused claims a last chance to be released. A closer also waits for running work."""
        deadline = now() + 2 * self.request_timeout
        if closer is not None:
            await self.running.get().close(closer, deadline)
        try:
            await self.recovery.get().wait(None, deadline)
        except UnavailableError as error:
            log.warning("keys may become indeterminate: %s", error)


def _is_due(deadline: float) -> bool:
    return now() > deadline - 0.05


def proof(name: JsonObject, granted: JsonObject) -> JsonObject:
    """The fields that identify a grant in later calls."""
    if "handle" in granted:
        return {"handle": granted["handle"]}
    return name | {"fence": granted["fence"], "token": granted["token"]}


class Lease:
    """A grant that is renewed until `renewal` is cancelled."""

    def __init__(self, protocol: Protocol, name: JsonObject, body: JsonObject, sent: float) -> None:
        self.body, self.proof = body, proof(name, body)
        self.grant = Grant(body["fence"], body["attempt_no"], _valid_until(body, sent))
        self.grant.journal = body.get("journal")
        self._protocol = protocol
        self.renewal = asyncio.create_task(self._renew())

    async def report(self, path: str, outcome: JsonObject) -> JsonObject:
        # A report outlasts its claim if the caller is cancelled.
        end = self._protocol.running.get().add()
        try:
            return (await self._protocol.call(path, encode(self.proof | outcome)))[0]
        finally:
            end.cancel()

    async def _renew(self) -> None:
        request = encode(self.proof | {"lease": f"{self.body['lease_ms']}ms"})
        valid_until = self.grant._valid_until
        while True:
            interval = max((valid_until - now()) / 3, 0.1)
            await asyncio.sleep(interval)
            try:
                # The short deadline leaves time to try another endpoint.
                reply = await self._protocol.call("/renew", request, now() + max(interval, 1))
            except UnavailableError:
                continue
            except OncegateError:
                self.grant._has_ended = True
                return
            valid_until = _valid_until(*reply)
            if not self.grant.lease_lost:
                self.grant._valid_until = valid_until


def _valid_until(body: JsonObject, sent: float) -> float:
    return sent + float(body["lease_expires_in_ms"]) / 1000 - _LEASE_MARGIN
