"""The events of the table. Each runs on a new cluster whose leaders have settled."""

import asyncio
import base64
import itertools
import json
import math
import random
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from rig.clients import Clients, percentile
from rig.cluster import API_KEY, API_PORT, Cluster
from rig.network import REGIONS
from rig.store import Store, region_of
from rig.wire import until

# The leaders have settled once none has moved for this long.
SETTLE_SECONDS = 15

LEAD_IN_SECONDS, HOLD_SECONDS = 3, 30
SLOW_ROUND_TRIP, RECOVERY_SECONDS = 0.6, 20
CUTS, CUT_SECONDS, CUT_PERIOD = 5, 3, 12
MISSED_MEGABYTES, NARROW_MEGABITS = 25, 8
RECORD_BYTES = 50_000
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
    place: str  # The regions that the event names.
    binary: Path
    writes: int  # How many a client waits for.
    loopback: float  # What a payment waits without distances.

    medians: dict[str, float] = field(default_factory=dict)
    limits: dict[str, float] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    misses: list[str] = field(default_factory=list)

    @property
    def served(self) -> str:
        """The regions whose clients must succeed: all but one that the event itself strikes."""
        return "".join(region for region in REGIONS if region != self.place)

    @property
    def cluster(self) -> Cluster:
        if not isinstance(self.store, Cluster):
            raise TypeError("this event needs oncegate")
        return self.store

    def wait(self, percent: float, since: float = 0, until: float = math.inf) -> float:
        """A percentile of the waits in the served regions."""
        return percentile(self.clients.began(since, until, self.served), percent)

    def multiple(self, region: str) -> float:
        return (self.medians[region] - self.loopback) / self.limits[region]

    def require(self, is_met: bool, target: str) -> None:
        if not is_met:
            self.misses.append(target)

    def measure(self, since: float) -> None:
        for region in self.served:
            self.medians[region] = percentile(self.clients.began(since, regions=region), 50)
            self.limits[region] = self.writes * self.store.network.nearest(region)

    def require_limit(self) -> None:
        # A home keeps its leaders in the region that it prefers, whatever that costs the others.
        if isinstance(self.store, Cluster) and self.store.setup.home:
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
        trial.store.network.between(*trial.place).cut()

    await trial.under(cut)


async def lost_region(trial: Trial) -> None:
    store = trial.store
    region = trial.place

    async def lose() -> None:
        # Nobody is told, as after a power cut.
        store.network.around(region).cut()
        await asyncio.gather(*(store.stop(it, signal.SIGKILL) for it in store.running_in(region)))

    await trial.under(lose)
    trial.require(trial.wait(100) <= FAILOVER_SECONDS_MAX, "longest wait")


async def slow_region(trial: Trial) -> None:
    async def slow() -> None:
        trial.store.network.around(trial.place).delay(SLOW_ROUND_TRIP / 2)

    await trial.under(slow)
    trial.require_limit()


async def flapping_region(trial: Trial) -> None:
    links = trial.store.network.around(trial.place)
    cuts = []
    async with trial.clients.arriving():
        await asyncio.sleep(LEAD_IN_SECONDS)
        for _ in range(CUTS):
            cuts.append(time.monotonic())
            links.cut()
            await asyncio.sleep(CUT_SECONDS)
            links.heal()
            await asyncio.sleep(CUT_PERIOD - CUT_SECONDS)

    # A payment that began shortly before a cut belongs to it.
    starts = [cut - LEAD_IN_SECONDS for cut in cuts]
    longest = [trial.wait(100, start, start + CUT_PERIOD) for start in starts]
    trial.remarks.append(f"Longest wait in each cut: {', '.join(f'{it:.1f}' for it in longest)} s")
    trial.require(max(longest[DELAYING_CUTS:]) <= DELAY_SECONDS, "later cuts")


async def import_records(cluster: Cluster) -> None:
    """Store responses that cannot be compressed."""
    path = cluster.folder / "records.ndjson"

    def write() -> None:
        with path.open("w") as file:
            for number in range(int(MISSED_MEGABYTES * 1e6 / RECORD_BYTES)):
                body = base64.b64encode(random.randbytes(RECORD_BYTES)).decode()
                name = {"tenant": "shop", "operation": "POST /old", "key": str(number)}
                response = {"status": 200, "body_base64": body}
                print(json.dumps({**name, "payload": number, "response": response}), file=file)

    # The clients of other clusters share this event loop.
    await asyncio.to_thread(write)
    await cluster.cli(min(cluster.running), "records", "import", path.name)
    path.unlink()


async def applied(cluster: Cluster, node: int) -> dict[int, int]:
    """The applied index of each of a node's replicas."""
    status = await cluster.admin(node, "cluster") or {"shards": []}
    own = (shard for shard in status["shards"] if node in shard["replicas"])
    return {shard["id"]: shard.get("applied_index") or 0 for shard in own}


async def catch_up(cluster: Cluster, returning: list[int]) -> None:
    """Start nodes, and wait until they have applied what the others had a moment before."""
    others = [node for node in cluster.nodes if node not in returning]
    for node in returning:
        await cluster.start(node)

    async def has_caught_up() -> bool:
        ahead = [await applied(cluster, node) for node in others]
        await asyncio.sleep(1)
        for node in returning:
            own = await applied(cluster, node)
            if not own or any(own[it] < other.get(it, 0) for it in own for other in ahead):
                return False
        return True

    await until("the node to catch up", has_caught_up, CATCH_UP_SECONDS_MAX)
    for node in returning:
        await cluster.wait_ready(node)


async def narrow_return(trial: Trial) -> None:
    cluster = trial.cluster
    region = trial.place
    returning = [node for node in cluster.nodes if region_of(node) == region]
    for node in returning:
        await cluster.stop(node, signal.SIGTERM)
    await import_records(cluster)

    def received() -> int:
        return sum(cluster.network.carried()[source, region] for source in trial.served)

    cluster.network.around(region).narrow(NARROW_MEGABITS * 1e6 / 8)
    before = received()
    async with trial.clients.arriving():
        began = time.monotonic()
        await catch_up(cluster, returning)
        seconds = time.monotonic() - began
        megabytes = (received() - before) / 1e6

    trial.measure(began)
    trial.remarks.append(f"Caught up in {seconds:.0f} s, with {megabytes:.0f} MB")
    allowed = CATCH_UP_MULTIPLE_MAX * MISSED_MEGABYTES
    trial.require(megabytes <= allowed, "data")
    trial.require(seconds <= allowed * 8 / NARROW_MEGABITS, "time")


async def rebuild(trial: Trial) -> None:
    cluster = trial.cluster
    region = trial.place
    node = min(cluster.running_in(region))
    others = [other for other in cluster.nodes if region_of(other) != region]

    async def claim_at(other: int, connections: int, seconds: int) -> float:
        access = f"--api={cluster.address(other, API_PORT)}", f"--api-key={API_KEY}"
        load = f"--connections={connections}", f"--seconds={seconds}"
        output = await cluster.cli(other, "bench", "claims", "--json", *access, *load)
        return float(json.loads(output.splitlines()[0])["per_second"])

    async def claim(connections: int, seconds: int) -> float:
        each = math.ceil(connections / len(others))
        return sum(await asyncio.gather(*(claim_at(other, each, seconds) for other in others)))

    await import_records(cluster)
    capacity = await claim(SATURATING_CONNECTIONS, 4)
    per_connection = await claim(8, 3) / 8
    connections = max(1, round(capacity / 2 / per_connection))

    load = asyncio.create_task(claim(connections, 2 * CATCH_UP_SECONDS_MAX))
    try:
        async with trial.clients.arriving():
            await asyncio.sleep(HOLD_SECONDS / 2)
            began = time.monotonic()
            await cluster.stop(node, signal.SIGTERM)
            # A node rebuilds each replica whose files are damaged.
            for shard in range(len(cluster.nodes)):
                for file in cluster.folder.glob(f"data/{node}/records/shards/{shard}-*/current"):
                    file.unlink()
            await catch_up(cluster, [node])
            seconds = time.monotonic() - began
        if load.done():
            load.result()
    finally:
        load.cancel()

    trial.measure(began)
    before = trial.wait(99, until=began)
    during = trial.wait(99, since=began)
    trial.remarks.append(
        f"Rebuilt in {seconds:.0f} s, with a capacity of {capacity:.0f} claims/s. "
        f"The p99 went from {before:.2f} to {during:.2f} s"
    )
    trial.require(during <= P99_MULTIPLE_MAX * before, "p99")


async def upgrade(trial: Trial) -> None:
    cluster = trial.cluster
    cluster.binary = trial.binary
    async with trial.clients.arriving():
        for process in cluster.processes:
            await asyncio.sleep(LEAD_IN_SECONDS)
            await cluster.stop(process, signal.SIGTERM)
            await cluster.start(process)
            await cluster.wait_ready(process)
        await cluster.settle(SETTLE_SECONDS)
        settled = time.monotonic()
        await asyncio.sleep(HOLD_SECONDS / 3)
    trial.measure(settled)


@dataclass(frozen=True)
class Event:
    title: str  # With a {} for each region of its place.
    run: Callable[[Trial], Awaitable[None]]
    suits_etcd: bool = True

    def places(self) -> list[str]:
        return list(map("".join, itertools.combinations(REGIONS, self.title.count("{}"))))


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
