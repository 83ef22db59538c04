"""Runs a cluster in three simulated regions through each event, and prints a Markdown table."""

import argparse
import shutil
from functools import partial
from pathlib import Path

from rig import command
from rig.clients import Clients, Load
from rig.cluster import Cluster, Setup
from rig.counts import count, failed_keys
from rig.etcd import Etcd
from rig.network import NO_DISTANCE, REGIONS, ROUND_TRIPS, Host
from rig.store import Site, Store, region_of

from .events import EVENTS, SETTLE_SECONDS, Trial

LOOPBACK_SECONDS = 10
LEASE_SECONDS = 5

# Each region has a slow handler running when a fault begins.
HANDLER_SECONDS = (0.05, 0.05, 2.0)

HEADER = """
| Event | Store | Leaders | Payments | Second effects | Lost effects | Failed clients \
| Keys that needed an operator | Longest wait (s) | Median in ms (multiple of the limit) \
| Remarks | Target |
|---|---|---|--:|--:|--:|--:|--:|--:|---|---|---|"""


class Options(argparse.Namespace):
    binary: Path
    previous: Path | None
    etcd: Path | None
    stores: list[str]
    events: list[str]
    regions: str
    respond: str
    standalone: bool
    home: str | None
    nodes: int
    rate: float
    jobs: int
    host: Host
    logs: Path | None


def new_store(options: Options, kind: str, event: str, place: str) -> Store:
    round_trips = NO_DISTANCE if event == "loopback" else ROUND_TRIPS
    site = Site(f"{kind}-{event}-{place}", options.logs, round_trips, options.host)
    if kind == "etcd" and options.etcd:
        return Etcd(options.etcd, site)

    binary = options.previous if event == "upgrade" and options.previous else options.binary
    setup = Setup(
        nodes=options.nodes,
        respond=options.respond,
        lease_seconds=LEASE_SECONDS,
        home=options.home,
        has_standalone_gateways=options.standalone,
    )
    return Cluster(binary, site, setup)


async def measure_loopback(options: Options, kind: str) -> float:
    """The median wait of a payment in the same cluster without distances."""
    async with new_store(options, kind, "loopback", "") as store:
        await store.settle(2)
        clients = Clients(store, Load(options.rate))
        await clients.pay_for(LOOPBACK_SECONDS)
    return clients.processing_seconds()


async def leading_regions(store: Store) -> str:
    return "".join(sorted({region_of(node) for node in await store.leaders() or []})) or "?"


async def count_cells(trial: Trial) -> list[str]:
    """Check the four counts, and return their cells."""
    payments = trial.clients.payments
    excused = {payment.order.key for payment in payments if payment.region not in trial.served}

    def cell(name: str, keys: set[str]) -> str:
        # No fault excuses a second effect, not even in the region that it strikes.
        trial.require(not (keys if name == "second effects" else keys - excused), name)
        struck = len(keys & excused)
        return f"{len(keys) - struck} (+{struck})" if struck else str(len(keys))

    # Nothing stands between etcd's clients and their effects, so it has only one of the counts.
    if not isinstance(trial.store, Cluster):
        return ["-", "-", cell("failed clients", failed_keys(payments)), "-"]

    counts = await count(trial.store, payments)
    return [cell(name, keys) for name, keys in counts.named().items()]


async def measure(
    options: Options, kind: str, event: str, place: str, loopback: float
) -> list[str]:
    """Return the cells of a row after its store. The last is the verdict."""
    writes = 1 if kind == "oncegate" and options.respond == "early" else 2
    async with new_store(options, kind, event, place) as store:
        await store.settle(SETTLE_SECONDS)
        clients = Clients(store, Load(options.rate, handler_seconds=HANDLER_SECONDS))
        trial = Trial(store, clients, place, options.binary, writes, loopback)

        before = await leading_regions(store)
        await EVENTS[event].run(trial)
        after = await leading_regions(store)
        invalid = clients.why_invalid()
        counts = await count_cells(trial)

    medians = (
        f"{region} {median * 1000:.0f} ({trial.multiple(region):.2f})"
        for region, median in trial.medians.items()
    )
    verdict = f"Missed: {', '.join(trial.misses)}" if trial.misses else "Met"
    return [
        before if before == after else f"{before}, then {after}",
        str(len(clients.payments)),
        *counts,
        f"{trial.wait(100):.1f}",
        ", ".join(medians),
        ". ".join(trial.remarks),
        f"Invalid: {invalid}" if invalid else verdict,
    ]


async def print_table(options: Options) -> bool:
    """Return whether every run was valid, and oncegate has met every target."""

    async def row(kind: str, event: str, place: str) -> list[str]:
        try:
            cells = await measure(options, kind, event, place, loopback[kind])
        except (TimeoutError, RuntimeError) as error:
            cells = [*"-" * 8, " ".join(str(error).split()), "Unfinished"]
        return [EVENTS[event].title.format(*place), kind, *cells]

    rows = [
        partial(row, kind, event, place)
        for event in options.events
        for place in EVENTS[event].places()
        for kind in options.stores
        if (kind == "oncegate" or EVENTS[event].suits_etcd) and set(place) <= set(options.regions)
    ]
    if not rows:
        raise RuntimeError("none of these events suits these stores and regions")

    loopback = {kind: await measure_loopback(options, kind) for kind in options.stores}
    for kind, seconds in loopback.items():
        print(f"The multiples of {kind} leave out {seconds * 1000:.0f} ms of processing.")
    print(f"Counts in brackets are in the region that the event strikes.\n{HEADER}", flush=True)

    has_passed = True
    async for cells in command.in_order(options.jobs, rows):
        print(f"| {' | '.join(cells)} |", flush=True)
        _, kind, *_, verdict = cells
        has_passed &= verdict == "Met" or (kind == "etcd" and verdict.startswith("Missed"))
    return has_passed


def parse_options() -> Options:
    parser = command.parser("regions", __doc__, has_jobs=True)
    add = parser.add_argument
    add("--previous", type=command.program, help="the binary that the upgrade starts from")
    add("--etcd", type=command.program, default=shutil.which("etcd"), help="default: on the PATH")
    add("--stores", nargs="+", choices=("oncegate", "etcd"), help="default: all that are installed")
    add("--events", nargs="+", choices=EVENTS, help="default: all")
    add("--regions", default="ABC", help="strikes only these regions and their links")
    add("--respond", choices=("durable", "early"), default="durable")
    add("--standalone", action="store_true", help="runs a standalone gateway in each region")
    add("--home", choices=list(REGIONS), help="gives the tenant a home that prefers this region")
    add("--nodes", type=int, choices=(3, 5), default=3, help="of oncegate; etcd has three")
    add("--rate", type=command.between(1, 50), default=3, help="in each region (default: 3/s)")
    add("--host", type=Host, choices=list(Host), default=Host.BBR, help="default: allows BBR")

    options = parser.parse_args(namespace=Options())
    options.stores = options.stores or ["oncegate", *(["etcd"] if options.etcd else [])]
    options.events = options.events or [it for it in EVENTS if it != "upgrade" or options.previous]
    if "etcd" in options.stores and not options.etcd:
        parser.error("etcd is not on the PATH; pass --etcd")
    if "upgrade" in options.events and not options.previous:
        parser.error("the upgrade needs --previous")
    if not options.regions or set(options.regions) - set(REGIONS):
        parser.error("--regions takes letters from ABC")
    return options


if __name__ == "__main__":
    command.run(print_table(parse_options()))
