"""What oncegate and etcd have in common here: numbered processes in their regions."""

import asyncio
import base64
import os
import random
import signal
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import NamedTuple

from .cgroup import Cgroup, Limits
from .files import API_KEY
from .network import REGIONS, subnet
from .process import Process
from .testbed import Site, Testbed
from .wire import Address, Response, until

__all__ = ["Order", "Site", "Store", "region_of"]


class Order(NamedTuple):
    """What a client requests from the API."""

    key: str
    handler_seconds: float
    response_bytes: int
    is_dropped: bool = False  # The API charges, and then closes the connection.
    padding_bytes: int = 0  # Enlarges the request.
    path: str = "/payments"
    api_key: str = API_KEY

    def body(self) -> dict[str, object]:
        # The padding hardly compresses, and is the same in every retry.
        noise = random.Random(self.key).randbytes(self.padding_bytes * 3 // 4)
        return {**self._asdict(), "padding": base64.b64encode(noise).decode()}


def region_of(process: int, placement: str = REGIONS) -> str:
    return placement[(process - 1) % len(placement)]


class Store(Testbed, ABC):
    """`async with` starts the store on a new network, and finally removes both."""

    def __init__(self, site: Site, nodes: int, placement: str = REGIONS) -> None:
        super().__init__(site, "".join(sorted(set(placement))))
        self._placement = placement
        self.nodes = list(range(1, nodes + 1))
        self.running: dict[int, Process] = {}
        self.cgroups: dict[int, Cgroup] = {}

    @abstractmethod
    def command(self, process: int) -> list[str]: ...

    @abstractmethod
    async def leaders(self) -> list[int] | None:
        """The node that leads each shard, unless the cluster is still forming or changing."""

    @abstractmethod
    async def attempt(self, region: str, order: Order) -> Response:
        """Send a payment once."""

    async def __aexit__(self, *_: object) -> None:
        async with self.cleanup:
            await asyncio.gather(*(self.stop(process, signal.SIGKILL) for process in self.running))

    def region_of(self, process: int) -> str:
        return region_of(process, self._placement if process in self.nodes else self.regions)

    def address(self, process: int, port: int) -> Address:
        region = self.region_of(process)
        return Address(self.network.namespaces[region], f"{subnet(region)}.{process}", port)

    def log(self, process: int) -> Path:
        return self.folder / f"{process}.log"

    async def start(self, process: int, output: int | None = None) -> None:
        """Start a process that writes to its log, or else to the file descriptor `output`."""
        command = self.network.namespaces[self.region_of(process)].command(*self.command(process))
        if process in self.cgroups:
            command = self.cgroups[process].command(*command)

        child = Process(command, self.log(process), os.environ)
        await child.start(output)
        self.running[process] = child

    async def stop(self, process: int, how: signal.Signals) -> None:
        await self.running[process].stop(how)
        del self.running[process]

    def limit(self, process: int, limits: Limits) -> None:
        """Limit a process from now on. It sizes its threads and buffers only when it starts."""
        self.cgroups[process] = self.new_cgroup(limits)
        if process in self.running:
            self.cgroups[process].add(self.running[process].pid)

    def check_running(self) -> None:
        for child in self.running.values():
            child.check_running()

    def running_in(self, region: str) -> list[int]:
        return [process for process in self.running if self.region_of(process) == region]

    async def settle(self, seconds: float, regions: str = REGIONS) -> None:
        """Wait until every leader is in one of `regions`, and none has moved for `seconds`."""
        seen = None
        since = time.monotonic()

        async def is_settled() -> bool:
            nonlocal seen, since
            self.check_running()
            leaders = await self.leaders()
            is_placed = leaders and all(self.region_of(node) in regions for node in leaders)
            if not is_placed or leaders != seen:
                seen = leaders
                since = time.monotonic()
            return time.monotonic() - since >= seconds

        await until("the leaders to settle", is_settled)
