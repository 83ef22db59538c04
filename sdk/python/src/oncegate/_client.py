"""The blocking client: the protocol runs on a background thread, the work on the caller's."""

import functools
import inspect
import ssl
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Self, Unpack

from . import _background
from ._async_client import AsyncClient, P, Payload, T, describe, unwrap, values
from ._batcher import ITEMS_MAX
from ._failures import consume
from ._grant import Grant, as_current
from ._job import Outcome, RunOptions, with_serializer
from ._keys import Key
from ._runner import Runner, Termination
from ._running import current_owner


class Client:
    """A blocking client. It is safe to share between threads and to create before a fork.

    Args:
        endpoints: API URLs of the cluster, tried in order.
        api_key: A key with `use = ["claims"]`.
        timeout: Seconds to keep retrying a claim or a completion. It does not limit the work.
        request_timeout: Seconds to wait for one endpoint.
        ssl_context: For a private CA or a client certificate.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        api_key: str,
        *,
        timeout: float = 30,
        request_timeout: float = 4,
        ssl_context: ssl.SSLContext | None = None,
    ) -> None:
        self._client = AsyncClient(
            endpoints,
            api_key,
            timeout=timeout,
            request_timeout=request_timeout,
            ssl_context=ssl_context,
        )

    def run(
        self,
        operation: str,
        key: Key,
        payload: object,
        work: Callable[[Grant], T],
        **options: Unpack[RunOptions],
    ) -> T:
        """Call `work` at most once for `key`, and return the same result on every run.

        The result is restored to the return annotation of `work`. Without an annotation or a
        serializer it has its JSON form, in which a `Decimal` is a string and a dataclass a dict.

        An exception from `work` propagates. It leaves the outcome unknown, unless it is a
        `NothingSent` or `FinalError`, or is listed in `release_on` or `final_on`. Other failures
        raise a subclass of `OncegateError`.

        The work must be over when it returns. A result that JSON cannot hold, such as a generator
        or a future, raises `SerializationError`, and leaves the outcome unknown.
        """
        return self.execute(operation, key, payload, work, **options).value

    def execute(
        self,
        operation: str,
        key: Key,
        payload: object,
        work: Callable[[Grant], T],
        **options: Unpack[RunOptions],
    ) -> Outcome[T]:
        """Like `run`, and also tells whether the result was replayed."""
        _require_blocking(work)
        runner = Runner(self._client._protocol, lambda grant, _: work(grant), Termination())
        [outcome] = runner.run([(key, payload)], operation, with_serializer(options, work))
        return unwrap(outcome)

    def run_batch(
        self,
        operation: str,
        items: Iterable[tuple[Key, Payload]],
        work: Callable[[Grant, Payload], T],
        **options: Unpack[RunOptions],
    ) -> list[T | Exception]:
        """Run each `(key, payload)` like `run`, with batched requests and one `work` at a time.

        Returns each item's result or exception, in order. If the batch is interrupted, items that
        have not started are released. On the main thread, that includes an unhandled SIGTERM.
        """
        return values(self.execute_batch(operation, items, work, **options))

    def execute_batch(
        self,
        operation: str,
        items: Iterable[tuple[Key, Payload]],
        work: Callable[[Grant, Payload], T],
        **options: Unpack[RunOptions],
    ) -> list[Outcome[T] | Exception]:
        """Like `run_batch`, and also tells which results were replayed."""
        _require_blocking(work)
        protocol, remaining = self._client._batching(), iter(list(items))
        outcomes: list[Outcome[T] | Exception] = []
        with Termination() as termination:
            while chunk := list(islice(remaining, ITEMS_MAX)):
                runner = Runner(protocol, work, termination)
                outcomes += runner.run(chunk, operation, with_serializer(options, work))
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
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Decorate a function so that its calls go through `run`.

        `key` and `payload` receive the function's arguments. The default payload is all arguments
        by name, including defaults, so after a change of parameters, earlier keys raise
        `KeyReusedError`. `on_replay` receives each replayed result. Inside the function,
        `current_grant()` returns the grant.
        """

        def decorate(function: Callable[P, T]) -> Callable[P, T]:
            _require_blocking(function)
            _require_blocking(on_replay)
            own = with_serializer(options, function)

            @functools.wraps(function)
            def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
                def work(grant: Grant) -> T:
                    with as_current(grant):
                        return function(*args, **kwargs)

                call = inspect.signature(function).bind(*args, **kwargs)
                outcome = self.execute(operation, *describe(call, key, payload), work, **own)
                if outcome.replayed and on_replay:
                    on_replay(outcome.value)
                return outcome.value

            return wrapper

        return decorate

    def close(self) -> None:
        """Refuse new runs, and wait briefly for running work and the release of unused claims."""
        if _background.is_started():
            _background.submit(self._client._close(current_owner())).result()
        else:
            self._client._protocol.running.get().is_closed = True

    def __enter__(self) -> Self:
        self._client._protocol.reopen()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _require_blocking(function: object) -> None:
    if inspect.iscoroutinefunction(function):
        raise TypeError("Client cannot run a coroutine function; use AsyncClient")
