"""One caller, route or tenant exceeds a resource, and the others must still be served."""

import asyncio
import time
from dataclasses import replace

from rig.clients import Clients, Load
from rig.network import REGIONS

from .trial import GRACE_SECONDS, OTHER_KEY, Trial

NARROW_BYTES_PER_SECOND = 300_000
LINK_FLOOD_SECONDS = 20

# A window holds only a few requests, so chance takes a light holder beyond its share at times.
FAILED_SHARE_MAX = 0.1

# This many slow requests exceed the body memory.
BODY_MEMORY = "32MiB"
HELD_REQUESTS = 600
HELD_SECONDS = 9
RAMP_SECONDS = 6


def offender(trial: Trial, who: str, load: Load) -> Clients:
    """The plan's policy decides whether the other key is a tenant or a caller."""
    path = "/reports" if who == "route" else load.path
    trial.offenders.append(Clients(trial.cluster, replace(load, path=path, api_key=OTHER_KEY)))
    return trial.offenders[-1]


def require_shortage(trial: Trial, heavy: Clients) -> None:
    refused = sum(bool(payment.failures) for payment in heavy.payments)
    trial.remarks.append(f"{refused} of the offender's {len(heavy.payments)} were refused")
    trial.require(refused > 0, "the flood exceeded nothing")
    trial.require(any(each.succeeded for each in heavy.payments), "the offender got no share")


async def require_named_holder(trial: Trial, region: str, seconds: int) -> None:
    """At some time, the status of the offender's gateway must say who fills the links."""
    is_named = False
    for _ in range(seconds):
        await asyncio.sleep(1)
        if not is_named:
            status = await trial.cluster.admin(REGIONS.index(region) + 1, "cluster") or {}
            resources = status.get("resources", [])
            is_named = any(each["resource"] == "link" and each["routes"] for each in resources)
    trial.require(is_named, "the status named no holder of the links")


async def fill_links(trial: Trial, who: str, regions: str, size: int) -> None:
    """Offer twice what the links carry."""
    heavy = offender(trial, who, Load(2 * NARROW_BYTES_PER_SECOND / size / len(regions), size))
    trial.cluster.network.links.narrow(NARROW_BYTES_PER_SECOND)

    with trial.disturbed():
        since = time.monotonic()
        async with heavy.arriving(regions):
            await asyncio.sleep(LINK_FLOOD_SECONDS / 2)
            await require_named_holder(trial, regions[0], LINK_FLOOD_SECONDS // 2)
            light = trial.clients.began(since)
    await trial.observe(0)

    failed = sum(not payment.succeeded for payment in light)
    refused = sum(bool(payment.failures) for payment in light)
    trial.remarks.append(f"of {len(light)} light payments, {refused} retried and {failed} failed")

    # The queue that reveals a full link delays everyone.
    later = [payment for payment in light if payment.started >= since + GRACE_SECONDS]
    failed = sum(not payment.succeeded for payment in later)
    trial.require(failed <= FAILED_SHARE_MAX * len(later), "the light holder lost over a tenth")
    require_shortage(trial, heavy)


async def fill_gateway(trial: Trial, who: str) -> None:
    """Hold the body memory of one gateway."""
    load = Load(HELD_REQUESTS / RAMP_SECONDS, handler_seconds=(HELD_SECONDS,))
    heavy = offender(trial, who, load)

    async with heavy.arriving("A"):
        await asyncio.sleep(RAMP_SECONDS)
    require_shortage(trial, heavy)
