"""The events. Each strikes region A on entry, and is repaired on exit."""

import asyncio
import signal
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import NamedTuple

from rig.cluster import PEER_PORT

from .apis import State
from .scene import GATEWAYS, WITH_BACKUP, Scene, Stream

ALL_OF_A = (*GATEWAYS["A"][:2], *WITH_BACKUP)

# The first gateway of each load balancer, which Caddy prefers.
FIRST_OF_A = (GATEWAYS["A"][0], WITH_BACKUP[0])


class Event(NamedTuple):
    title: str
    fault: Callable[[Scene], AbstractAsyncContextManager[None]]
    gateways: Collection[int] = ALL_OF_A  # Traffic must leave the API behind these, and return.

    def has_clients(self, stream: Stream) -> bool:
        """A lost region takes its load balancer with it."""
        return stream.is_global or self.fault is not lost_region

    def can_move(self, stream: Stream) -> bool:
        """nginx has no health checks, so it cannot tell that a gateway is cut off."""
        return stream.is_global or stream.kind != "nginx" or self.fault is not cut_off


@asynccontextmanager
async def api_down(scene: Scene) -> AsyncIterator[None]:
    scene.apis["A"].kill()
    yield
    await scene.apis["A"].start()


@asynccontextmanager
async def api_hangs(scene: Scene) -> AsyncIterator[None]:
    scene.apis["A"].state = State.HANGS
    yield
    scene.apis["A"].kill()
    await scene.apis["A"].start()


@asynccontextmanager
async def api_refuses(scene: Scene) -> AsyncIterator[None]:
    scene.apis["A"].state = State.REFUSES
    yield
    scene.apis["A"].state = State.WORKS


@asynccontextmanager
async def killed(scene: Scene, processes: Collection[int] = FIRST_OF_A) -> AsyncIterator[None]:
    await asyncio.gather(*(scene.cluster.stop(process, signal.SIGKILL) for process in processes))
    yield
    for process in processes:
        await scene.cluster.start(process)


@asynccontextmanager
async def cut_off(scene: Scene) -> AsyncIterator[None]:
    """Only the cluster's own traffic is dropped, so clients still reach the gateways."""
    scene.cluster.network.around("A").silence(PEER_PORT)
    yield
    scene.cluster.heal()


@asynccontextmanager
async def broken_link(scene: Scene) -> AsyncIterator[None]:
    scene.cluster.network.between("A", "B").cut()
    yield
    scene.cluster.heal()


@asynccontextmanager
async def lost_region(scene: Scene) -> AsyncIterator[None]:
    # The links go first, so that no reset tells the other regions.
    scene.cluster.network.around("A").cut()
    balancers = [balancer.process for balancer in scene.balancers if balancer.region == "A"]
    await asyncio.gather(*(balancer.stop() for balancer in balancers))

    async with api_down(scene), killed(scene, ALL_OF_A):
        yield

    for balancer in balancers:
        await balancer.start()
    scene.cluster.heal()


EVENTS = {
    "api-down": Event("The API is down", api_down),
    "api-hangs": Event("The API hangs", api_hangs),
    "api-503": Event("The API answers 503", api_refuses),
    "killed": Event("One of two gateways is killed", killed, FIRST_OF_A),
    "cut-off": Event("The gateways are cut off", cut_off),
    "lost": Event("The region is lost", lost_region),
    "link": Event("The link to B breaks", broken_link, ()),
}
