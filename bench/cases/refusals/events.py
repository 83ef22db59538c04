"""Harmless events. A change lasts until the run ends, so later events meet it too."""

import asyncio
import re
import time
from dataclasses import replace

from rig.clients import Load, percentile
from rig.cluster import PEER_PORT
from rig.network import Links, subnet

from .trial import GRACE_SECONDS, OTHER_KEY, Trial

# A node syncs within this time while payments arrive.
NEXT_SYNC_SECONDS = 0.5

DETOUR_SECONDS_MAX = 2


def links(trial: Trial, ends: str) -> Links:
    """The link between two regions, or all links of one."""
    network = trial.cluster.network
    return network.between(*ends) if len(ends) == 2 else network.around(ends)


async def gap(trial: Trial, ends: str, seconds: float) -> None:
    with trial.disturbed():
        links(trial, ends).cut()
        await asyncio.sleep(seconds)
        links(trial, ends).lose(0)


async def route(trial: Trial, ends: str, added_ms: int) -> None:
    with trial.disturbed():
        for direction in links(trial, ends):
            Links([direction]).delay(max(0, direction.usual.delay + added_ms / 2000))


async def jitter(trial: Trial, ends: str, ms: int, overtaking: float = 0) -> None:
    with trial.disturbed():
        links(trial, ends).shake(ms / 1000, overtaking)


async def stalled_sync(trial: Trial, seconds: float, grace: float = GRACE_SECONDS) -> None:
    with trial.disturbed(grace):
        trial.cluster.slow_disks(seconds)
        await asyncio.sleep(NEXT_SYNC_SECONDS)
        trial.cluster.slow_disks(0)
        await asyncio.sleep(seconds - NEXT_SYNC_SECONDS)


async def leader_move(trial: Trial, to: int) -> None:
    with trial.disturbed():
        try:
            await trial.cluster.cli(1, "cluster", "transfer", "--shard=0", f"--to={to}")
        except RuntimeError:
            # The other event of a pair can prevent it.
            trial.remarks.append("a leader did not move")


async def burst(trial: Trial, region: str, payments: int) -> None:
    with trial.disturbed():
        await asyncio.gather(*(trial.clients.pay_once(region) for _ in range(payments)))


async def slow_api(trial: Trial, seconds: float) -> None:
    with trial.disturbed():
        trial.clients.load = replace(trial.clients.load, handler_seconds=(seconds,))


async def response_size(trial: Trial, size: int) -> None:
    with trial.disturbed():
        trial.clients.load = replace(trial.clients.load, response_bytes=size)


async def exports_then_crowd(trial: Trial, exports: int, payments: int) -> None:
    """A few large responses must not count against many small ones, some seconds later."""
    exporter = trial.invite(Load(0, 900_000, path="/exports", api_key=OTHER_KEY))
    with trial.disturbed():
        for _ in range(exports):
            await exporter.pay_once("A")
    await trial.observe(0)

    async with trial.invite(Load(payments / 2, handler_seconds=(3,))).arriving("A"):
        await asyncio.sleep(2)


async def silent_flow(trial: Trial, ends: str, lane: str, cut_after: float) -> None:
    """Drop a connection that the first region has opened, and later the whole link."""
    node = trial.cluster.running_in(ends[0])[0]
    flows = f"dst {subnet(ends[1])}.0/24 and dport = {PEER_PORT}"
    sockets = await trial.cluster.run(node, "ss", "-tinOH", "state", "established", flows)
    found = re.findall(r"(?m)^.*?:(\d+) .* bytes_sent:(\d+)", sockets)
    ports = [int(port) for port, _ in sorted(found, key=lambda flow: int(flow[1]))]

    since = time.monotonic()
    with trial.disturbed():
        links(trial, ends).silence(ports[-1] if lane == "data" else ports[0])
    await asyncio.sleep(cut_after)
    with trial.disturbed():
        links(trial, ends).cut()
    await trial.observe()

    payments = trial.clients.began(since - 1, time.monotonic() - DETOUR_SECONDS_MAX - 1)
    longest = percentile(payments, 100)
    trial.remarks.append(f"the longest wait was {longest:.1f} s")
    trial.require(longest <= DETOUR_SECONDS_MAX, "a client waited too long")
    trial.require(all(payment.succeeded for payment in payments), "a client failed")
