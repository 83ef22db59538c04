"""What the journal needs from a database driver.

The journal's logic is written once, as coroutines. With a blocking driver they never suspend, so
`run_blocking` completes them on the caller's thread, without an event loop.
"""

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, NamedTuple, TypeVar, cast
from weakref import WeakValueDictionary

from .dialects import Dialect, translate
from .host import Change, Writes
from .mariadb import without_temporary_file

T = TypeVar("T")


class Result(NamedTuple):
    changed: int
    rows: list[tuple[Any, ...]]


class Connection(ABC):
    dialect: Dialect
    placeholder = "%s"
    session: object = None
    """The driver's own connection, if it is known."""
    is_exclusive = False
    """Whether no other statement can come between two consecutive ones of the journal.

    PostgreSQL turns a COMMIT into a silent rollback only after a failed statement. On such a
    connection, a COMMIT that follows a successful statement therefore needs no confirmation.
    """

    async def run(self, statement: str, values: Mapping[str, object]) -> Result:
        text, arguments = self.bind(statement, values)
        try:
            return await self.send(text, arguments)
        except Exception as error:
            substitute = without_temporary_file(text, error)
            if substitute is None:
                raise
        return await self.send(substitute, arguments)

    def bind(self, statement: str, values: Mapping[str, object]) -> tuple[str, tuple[object, ...]]:
        text, names = translate(statement, self.dialect, self.placeholder)
        return text, tuple(values[name] for name in names)

    @abstractmethod
    async def send(self, text: str, values: tuple[object, ...]) -> Result:
        """Execute SQL that has this driver's placeholders."""

    @abstractmethod
    def autocommit(self) -> AbstractAsyncContextManager[None]:
        """Each statement in the block commits by itself."""

    @abstractmethod
    def transaction(self) -> AbstractAsyncContextManager[Any]:
        """The block is one transaction. Yields the object that the application works with."""

    @abstractmethod
    def working(self, native: Any) -> AbstractAsyncContextManager[list[Change]]:
        """Surrounds the application's part of a transaction, and lists what it leaves elsewhere."""

    @abstractmethod
    def watch_writes(self, is_recorded: bool, is_async: bool) -> Writes:
        """Is called in the thread or task that then runs the work of a transaction with calls."""

    def has_unflushed(self, native: Any) -> bool:
        return False

    async def flush(self, native: Any) -> None:
        """Send what an ORM has held back, so that a constraint fails before the next call."""
        return


class Pipelining(Connection):
    """A connection to PostgreSQL that can send COMMIT together with other statements."""

    has_reached_commit = False
    """Whether the statement before COMMIT has succeeded, even if `commit_between` has raised."""

    @property
    @abstractmethod
    def can_pipeline(self) -> bool: ...

    @abstractmethod
    async def commit_between(self, last: str, check: str, values: Mapping[str, object]) -> Result:
        """Send `last`, COMMIT and `check` in one round trip, and return the result of `check`."""


Connect = Callable[[], AbstractAsyncContextManager[Connection]]


async def run_alone(connect: Connect, statement: str, values: Mapping[str, object]) -> Result:
    """Run and commit one statement. No connection is held while a provider is called."""
    async with connect() as connection, connection.autocommit():
        return await connection.run(statement, values)


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as done:
        return cast(T, done.value)
    coroutine.close()
    raise TypeError("an asynchronous database needs AsyncJournal")


async def pause(seconds: float, is_async: bool) -> None:
    if is_async:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)


class Turns:
    """Lets one thread or one task at a time use a resource, in a blocking or an asyncio journal."""

    def __init__(self, is_async: bool) -> None:
        self._is_async = is_async
        self._threads = threading.Lock()
        self._tasks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    def take(self) -> AbstractAsyncContextManager[object]:
        if self._is_async:
            return self._tasks.setdefault(asyncio.get_running_loop(), asyncio.Lock())
        return entered(self._threads)


async def resolved(value: Any) -> Any:
    """The result of a method that is a coroutine function in the driver's asyncio variant."""
    return await value if inspect.isawaitable(value) else value


@asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    """Enter a context manager of either kind."""
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value
