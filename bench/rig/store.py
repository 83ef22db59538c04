"""What oncegate and etcd have in common here: processes in three regions, and their network."""

import asyncio
import shutil
import signal
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Self

from .network import REGIONS, ROUND_TRIPS, Host, Network, subnet
from .wire import Address, Response, until


@dataclass(frozen=True)
class Site:
    """Where a store runs."""

    name: str  # Begins the name of its folder.
    logs: Path | None = None  # Keeps the folder in this directory.
    round_trips: Sequence[float] = ROUND_TRIPS
    host: Host = Host.BBR


class Order(NamedTuple):
    """What a client requests from the API."""

    key: str
    handler_seconds: float
    response_bytes: int
    is_dropped: bool = False  # The API charges, and then closes the connection.


def region_of(process: int) -> str:
    return REGIONS[(process - 1) % len(REGIONS)]


class Store(ABC):
    """`async with` starts the store on a new network, and finally removes both."""

    def __init__(self, site: Site, nodes: int) -> None:
        self.site = site
        self.nodes = list(range(1, nodes + 1))
        self.running: dict[int, asyncio.subprocess.Process] = {}
        self.cleanup = ExitStack()

    @abstractmethod
    async def prepare(self) -> None:
        """Start every process, and wait until the store serves."""

    @abstractmethod
    def command(self, process: int) -> list[str]: ...

    @abstractmethod
    async def leaders(self) -> list[int] | None:
        """The node that leads each shard, unless the cluster is still forming or changing."""

    @abstractmethod
    async def attempt(self, region: str, order: Order) -> Response:
        """Send a payment once."""

    async def __aenter__(self) -> Self:
        self.folder = Path(tempfile.mkdtemp("", f"{self.site.name}-", self.site.logs)).resolve()
        discarded = self.folder / "data" if self.site.logs else self.folder
        self.cleanup.callback(shutil.rmtree, discarded, ignore_errors=True)

        try:
            self.network = Network(self.site.round_trips, self.site.host)
            self.cleanup.callback(self.network.close)
            await self.prepare()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        with self.cleanup:
            await asyncio.gather(*(self.stop(process, signal.SIGKILL) for process in self.running))

    def address(self, process: int, port: int) -> Address:
        region = region_of(process)
        return Address(self.network.namespaces[region], f"{subnet(region)}.{process}", port)

    def log(self, process: int) -> Path:
        return self.folder / f"{process}.log"

    async def start(self, process: int, output: int | None = None) -> None:
        """Start a process that writes to its log, or else to the file descriptor `output`."""
        command = self.network.namespaces[region_of(process)].command(*self.command(process))

        # Linux shares the processors between sessions first, so each process gets its own.
        with self.log(process).open("a") as log:
            self.running[process] = await asyncio.create_subprocess_exec(
                *command,
                stdout=output or log,
                stderr=output or log,
                cwd=self.folder,
                start_new_session=True,
            )

    async def stop(self, process: int, how: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            self.running[process].send_signal(how)
        await self.running[process].wait()
        del self.running[process]

    def check_running(self) -> None:
        for process, child in self.running.items():
            if child.returncode is not None:
                last_words = self.log(process).read_text(errors="replace")[-400:]
                raise RuntimeError(f"process {process} has exited: {last_words}")

    def running_in(self, region: str) -> list[int]:
        return [process for process in self.running if region_of(process) == region]

    async def settle(self, seconds: float, regions: str = REGIONS) -> None:
        """Wait until every leader is in one of `regions`, and none has moved for `seconds`."""
        seen = None
        since = time.monotonic()

        async def is_settled() -> bool:
            nonlocal seen, since
            self.check_running()
            leaders = await self.leaders()
            is_placed = leaders and all(region_of(node) in regions for node in leaders)
            if not is_placed or leaders != seen:
                seen = leaders
                since = time.monotonic()
            return time.monotonic() - since >= seconds

        await until("the leaders to settle", is_settled)
