"""The events of the table. Each runs on a new cluster whose leaders have settled."""

import asyncio
import itertools
import json
import signal
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from .clients import Clients
from .gate import TOKEN, Gate
from .store import NAMES, REGIONS, Store, region_of, text
from .wire import until

LEAD_IN_SECONDS, HOLD_SECONDS = 3, 30
SLOW_ROUND_TRIP, RECOVERY_SECONDS = 0.6, 20
CUTS, CUT_SECONDS, CUT_PERIOD = 5, 3, 12
MISSED_MEGABYTES, NARROW_MEGABITS = 25, 8
CATCH_UP_SECONDS_MAX = 300
SATURATING_CONNECTIONS = 512

# The targets.
LATENCY_MULTIPLE_MAX, FAILOVER_SECONDS_MAX = 1.15, 4
DELAYING_CUTS, CATCH_UP_MULTIPLE_MAX, P99_MULTIPLE_MAX = 2, 1.5, 2

# While a region is cut off, the others' limit is at most 0.4 s. A longer wait counts as a delay.
DELAY_SECONDS = 1


@dataclass
class Trial:
    """One event in one place, and what it has measured."""

    store: Store
    clients: Clients
    place: tuple[int, ...]
    binary: Path
    writes: int  # How many a client waits for.
    loopback: float  # What a payment waits without distances.

    medians: dict[int, float] = field(default_factory=dict)
    limits: dict[int, float] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    misses: list[str] = field(default_factory=list)

    @property
    def served(self) -> list[int]:
        """The regions whose clients must succeed: all but one that the event itself strikes."""
        return [region for region in REGIONS if (region,) != self.place]

    @property
    def gate(self) -> Gate:
        if not isinstance(self.store, Gate):
            raise TypeError("this event needs oncegate")
        return self.store

    def nearest(self, region: int) -> float:
        links = (self.store.network.directions[region, it] for it in REGIONS if it != region)
        return min(link.round_trip for link in links if link.is_up.is_set())

    def multiple(self, region: int) -> float:
        return (self.medians[region] - self.loopback) / self.limits[region]

    def require(self, is_met: bool, target: str) -> None:
        if not is_met:
            self.misses.append(target)

    def measure(self, since: float) -> None:
        for region in self.served:
            self.medians[region] = statistics.median(self.clients.waits([region], since))
            self.limits[region] = self.writes * self.nearest(region)

    def require_limit(self) -> None:
        # A home keeps its leaders in the region that it prefers, whatever that costs the others.
        if isinstance(self.store, Gate) and self.store.setup.home:
            return
        self.require(max(map(self.multiple, self.served)) <= LATENCY_MULTIPLE_MAX, "latency")

    async def under(self, fault: Callable[[], Awaitable[None]]) -> None:
        """Begin a fault under traffic, hold it, and measure the latency that it leaves."""
        async with self.clients.arriving():
            await asyncio.sleep(LEAD_IN_SECONDS)
            await fault()
            began = time.monotonic()
            await asyncio.sleep(HOLD_SECONDS)
        self.measure(began + RECOVERY_SECONDS)


async def no_fault(trial: Trial) -> None:
    began = time.monotonic()
    async with trial.clients.arriving():
        await asyncio.sleep(HOLD_SECONDS / 2)
    trial.measure(began)
    trial.require_limit()


async def broken_link(trial: Trial) -> None:
    async def cut() -> None:
        for link in trial.store.network.between(*trial.place):
            link.is_up.clear()

    await trial.under(cut)


async def lost_region(trial: Trial) -> None:
    store, (region,) = trial.store, trial.place

    async def lose() -> None:
        # Nobody is told, as after a power cut.
        for link in store.network.around(region):
            link.is_up.clear()
        await asyncio.gather(*(store.stop(it, signal.SIGKILL) for it in store.running_in(region)))

    await trial.under(lose)
    longest = max(trial.clients.waits(trial.served, 0))
    trial.require(longest <= FAILOVER_SECONDS_MAX, "longest wait")


async def slow_region(trial: Trial) -> None:
    async def slow() -> None:
        for link in trial.store.network.around(*trial.place):
            link.round_trip = SLOW_ROUND_TRIP

    await trial.under(slow)
    trial.require_limit()


async def flapping_region(trial: Trial) -> None:
    links, cuts = trial.store.network.around(*trial.place), []
    async with trial.clients.arriving():
        await asyncio.sleep(LEAD_IN_SECONDS)
        for _ in range(CUTS):
            cuts.append(time.monotonic())
            for link in links:
                link.is_up.clear()
            await asyncio.sleep(CUT_SECONDS)
            for link in links:
                link.heal()
            await asyncio.sleep(CUT_PERIOD - CUT_SECONDS)

    # A payment that began shortly before a cut belongs to it.
    starts = [cut - LEAD_IN_SECONDS for cut in cuts]
    longest = [max(trial.clients.waits(trial.served, it, it + CUT_PERIOD)) for it in starts]
    trial.remarks.append(f"Longest wait in each cut: {', '.join(f'{it:.1f}' for it in longest)} s")
    trial.require(max(longest[DELAYING_CUTS:]) <= DELAY_SECONDS, "later cuts")


async def catch_up(gate: Gate, returning: list[int]) -> None:
    """Start nodes, and wait until they have applied what the others had a moment before."""
    others = [node for node in gate.nodes if node not in returning]
    for node in returning:
        await gate.start(node)

    async def has_caught_up() -> bool:
        ahead = [await gate.applied(node) for node in others]
        await asyncio.sleep(1)
        for node in returning:
            own = await gate.applied(node)
            if not own or any(own[it] < other.get(it, 0) for it in own for other in ahead):
                return False
        return True

    await until("the node to catch up", has_caught_up, CATCH_UP_SECONDS_MAX)
    for node in returning:
        await gate.wait_ready(node)


async def narrow_return(trial: Trial) -> None:
    gate, (region,) = trial.gate, trial.place
    returning = [node for node in gate.nodes if region_of(node) == region]
    for node in returning:
        await gate.stop(node, signal.SIGTERM)
    await gate.import_records(MISSED_MEGABYTES)

    inbound = [gate.network.directions[it, region] for it in trial.served]
    for link in gate.network.around(region):
        link.megabits, link.carried = NARROW_MEGABITS, 0
    async with trial.clients.arriving():
        began = time.monotonic()
        await catch_up(gate, returning)
        seconds, megabytes = time.monotonic() - began, sum(it.carried for it in inbound) / 1e6

    trial.measure(began)
    trial.remarks.append(f"Caught up in {seconds:.0f} s, with {megabytes:.0f} MB")
    allowed = CATCH_UP_MULTIPLE_MAX * MISSED_MEGABYTES
    trial.require(megabytes <= allowed, "data")
    trial.require(seconds <= allowed * 8 / NARROW_MEGABITS, "time")


async def rebuild(trial: Trial) -> None:
    gate, (region,) = trial.gate, trial.place
    node = min(gate.running_in(region))
    apis = ",".join(text(gate.api[it]) for it in gate.nodes if region_of(it) != region)

    async def claim(connections: int, seconds: int) -> float:
        load = [f"--connections={connections}", f"--seconds={seconds}", f"--api-key={TOKEN}"]
        output = await gate.run("bench", "claims", f"--api={apis}", "--json", *load)
        return float(json.loads(output.splitlines()[0])["per_second"])

    await gate.import_records(MISSED_MEGABYTES)
    capacity = await claim(SATURATING_CONNECTIONS, 4)
    per_connection = await claim(8, 3) / 8
    connections = max(1, round(capacity / 2 / per_connection))

    load = asyncio.create_task(claim(connections, 2 * CATCH_UP_SECONDS_MAX))
    try:
        async with trial.clients.arriving():
            await asyncio.sleep(HOLD_SECONDS / 2)
            began = time.monotonic()
            await gate.stop(node, signal.SIGTERM)
            # A node rebuilds each replica whose files are damaged.
            for shard in range(len(gate.nodes)):
                for file in gate.folder.glob(f"data/{node}/records/shards/{shard}-*/current"):
                    file.unlink()
            await catch_up(gate, [node])
            seconds = time.monotonic() - began
        if load.done():
            load.result()
    finally:
        load.cancel()

    trial.measure(began)
    periods = trial.clients.waits(trial.served, 0, began), trial.clients.waits(trial.served, began)
    before, during = (statistics.quantiles(it, n=100, method="inclusive")[-1] for it in periods)
    trial.remarks.append(
        f"Rebuilt in {seconds:.0f} s, with a capacity of {capacity:.0f} claims/s. "
        f"The p99 went from {before:.2f} to {during:.2f} s"
    )
    trial.require(during <= P99_MULTIPLE_MAX * before, "p99")


async def upgrade(trial: Trial) -> None:
    gate = trial.gate
    gate.binary = trial.binary
    async with trial.clients.arriving():
        for process in gate.processes:
            await asyncio.sleep(LEAD_IN_SECONDS)
            await gate.stop(process, signal.SIGTERM)
            await gate.start(process)
            await gate.wait_ready(process)
        await gate.settle()
        settled = time.monotonic()
        await asyncio.sleep(HOLD_SECONDS / 3)
    trial.measure(settled)


@dataclass(frozen=True)
class Event:
    title: str  # With a {} for each region of its place.
    run: Callable[[Trial], Awaitable[None]]
    suits_etcd: bool = True

    def places(self) -> list[tuple[int, ...]]:
        return list(itertools.combinations(REGIONS, self.title.count("{}")))

    def title_at(self, place: tuple[int, ...]) -> str:
        return self.title.format(*(NAMES[region] for region in place))


EVENTS = {
    "none": Event("No fault", no_fault),
    "link": Event("{} cannot reach {}", broken_link),
    "lost": Event("{} is lost", lost_region),
    "slow": Event("{}'s round trips grow to 600 ms", slow_region),
    "flapping": Event("{} is cut off for 3 s in every 12", flapping_region),
    "narrow": Event("{} missed 25 MB, and returns over 8 Mbit/s", narrow_return, suits_etcd=False),
    "rebuild": Event("A node in {} is rebuilt at half of the capacity", rebuild, suits_etcd=False),
    "upgrade": Event("Rolling upgrade", upgrade, suits_etcd=False),
}
