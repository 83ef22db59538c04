"""Restarts and breaks real API servers behind nginx, oncegate and oncegate with `resume`."""

import asyncio
import sys
import time
from argparse import Namespace
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from typing import NamedTuple

from rig import command, packages, table
from rig.counts import failed_keys, indeterminate_keys
from rig.store import Site

from . import stream
from .clients import Clients
from .events import EVENTS, PYTHON, Event
from .stack import PROXIES, SERVERS, Stack

# How long resends may continue after the last client has its result.
SETTLE_SECONDS = 10


class Result(NamedTuple):
    payments: int
    failed_clients: int
    double_charges: int
    keys_that_needed_an_operator: int | None  # nginx has no keys.
    upstream_requests: int
    slowest_client_in_seconds: float
    failed_on_other_routes: int


async def start_proxies(options: Namespace, stack: Stack, proxy: str, event: Event) -> None:
    count = 1 if event.has_one_proxy else 2
    if proxy == "nginx":
        await stack.start_nginx(count)
    else:
        first = options.previous if event.is_upgrade else options.binary
        cluster = await stack.start_oncegate(first, count, proxy == "resume", event.checks_health)
        cluster.binary = options.binary


async def warm_up(stack: Stack) -> None:
    """Send payments until a batch after the first succeeds."""
    for attempt in range(20):
        clients = Clients(stack.proxies[0].address)
        for _ in range(4):
            clients.pay()
        await clients.wait()
        if attempt > 0 and not failed_keys(clients.payments):
            return
    raise RuntimeError("payments fail before the event; run again with --logs")


async def measure(stack: Stack, proxy: str, event: Event, rate: float) -> Result:
    stack.clear_ledgers()
    clients = Clients(stack.proxies[0].address)

    # Earlier releases close their port, and then wait for an open stream.
    browser = nullcontext() if event.is_upgrade else stream.subscribed(lambda: clients.proxy)
    async with browser, clients.arriving(rate):
        await event.run(stack, clients)

    keys = None
    if cluster := stack.cluster:
        deadline = time.monotonic() + (SETTLE_SECONDS if proxy == "resume" else 0)
        while (keys := len(await indeterminate_keys(cluster))) and time.monotonic() < deadline:
            await asyncio.sleep(0.5)

    return Result(
        len(clients.payments),
        len(failed_keys(clients.payments)),
        stack.double_charges(),
        keys,
        stack.requests(),
        round(max(payment.ended - payment.started for payment in clients.payments), 1),
        len(failed_keys(clients.others)),
    )


async def compare(options: Namespace, programs: Path, name: str, server: str) -> list[Result]:
    """Run the proxies at the same time, each with its own replicas."""
    event = EVENTS[name]
    async with AsyncExitStack() as cleanup:
        stacks = {}
        for proxy in options.proxies:
            stack = Stack(Site(f"{name}-{server}-{proxy}", options.logs), server, programs)
            stacks[proxy] = await cleanup.enter_async_context(stack)
            await start_proxies(options, stack, proxy, event)

        await asyncio.gather(*map(warm_up, stacks.values()))
        runs = (measure(stack, proxy, event, options.rate) for proxy, stack in stacks.items())
        return await asyncio.gather(*runs)


async def print_table(options: Namespace, programs: Path) -> bool:
    print(f"Each cell shows {' / '.join(options.proxies)}.")
    table.heading("Event", "Server", *table.titles(Result._fields))
    double_charges = 0

    for name in options.events:
        if EVENTS[name].is_upgrade and not options.previous:
            print(f"skipping {name}, which needs --previous", file=sys.stderr)
            continue
        for server in options.servers or EVENTS[name].servers:
            if name == "reload" and server not in PYTHON:
                continue

            results = await compare(options, programs, name, server)
            cells = (" / ".join(map(str, column)) for column in zip(*results, strict=True))
            table.row(EVENTS[name].title, server, *(cell.replace("None", "–") for cell in cells))
            protected = (each for each in results if each.keys_that_needed_an_operator is not None)
            double_charges += sum(each.double_charges for each in protected)

    if double_charges:
        raise RuntimeError(f"{double_charges} orders were charged twice through oncegate")
    return True


if __name__ == "__main__":
    parser = command.parser("incidents", __doc__)
    add = parser.add_argument
    add("--previous", type=command.program, help="the binary that an upgrade starts from")
    add("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    add("--servers", nargs="+", choices=SERVERS, help="replaces each event's own")
    add("--proxies", nargs="+", choices=PROXIES, default=list(PROXIES))
    add("--rate", type=command.between(1, 100), default=8, help="payments a second")

    options = parser.parse_args()
    packages.install("sdk", "django")
    with packages.javascript("incidents") as folder:
        command.run(print_table(options, folder))
