"""Each row is a cluster, and what happens to it."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import NamedTuple

from rig import files
from rig.cgroup import MIB, Limits
from rig.cluster import PLAIN, Setup

from .scene import Kind, Scene

# Its clients wait for as long as the API may take.
DEFAULTS = {"answer_within": "70s"}
REPORTS = files.operation("POST /reports", max_snapshot="1MiB")

NODE = replace(PLAIN, nodes=1, has_own_api=True, first_policy=DEFAULTS, policy=REPORTS)
SMALL = Limits(memory_bytes=256 * MIB)
SMALL_NODE = replace(NODE, limits={1: SMALL})
TWO_TENANTS = replace(SMALL_NODE, policy=REPORTS + files.tenant())

PAYMENT = Kind("/payments", is_stuck=False)
OTHER_TENANTS_PAYMENT = replace(PAYMENT, caller=files.API_KEY)

Script = Callable[[Scene], Awaitable[None]]


class Row(NamedTuple):
    setup: Setup
    script: Script
    running_min: int = 0  # How many of the stuck requests must have been admitted.


def crowd(count: int, kind: Kind, payment: Kind = PAYMENT) -> Script:
    async def script(scene: Scene) -> None:
        await scene.send(count, kind)
        await asyncio.sleep(2)
        await scene.pay(20, payment)

    return script


def stuck(seconds: float, count: int = 1500, kind: Kind | None = None) -> Script:
    async def script(scene: Scene) -> None:
        sending = scene.send(count, kind or Kind(response_bytes=60_000))
        await asyncio.gather(sending, asyncio.sleep(seconds))
        scene.released.set()
        await scene.pay(20, PAYMENT, rate=10)

    return script


async def large_then_small(scene: Scene) -> None:
    await scene.pay(30, Kind("/reports", 900_000, is_stuck=False))
    await asyncio.sleep(10)
    await scene.pay(300, replace(OTHER_TENANTS_PAYMENT, seconds=3), rate=scene.rate)


async def workers(scene: Scene) -> None:
    await scene.work(1500, Kind(response_bytes=60_000))


ONE_USER = Kind("/payments", caller="alice")
PAUSED = Kind("/reports", 40_000, pauses=True)
LARGER_PAYMENT = replace(OTHER_TENANTS_PAYMENT, response_bytes=30_000)

ROWS = {
    "slow-route": Row(NODE, crowd(2200, Kind()), 2200),
    "slow-route-small": Row(SMALL_NODE, crowd(2200, Kind()), 1000),
    "one-user": Row(NODE, crowd(2200, ONE_USER), 2200),
    "one-user-small": Row(SMALL_NODE, crowd(2200, ONE_USER), 1000),
    "large-snapshots": Row(NODE, crowd(1200, Kind("/reports")), 1200),
    "thousands": Row(replace(NODE, has_standalone_gateways=True), crowd(6500, Kind()), 6000),
    "sizes": Row(TWO_TENANTS, large_then_small),
    "paused": Row(TWO_TENANTS, crowd(80, PAUSED, LARGER_PAYMENT), 80),
    "stuck": Row(SMALL_NODE, stuck(56), 1000),
    "stuck-briefly": Row(SMALL_NODE, stuck(5), 1000),
    "stuck-large": Row(SMALL_NODE, stuck(3, 200, Kind("/reports", 1_000_000)), 80),
    "follower": Row(replace(NODE, nodes=3, limits={3: SMALL}), stuck(10), 1400),
    "workers": Row(TWO_TENANTS, workers),
}
