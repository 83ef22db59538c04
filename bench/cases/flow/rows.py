"""Each row's load, fault and own targets."""

import asyncio
import os
import re
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial

from rig.clients import Clients, Load, percentile
from rig.cluster import Cluster, Setup
from rig.network import NO_DISTANCE, PAYLOAD_SHARE, REGIONS, Host
from rig.store import region_of
from rig.watch import leader_changes

from .trial import NORMAL_SECONDS, PROMPT_SECONDS, RECOVERY_SECONDS, Trial

NARROW_BYTES_PER_SECOND = 200_000
SYNC_SECONDS = 0.8

# The targets.
GOODPUT_SHARE_MIN = 0.8
CUT_WAIT_SECONDS_MAX = 2
LATENCY_MULTIPLE_MAX = 1.15

# Headers, acknowledgements and heartbeats stay below this. A fourth copy of three does not.
CARRIED_MULTIPLE_MAX = 1.3


async def lossy_links(share: float, trial: Trial) -> None:
    async with trial.under_traffic():
        trial.cluster.network.links.lose(share)

    # Without BBR, a lossy link is a narrow one, so the cluster may refuse clients.
    if share and trial.cluster.site.host is Host.CUBIC:
        trial.require(trial.goodput() > 0, "clients are served")
        trial.require(not trial.elections(), "no leader falls")
    else:
        trial.require_success(trial.clients.payments)
        trial.require(percentile(trial.during(), 99) < PROMPT_SECONDS, "a p99 under 1.5 s")


async def full_links(trial: Trial) -> None:
    async with trial.under_traffic():
        trial.cluster.network.links.narrow(NARROW_BYTES_PER_SECOND)

    # The leaders are in one region, so every response crosses each link that leaves it.
    capacity = NARROW_BYTES_PER_SECOND * PAYLOAD_SHARE
    share = trial.goodput() / capacity
    trial.remarks.append(f"Goodput is {share:.0%} of the {capacity / 1000:.0f} kB/s of a link")
    trial.require(share >= GOODPUT_SHARE_MIN, "80% of the capacity")
    trial.require(not trial.elections(), "no leader falls")


async def large_responses(trial: Trial) -> None:
    clients = trial.clients
    async with trial.fault():
        trial.cluster.network.links.narrow(1_000_000)
        await asyncio.gather(trial.hold(), *(clients.pay_once("B") for _ in range(3)))

    trial.require_success(clients.payments)
    multiple = max(trial.carried().values()) / (3 * clients.load.response_bytes)
    trial.remarks.append(f"The busiest direction carried {multiple:.2f} times the responses")
    trial.require(multiple <= CARRIED_MULTIPLE_MAX, "each response crosses a link once")

    clients.load = Load(clients.load.rate)
    await clients.pay_for(RECOVERY_SECONDS + NORMAL_SECONDS)


async def one_lossy_link(share: float, trial: Trial) -> None:
    async with trial.under_traffic():
        trial.cluster.network.between("A", "B").lose(share)

    trial.require_success(trial.clients.payments)
    trial.require(percentile(trial.during(), 100) <= CUT_WAIT_SECONDS_MAX, "no wait over 2 s")
    trial.require("A" not in leader_changes(trial.fault_samples()), "no leader returns to A")


async def mtu_hole(trial: Trial) -> None:
    async with trial.under_traffic():
        trial.cluster.network.around("A").drop_over(1400)

    trial.require_success(trial.once_adapted(), "every region serves within 15 s")
    trial.require(percentile(trial.once_adapted(), 99) < PROMPT_SECONDS, "then a p99 under 1.5 s")


async def restart_in_mtu_hole(trial: Trial) -> None:
    cluster = trial.cluster
    async with trial.under_traffic():
        cluster.network.around("A").drop_over(1400)
        await trial.hold()
        await cluster.stop(1, signal.SIGTERM)
        cluster.heal()
        await cluster.start(1)
        await cluster.wait_ready(1)


async def one_way_delay(trial: Trial) -> None:
    link = trial.cluster.network.one_way("A", "B")
    async with trial.under_traffic():
        link.delay(link[0].usual.delay + 2.1)

    adapted = [each for each in trial.fault_samples() if each.at >= trial.adapted]
    is_named = all(
        any(sorted(troubled["nodes"]) == [1, 2] for troubled in each.troubled_links)
        for each in adapted
    )
    trial.require(is_named, "the status names the link")
    trial.require_success(trial.once_adapted(), "no client fails after 15 s")
    trial.require(percentile(trial.once_adapted(), 99) < PROMPT_SECONDS, "the link is avoided")


async def slow_disks(trial: Trial) -> None:
    async with trial.under_traffic():
        trial.cluster.slow_disks(SYNC_SECONDS)

    trial.require_success(trial.clients.payments)
    trial.require(trial.goodput() > 0, "clients are served before the fault ends")


async def election_on_slow_disks(trial: Trial) -> None:
    cluster = trial.cluster
    leaders = await cluster.leaders()
    if not leaders:
        raise RuntimeError("the leaders have not settled")

    # The requests of a killed gateway would need an operator on any disk.
    victim = leaders[0]
    cluster.withdrawn.add(victim)
    async with trial.under_traffic():
        cluster.slow_disks(SYNC_SECONDS)
        await asyncio.sleep(2)
        await cluster.stop(victim, signal.SIGKILL)
        killed = time.monotonic()

    survivors = set(REGIONS) - {region_of(victim)}
    led = [each.at for each in trial.fault_samples() if set(each.leaders or "?") <= survivors]
    if led:
        trial.remarks.append(f"Every shard had a leader {led[0] - killed:.0f} s after the kill")
    trial.require(bool(led), "the leader is replaced")
    trial.require_success(trial.once_adapted(), "no client fails after 15 s")


async def idle_links(trial: Trial) -> None:
    cluster = trial.cluster
    site = replace(cluster.site, logs=None, round_trips=NO_DISTANCE)
    async with Cluster(cluster.binary, site, cluster.setup) as nearby:
        await nearby.settle(2)
        clients = Clients(nearby, replace(trial.clients.load, rate=1))
        await clients.pay_for(4)
    processing = clients.processing_seconds()
    trial.remarks.append(f"The multiples leave out {processing * 1000:.0f} ms of processing")

    async with trial.fault(), trial.clients.arriving():
        await trial.hold()

    # A region's first response opens its congestion window.
    for region in REGIONS:
        median = percentile(trial.during(region)[1:], 50)
        multiple = (median - processing) / (2 * cluster.network.nearest(region))
        trial.remarks.append(f"{region} waits {multiple:.2f} times its limit")
        trial.require(multiple <= LATENCY_MULTIPLE_MAX, f"{region} within 15% of its limit")
    trial.require_success(trial.clients.payments)

    trial.clients.load = Load(1)
    await trial.clients.pay_for(RECOVERY_SECONDS + NORMAL_SECONDS)


async def unread_log(trial: Trial) -> None:
    cluster = trial.cluster
    loop = asyncio.get_running_loop()
    reader, writer = os.pipe()
    cluster.cleanup.callback(os.close, reader)
    cluster.cleanup.callback(os.close, writer)
    cluster.cleanup.callback(loop.remove_reader, reader)

    def copy_to_log() -> None:
        with cluster.log(1).open("ab") as log:
            log.write(os.read(reader, 1 << 16))

    loop.add_reader(reader, copy_to_log)
    await cluster.stop(1, signal.SIGTERM)
    await cluster.start(1, writer)
    await cluster.wait_ready(1)
    await cluster.settle(2)

    # One gateway takes all clients, so that its pipe fills soon.
    cluster.withdrawn = {2, 3}
    async with trial.under_traffic():
        loop.remove_reader(reader)
        await trial.hold()
        loop.add_reader(reader, copy_to_log)

    trial.require_success(trial.clients.payments)
    trial.require(percentile(trial.during(), 99) < PROMPT_SECONDS, "a p99 under 1.5 s")

    metrics = (await cluster.get(1, "/metrics")).body.decode()
    dropped = sum(map(float, re.findall(r"(?m)^oncegate_\w*log\w*dropped\S* (\S+)", metrics)))
    logged = cluster.log(1).read_text().count("POST /payments")
    trial.remarks.append(f"{logged} requests were logged, and {dropped:.0f} lines were dropped")
    trial.require(logged + dropped >= len(trial.clients.payments), "dropped lines are counted")
    cluster.withdrawn.clear()


@dataclass(frozen=True)
class Row:
    title: str
    run: Callable[[Trial], Awaitable[None]]
    load: Load
    setup: Setup = field(default_factory=Setup)
    host: Host = Host.BBR


def demand(multiple: float) -> Load:
    """Responses of 20 kB that, from all regions together, fill a narrow link this many times."""
    return Load(multiple * NARROW_BYTES_PER_SECOND / 20_000 / len(REGIONS), 20_000)


ONE_REGION = Setup(is_one_region=True)

LOSS = {
    "light-loss": Row("0.1% loss", partial(lossy_links, 0.001), Load(15, 20_000)),
    "loss": Row("1% loss", partial(lossy_links, 0.01), Load(6, 20_000)),
    "loss-small": Row("1% loss", partial(lossy_links, 0.01), Load(40, 2000)),
}

ROWS = {
    "clean": Row("No fault", partial(lossy_links, 0), Load(15, 20_000)),
    **LOSS,
    **{f"{name}-cubic": replace(row, host=Host.CUBIC) for name, row in LOSS.items()},
    "full": Row("Links of 200 kB/s, with twice that demand", full_links, demand(2)),
    "full-5x": Row("Links of 200 kB/s, with five times that demand", full_links, demand(5)),
    "full-10x": Row("Links of 200 kB/s, with ten times that demand", full_links, demand(10)),
    "large": Row(
        "Links of 8 Mbit/s, with three responses in all",
        large_responses,
        Load(1, 1_000_000),
        Setup(max_snapshot="1MiB"),
    ),
    "lossy-link": Row("3% loss between A and B", partial(one_lossy_link, 0.03), Load(8, 20_000)),
    "cut-link": Row("A cannot reach B", partial(one_lossy_link, 1), Load(8, 20_000)),
    "mtu": Row("A's links drop packets over 1,400 bytes", mtu_hole, Load(3, 2000)),
    "mtu-restart": Row("A's links drop them, and A restarts", restart_in_mtu_hole, Load(3, 2000)),
    "one-way": Row("The direction from A to B gains 2.1 s", one_way_delay, Load(8, 2000)),
    "disk": Row("Every sync takes 800 ms, in one region", slow_disks, Load(5 / 3), ONE_REGION),
    "disk-kill": Row(
        "Every sync takes 800 ms, while a leader is killed",
        election_on_slow_disks,
        Load(5 / 3),
        ONE_REGION,
    ),
    "idle": Row(
        "Idle links, with the host settings", idle_links, Load(0.25, 60_000), host=Host.TUNED
    ),
    "log": Row(
        "Nobody reads the access log's pipe",
        unread_log,
        Load(15),
        replace(ONE_REGION, flags=("--access-log",)),
    ),
}
