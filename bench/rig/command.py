"""The command line that all cases share."""

import argparse
import asyncio
import os
import resource
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from .namespace import become_root

T = TypeVar("T")


def program(name: str) -> Path:
    found = shutil.which(name) or shutil.which(f"./{name}")
    if not found:
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return Path(found).resolve()


def directory(name: str) -> Path:
    try:
        Path(name).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return Path(name).resolve()


def between(least: float, most: float) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not least <= float(text) <= most:
            raise argparse.ArgumentTypeError(f"must be from {least:g} to {most:g}")
        return float(text)

    return number


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


class Help(argparse.RawDescriptionHelpFormatter):
    def _get_help_string(self, action: argparse.Action) -> str | None:
        is_number = type(action.default) in (int, float)
        needs_default = is_number and "default" not in (action.help or "")
        return f"{action.help} (default: %(default)s)" if needs_default else action.help


def parser(case: str, description: str | None, has_jobs: bool = False) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        f"bench/run.sh {case}",
        description=description,
        formatter_class=Help,
    )
    add = parser.add_argument
    binary = os.environ.get("ONCEGATE_BIN")
    add("--binary", type=program, default=binary, required=not binary, help="or $ONCEGATE_BIN")
    add("--logs", type=directory, help="keeps logs and each payment's attempts in this directory")
    if has_jobs:
        add("--jobs", type=int, choices=range(1, 9), default=1, help="clusters at a time")
    return parser


async def in_order(jobs: int, trials: Iterable[Callable[[], Awaitable[T]]]) -> AsyncIterator[T]:
    """Run `jobs` trials at a time, and yield their results in the order given."""
    turns = asyncio.Semaphore(jobs)

    async def take_turn(trial: Callable[[], Awaitable[T]]) -> T:
        async with turns:
            return await trial()

    for task in [asyncio.create_task(take_turn(trial)) for trial in trials]:
        yield await task


def run(case: Coroutine[None, None, bool]) -> None:
    """Run a case, which returns whether it has passed."""
    # Either signal stops the clusters first.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))

    # Thousands of clients wait at once when a cluster stalls.
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))

    # The nodes inherit this priority, so other work on the machine disturbs them less.
    with suppress(PermissionError):
        os.nice(-10)

    try:
        if os.getuid() != 0:
            become_root()
        if not asyncio.run(case):
            sys.exit("a run has missed its target, or was invalid")
    except (RuntimeError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
