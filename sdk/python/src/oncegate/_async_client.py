"""The asyncio client."""

import asyncio
import functools
import inspect
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, ParamSpec, Self, TypeVar, Unpack

from . import _background, _transactions
from ._batcher import ITEMS_MAX, Batcher
from ._failures import consume
from ._grant import Grant, as_current
from ._job import Job, Outcome, RunOptions, check_surroundings, with_serializer
from ._journal.core.finish import Declared
from ._journal.hosts.context import slot_of
from ._keys import Key
from ._protocol import Lease, Protocol
from ._running import current_owner
from ._transport import HttpTransport, Transport
from .journal._api import declaration

P = ParamSpec("P")
T = TypeVar("T")
Payload = TypeVar("Payload")


class AsyncClient:
    """An asyncio client. Event loops and threads can share it. See `Client` for the arguments."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        api_key: str,
        *,
        timeout: float = 30,
        request_timeout: float = 4,
        ssl_context: ssl.SSLContext | None = None,
    ) -> None:
        if not (timeout > 0 and request_timeout > 0):
            raise ValueError("timeout and request_timeout must be positive")
        self._transport: Transport = HttpTransport(endpoints, api_key, ssl_context)
        self._protocol = Protocol(self._transport.send, timeout, request_timeout)
        _transactions.listen()

    async def run(
        self,
        operation: str,
        key: Key,
        payload: object,
        work: Callable[[Grant], Awaitable[T]],
        **options: Unpack[RunOptions],
    ) -> T:
        """Like `Client.run`. Cancelling the work leaves its outcome unknown."""
        return (await self.execute(operation, key, payload, work, **options)).value

    async def execute(
        self,
        operation: str,
        key: Key,
        payload: object,
        work: Callable[[Grant], Awaitable[T]],
        **options: Unpack[RunOptions],
    ) -> Outcome[T]:
        """Like `run`, and also tells whether the result was replayed."""
        check_surroundings(self._protocol, options)
        declared = await declaration(options.get("journal"))
        job = Job(self._protocol, operation, key, payload, with_serializer(options, work), declared)
        return unwrap(await _run(job, work))

    async def run_batch(
        self,
        operation: str,
        items: Iterable[tuple[Key, Payload]],
        work: Callable[[Grant, Payload], Awaitable[T]],
        **options: Unpack[RunOptions],
    ) -> list[T | Exception]:
        """Like `Client.run_batch`, but the work of up to 256 items runs concurrently."""
        return values(await self.execute_batch(operation, items, work, **options))

    async def execute_batch(
        self,
        operation: str,
        items: Iterable[tuple[Key, Payload]],
        work: Callable[[Grant, Payload], Awaitable[T]],
        **options: Unpack[RunOptions],
    ) -> list[Outcome[T] | Exception]:
        """Like `run_batch`, and also tells which results were replayed."""
        check_surroundings(self._protocol, options)
        protocol, options = self._batching(), with_serializer(options, work)

        async def run_item(key: Key, payload: Payload) -> Outcome[T] | Exception:
            try:
                job = Job(protocol, operation, key, payload, options, declared)
                return await _run(job, lambda grant: work(grant, payload))
            except Exception as error:
                return error

        outcomes: list[Outcome[T] | Exception] = []
        remaining = iter(items)
        while chunk := list(islice(remaining, ITEMS_MAX)):
            declared = await declaration(options.get("journal"))
            outcomes += await asyncio.gather(*(run_item(*item) for item in chunk))
        consume(outcomes)
        return outcomes

    def idempotent(
        self,
        operation: str,
        *,
        key: Callable[..., Key],
        payload: Callable[..., object] | None = None,
        on_replay: Callable[[Any], object] | None = None,
        **options: Unpack[RunOptions],
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        """Like `Client.idempotent`, for a coroutine function. `on_replay` may be one too."""

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
            own = with_serializer(options, function)

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
                async def work(grant: Grant) -> T:
                    with as_current(grant):
                        return await function(*args, **kwargs)

                call = inspect.signature(function).bind(*args, **kwargs)
                outcome = await self.execute(operation, *describe(call, key, payload), work, **own)
                if outcome.replayed and on_replay:
                    pending = on_replay(outcome.value)
                    if inspect.isawaitable(pending):
                        await pending
                return outcome.value

            return wrapper

        return decorate

    async def aclose(self) -> None:
        """Like `Client.close`."""
        await asyncio.wrap_future(_background.submit(self._close(current_owner())))

    async def __aenter__(self) -> Self:
        self._protocol.reopen()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _batching(self) -> Protocol:
        return replace(self._protocol, send=Batcher(self._transport).send)

    async def _close(self, closer: object) -> None:
        await self._protocol.drain(closer)
        self._protocol.recovery.get().cancel()
        await self._transport.aclose()


def describe(
    call: inspect.BoundArguments, key: Callable[..., Key], payload: Callable[..., object] | None
) -> tuple[Key, object]:
    """Return the key and payload of a decorated call, however its arguments were spelled."""
    call.apply_defaults()
    named = {name: value for name, value in call.arguments.items() if name not in ("self", "cls")}
    return key(*call.args, **call.kwargs), payload(*call.args, **call.kwargs) if payload else named


def unwrap(outcome: Outcome[T] | Exception) -> Outcome[T]:
    if isinstance(outcome, Exception):
        consume([outcome])
        raise outcome
    return outcome


def values(outcomes: list[Outcome[T] | Exception]) -> list[T | Exception]:
    return [it if isinstance(it, Exception) else it.value for it in outcomes]


async def _run(job: Job, work: Callable[[Grant], Awaitable[T]]) -> Outcome[T] | Exception:
    with job:
        lease = await job.begin()
        if not isinstance(lease, Lease):
            return job.replay(lease)
        try:
            with job.working(lease):
                pending = work(lease.grant)
                result = job.convert(await pending if inspect.isawaitable(pending) else pending)
        except Exception as error:
            await slot_of(lease.grant).finish(Declared(job.status(error)))
            report = job.fail(lease, error)
        else:
            await slot_of(lease.grant).finish(Declared(200))
            report = job.complete(lease, result)
        outcome: Outcome[T] | Exception = await asyncio.wrap_future(report)
        return outcome
