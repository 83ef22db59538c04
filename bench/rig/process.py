"""A program that the rig runs, with its workers."""

import asyncio
import os
import re
import signal
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from .wire import Address, is_listening, until


class Process:
    def __init__(self, command: Sequence[str], log: Path, env: Mapping[str, str]) -> None:
        self._command = command
        self._env = env
        self.log = log

    @property
    def pid(self) -> int:
        return self._child.pid

    @property
    def returncode(self) -> int | None:
        return self._child.returncode

    async def start(self, output: int | None = None) -> None:
        """Start it, or start it again. It writes to its log, or else to the descriptor `output`."""
        # Linux shares the processors between sessions first, so each process gets its own.
        with self.log.open("a") as log:
            self._child = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output or log,
                stderr=output or log,
                cwd=self.log.parent,
                env=self._env,
                start_new_session=True,
            )

    def send_signal(self, how: signal.Signals, with_workers: bool = False) -> None:
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(-self.pid if with_workers else self.pid, how)

    async def wait(self) -> int:
        return await self._child.wait()

    async def wait_listening(self, address: Address) -> None:
        async def has_started() -> bool:
            self.check_running()
            return await is_listening(address)

        await until(f"{self.log.stem} to listen on {address}", has_started)

    async def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        # A killed server cannot stop its workers.
        self.send_signal(how, with_workers=how == signal.SIGKILL)
        await self.wait()

    def check_running(self) -> None:
        if self.returncode is not None:
            last_words = self.log.read_text(errors="replace")[-1500:]
            raise RuntimeError(f"process {self.log.stem} has exited: {last_words}")

    def anonymous_bytes(self) -> int:
        """The memory that the kernel cannot reclaim. Zero once the process has exited."""
        with suppress(OSError):
            if found := re.search(
                r"RssAnon:\s*(\d+)", Path(f"/proc/{self.pid}/status").read_text()
            ):
                return int(found[1]) * 1024
        return 0


def cpu_seconds(processes: Iterable[Process]) -> float:
    """The CPU time so far of running processes, and of their children."""
    pids = {process.pid for process in processes}
    ticks = 0
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has ended.
            fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            parent = int(fields[1])
            if int(folder.name) in pids or parent in pids:
                # These are the user and system times of the process and of its ended children.
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
