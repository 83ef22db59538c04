"""Offers three nodes with TLS twice their capacity, and then less than half of it.

Every attempt has a connection of its own. Clients wait 10 s, back off to at most 32 s, and never
give up. Each row measures its own capacity first, so nginx gets twice what nginx can serve.

  nginx           nginx with TLS, in place of the cluster
  direct          no load balancer
  haproxy         the configuration of the deployment guide
  bare-haproxy    HAProxy with its default health checks, on the gateway's port
  regional-NAME   a file of docs/gateways
  global-haproxy  the global file there, in front of the regional HAProxy

A row has recovered once 95% of each second's new payments succeed within 2 s. The nodes are small,
because the clients and HAProxy must have the time for several times their handshakes.

`--instead` runs these trials in place of the surge, because a cure for it could fail them:

  crowd           3,000 slow payments at once
  killed          a node dies under requests without a key, which nothing may resend
  silent          a node freezes, and no client may fail that begins 6 s later
  two-silent      two nodes freeze, under requests without a key
"""

import asyncio
import gc
import math
import random
import sys
import time
from argparse import Namespace
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import NamedTuple

from rig import command, table
from rig.cgroup import Limits
from rig.clients import Clients, Load, Payment
from rig.cluster import Cluster, Setup
from rig.counts import count
from rig.store import Site

from cases.balancers.programs import SHIPPED

from .fronts import FRONTS, REGION, TEMPLATE, Files, Front
from .side_effects import TRIALS

DEFAULT_ROWS = ["nginx", "direct", "haproxy", "bare-haproxy"]
LOAD = Load(rate=0, handler_seconds=(0,), retries=sys.maxsize)
SURGE = 2
CALM = 0.4

# The capacity is what this many clients get, if each waits for its response.
CAPACITY_CLIENTS = 64
CAPACITY_SECONDS = 6
WARM_UP_SECONDS = 2

PROMPT_SECONDS = 2
LATE_SHARE_MAX = 0.05
LAST_SECONDS = 20
REPLAYED_SAMPLE = 200

RECOVERY_SECONDS_MAX = 30
GOODPUT_MIN = 0.8


class Result(NamedTuple):
    capacity: float
    goodput: float  # During the surge, as a share of the capacity.
    recovery_seconds: int | None
    served_at_last: float  # As a share of the new payments. Older ones can raise it above 1.
    waiting: int
    outages: int
    counts: str
    is_safe: bool
    invalid: str | None


def served(payments: list[Payment], since: float, until: float) -> float:
    """Successes a second."""
    return sum(it.succeeded and since <= it.ended < until for it in payments) / (until - since)


async def measure_capacity(cluster: Cluster, front: Front) -> float:
    clients = Clients(cluster, replace(LOAD, retries=0), front)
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
    setup = Setup(placement=REGION, has_client_tls=True, shared_limits=Limits(cores=options.cores))

    async with Cluster(options.binary, Site(f"surge-{name}", options.logs), setup) as cluster:
        await cluster.settle(2)
        front = await FRONTS[name](cluster, Files(options.template, options.gateways))
        capacity = options.capacity or await measure_capacity(cluster, front)

        clients = Clients(cluster, replace(LOAD, rate=SURGE * capacity), front)
        began = time.monotonic()
        ended = began + options.seconds
        closed = ended + options.after

        # The clients that are still waiting would never end.
        with suppress(TimeoutError):
            async with asyncio.timeout_at(closed + PROMPT_SECONDS), clients.arriving():
                await asyncio.sleep(options.seconds)
                clients.load = replace(LOAD, rate=CALM * capacity)
                await asyncio.sleep(options.after)

        outages = front.outages()
        payments = clients.payments
        calm = clients.began(ended, closed)
        waiting = sum(math.isinf(it.ended) for it in payments)
        failed = sum(not it.succeeded for it in payments) - waiting
        counts = f"{failed} of {len(payments)} failed"
        is_safe = True
        if name != "nginx":
            sample = random.sample(payments, min(REPLAYED_SAMPLE, len(payments)))
            second, lost, _, left = await count(cluster, sample, repaired=ended)
            counts += f", {len(second)} second effects, {len(lost)} lost, {len(left)} unknown"
            is_safe = not second and not lost

        goodput = served(payments, began, ended) / capacity
        recovery = recovery_seconds(calm, ended, options.after)
        last = min(LAST_SECONDS, options.after)
        at_last = served(payments, closed - last, closed) / (CALM * capacity)
        figures = capacity, goodput, recovery, at_last, waiting, outages
        return Result(*figures, counts, is_safe, clients.why_invalid())


def meets_targets(name: str, result: Result, reference: Result | None) -> bool:
    recovery = result.recovery_seconds
    has_recovered = recovery is not None and recovery <= RECOVERY_SECONDS_MAX
    least = max(GOODPUT_MIN, reference.goodput if reference else 0)

    # The shipped files go on serving while every check fails.
    is_out = name == "bare-haproxy" and result.outages > 0
    return has_recovered and result.goodput >= least and not is_out


async def compare(options: Namespace) -> bool:
    columns = ("Capacity a second", "Goodput ÷ capacity", "Recovery")
    at_last = (f"Served ÷ offered in the last {LAST_SECONDS} s", "Clients still waiting")
    table.heading("Row", *columns, *at_last, "All checks failed", "Payments", "Targets")

    has_passed = True
    reference = None
    for name in (name for name in FRONTS if name in options.rows):
        result = await measure(options, name)
        if name == "nginx":
            reference = result

        is_met = name == "nginx" or meets_targets(name, result, reference)
        verdict = "" if name == "nginx" else "Met" if is_met else "Missed"
        has_passed &= result.is_safe and (options.no_targets or (is_met and not result.invalid))

        seconds = result.recovery_seconds
        table.row(
            name,
            f"{result.capacity:.0f}",
            f"{result.goodput:.2f}",
            f"Not in {options.after} s" if seconds is None else f"{seconds} s",
            f"{result.served_at_last:.2f}",
            result.waiting,
            result.outages,
            result.counts,
            f"Invalid: {result.invalid}" if result.invalid else verdict,
        )
    return has_passed


async def check_side_effects(options: Namespace) -> bool:
    table.heading("Row", "Trial", "Outcome", "Target")
    setup = Setup(placement=REGION, has_client_tls=True)

    has_passed = True
    for name, trial in product(options.rows, options.instead):
        site = Site(f"surge-{name}-{trial}", options.logs)
        async with Cluster(options.binary, site, setup) as cluster:
            await cluster.settle(2)
            front = await FRONTS[name](cluster, Files(options.template, options.gateways))

            # HAProxy takes a gateway out at once if its very first check fails.
            await asyncio.sleep(WARM_UP_SECONDS)
            outcome, is_met = await TRIALS[trial](cluster, front)
        table.row(name, trial, outcome, "Met" if is_met else "Missed")
        has_passed &= is_met
    return has_passed


def parse_options() -> Namespace:
    parser = command.parser("surge", __doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=list(FRONTS), default=DEFAULT_ROWS, help="default: first four")
    add("--cores", type=command.between(0.1, 4), default=0.25, help="that the nodes share")
    add("--capacity", type=command.positive, help="payments a second, in place of measuring it")
    add("--seconds", type=command.positive, default=30, help="of the surge")
    add("--after", type=command.positive, default=60, help="seconds of calm after the surge")
    add("--template", type=Path, default=TEMPLATE, help="replaces the guide's HAProxy file")
    add("--gateways", type=Path, default=SHIPPED, help="replaces docs/gateways")
    add("--instead", nargs="+", choices=list(TRIALS), help="trials in place of the surge")
    add("--no-targets", action="store_true", help="fails only for a second or a lost effect")
    return parser.parse_args()


if __name__ == "__main__":
    # A full collection among so many clients would stall them all.
    gc.set_threshold(10_000, 10, 1_000_000)
    chosen = parse_options()
    command.run(check_side_effects(chosen) if chosen.instead else compare(chosen))
