"""A private network and a folder, and the programs that run there."""

import asyncio
import os
import shutil
import signal
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

from .cgroup import Cgroup, Limits
from .network import REGIONS, ROUND_TRIPS, Host, Network
from .process import Process
from .wire import Address

LOOPBACK = "127.0.0.1"


@dataclass(frozen=True)
class Site:
    """Where a testbed is."""

    name: str  # Begins the name of its folder.
    logs: Path | None = None  # Keeps the folder in this directory, apart from its `data`.
    round_trips: Sequence[float] = ROUND_TRIPS
    host: Host = Host.BBR
    network: Network | None = None  # Shares another testbed's, which must outlive this one.


class Testbed:
    """`async with` creates it, and finally ends its programs and removes it."""

    def __init__(self, site: Site, regions: str = REGIONS[0]) -> None:
        self.site = site
        self.regions = regions
        self.cleanup = AsyncExitStack()

    async def prepare(self) -> None:
        """Start the processes that a subclass always has, and wait until they serve."""

    async def __aenter__(self) -> Self:
        site = self.site
        self.folder = Path(tempfile.mkdtemp("", f"{site.name}-", site.logs)).resolve()
        discarded = self.folder / "data" if site.logs else self.folder

        # On the event loop, these steps would stall the clients of every other testbed.
        remove = partial(shutil.rmtree, discarded, ignore_errors=True)
        self.cleanup.push_async_callback(asyncio.to_thread, remove)

        try:
            self.network = site.network or await asyncio.to_thread(
                Network, site.round_trips, site.host, self.regions
            )
            if not site.network:
                self.cleanup.push_async_callback(asyncio.to_thread, self.network.close)
            await self.prepare()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.cleanup.aclose()

    def beside(self, name: str) -> Site:
        """The site for another testbed, such as a cluster, on this network."""
        return Site(f"{self.site.name}-{name}", self.site.logs, network=self.network)

    def loopback(self, port: int, region: str = REGIONS[0]) -> Address:
        return Address(self.network.namespaces[region], LOOPBACK, port)

    def new_cgroup(self, limits: Limits) -> Cgroup:
        cgroup = Cgroup(limits)
        self.cleanup.callback(cgroup.close)
        return cgroup

    async def spawn(
        self,
        name: str,
        command: Sequence[str],
        *,
        port: int | None = None,
        region: str = REGIONS[0],
        env: Mapping[str, str] | None = None,
        limits: Limits | None = None,
        output: int | None = None,
        ends_with: signal.Signals = signal.SIGKILL,
    ) -> Process:
        """Start a program that logs to NAME.log, and wait until it listens on a loopback `port`."""
        command = self.network.namespaces[region].command(*command)
        if limits:
            command = self.new_cgroup(limits).command(*command)

        process = Process(command, self.folder / f"{name}.log", self._environment(env))
        await process.start(output)
        self.cleanup.push_async_callback(process.stop, ends_with)

        if port:
            await process.wait_listening(self.loopback(port, region))
        return process

    async def output(
        self, *words: str, region: str = REGIONS[0], env: Mapping[str, str] | None = None
    ) -> str:
        """Run a program to its end, and return what it has printed."""
        child = await asyncio.create_subprocess_exec(
            *self.network.namespaces[region].command(*words),
            cwd=self.folder,
            env=self._environment(env),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            output, errors = await child.communicate()
        finally:
            with suppress(ProcessLookupError):
                child.kill()

        if child.returncode:
            raise RuntimeError(f"{' '.join(words)}: {(output + errors).decode()[-3000:]}")
        return output.decode()

    def _environment(self, own: Mapping[str, str] | None) -> dict[str, str]:
        """A program inherits no settings, such as a proxy or a collector of traces."""
        return {"PATH": os.environ["PATH"], "HOME": str(self.folder), **(own or {})}
