"""Offers three nodes with TLS twice their capacity, and then less than half of it.

Every attempt has a connection of its own. Clients wait 10 s, and retry four times with exponential
backoff. Each row measures its own capacity first, so nginx gets twice what nginx can serve.

  nginx         nginx with TLS, in place of the cluster
  direct        no load balancer
  haproxy       the configuration of the deployment guide
  bare-haproxy  HAProxy with its default health checks, on the gateway's port

A row has recovered once 95% of each second's new payments succeed within 2 s. The nodes are small,
because the clients and HAProxy must have the time for several times their handshakes.
"""

import asyncio
import gc
import random
import time
from argparse import Namespace
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

from rig import command, table
from rig.cgroup import Limits
from rig.clients import Clients, Load, Payment
from rig.cluster import Cluster, Setup
from rig.counts import count, failed_keys
from rig.store import Site

from .fronts import FRONTS, Front

REGION = "A"
LOAD = Load(rate=0, handler_seconds=(0,), retries=4)
SURGE = 2
CALM = 0.4

# The capacity is what this many clients get, if each waits for its response.
CAPACITY_CLIENTS = 64
CAPACITY_SECONDS = 6
WARM_UP_SECONDS = 2

PROMPT_SECONDS = 2
LATE_SHARE_MAX = 0.05
REPLAYED_SAMPLE = 200

RECOVERY_SECONDS_MAX = 30
GOODPUT_MIN = 0.8


class Result(NamedTuple):
    capacity: float
    goodput: float  # During the surge, as a share of the capacity.
    recovery_seconds: int | None
    outages: int
    counts: str
    is_safe: bool
    invalid: str | None


def served(payments: list[Payment], since: float, until: float) -> float:
    """Successes a second."""
    return sum(it.succeeded and since <= it.ended < until for it in payments) / (until - since)


async def measure_capacity(cluster: Cluster, front: Front) -> float:
    clients = Clients(cluster, LOAD, front)
    since = time.monotonic() + WARM_UP_SECONDS
    until = since + CAPACITY_SECONDS

    async def client() -> None:
        while time.monotonic() < until:
            await clients.pay_once(REGION)

    await asyncio.gather(*(client() for _ in range(CAPACITY_CLIENTS)))
    if capacity := served(clients.payments, since, until):
        return capacity
    raise RuntimeError("no payment has succeeded before the surge")


def recovery_seconds(calm: list[Payment], since: float, seconds: float) -> int | None:
    """`None` if the payments of the last second were still late."""
    began = Counter(int(it.started - since) for it in calm)
    late = Counter(
        int(it.started - since) for it in calm if not it.succeeded or it.waited > PROMPT_SECONDS
    )
    bad = [second for second in late if late[second] > LATE_SHARE_MAX * began[second]]
    recovered = max(bad, default=-1) + 1
    return recovered if recovered < seconds else None


async def measure(options: Namespace, name: str) -> Result:
    limits = dict.fromkeys((1, 2, 3), Limits(cores=options.cores))
    setup = Setup(placement=REGION, has_client_tls=True, limits=limits)

    async with Cluster(options.binary, Site(f"surge-{name}", options.logs), setup) as cluster:
        await cluster.settle(2)
        front = await FRONTS[name](cluster)
        capacity = await measure_capacity(cluster, front)

        clients = Clients(cluster, replace(LOAD, rate=SURGE * capacity), front)
        began = time.monotonic()
        async with clients.arriving():
            await asyncio.sleep(options.seconds)
            ended = time.monotonic()
            clients.load = replace(LOAD, rate=CALM * capacity)
            await asyncio.sleep(options.after)

        payments = clients.payments
        calm = clients.began(ended, ended + options.after)
        counts = f"{len(failed_keys(payments))} of {len(payments)} failed"
        is_safe = True
        if name != "nginx":
            sample = random.sample(payments, min(REPLAYED_SAMPLE, len(payments)))
            second, lost, _, left = await count(cluster, sample, repaired=ended)
            counts += f", {len(second)} second effects, {len(lost)} lost, {len(left)} unknown"
            is_safe = not second and not lost

        goodput = served(payments, began, ended) / capacity
        recovery = recovery_seconds(calm, ended, options.after)
        invalid = clients.why_invalid()
        return Result(capacity, goodput, recovery, front.outages(), counts, is_safe, invalid)


def meets_targets(result: Result, reference: Result | None) -> bool:
    recovery = result.recovery_seconds
    has_recovered = recovery is not None and recovery <= RECOVERY_SECONDS_MAX
    least = max(GOODPUT_MIN, reference.goodput if reference else 0)
    return has_recovered and result.goodput >= least and not result.outages


async def compare(options: Namespace) -> bool:
    columns = ("Capacity a second", "Goodput ÷ capacity", "Recovery", "All checks failed")
    table.heading("Row", *columns, "Payments", "Targets")

    has_passed = True
    reference = None
    for name in (name for name in FRONTS if name in options.rows):
        result = await measure(options, name)
        if name == "nginx":
            reference = result

        is_met = name == "nginx" or meets_targets(result, reference)
        verdict = "" if name == "nginx" else "Met" if is_met else "Missed"
        has_passed &= result.is_safe and (options.no_targets or (is_met and not result.invalid))

        seconds = result.recovery_seconds
        table.row(
            name,
            f"{result.capacity:.0f}",
            f"{result.goodput:.2f}",
            f"Not in {options.after} s" if seconds is None else f"{seconds} s",
            result.outages,
            result.counts,
            f"Invalid: {result.invalid}" if result.invalid else verdict,
        )
    return has_passed


def parse_options() -> Namespace:
    parser = command.parser("surge", __doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=list(FRONTS), default=list(FRONTS), help="default: all")
    add("--cores", type=command.between(0.1, 4), default=0.1, help="of each node")
    add("--seconds", type=command.positive, default=30, help="of the surge")
    add("--after", type=command.positive, default=45, help="seconds of calm after the surge")
    add("--no-targets", action="store_true", help="fails only for a second or a lost effect")
    return parser.parse_args()


if __name__ == "__main__":
    # A full collection among so many clients would stall them all.
    gc.set_threshold(10_000, 10, 1_000_000)
    command.run(compare(parse_options()))
