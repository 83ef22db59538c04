"""Runs a cluster in three simulated regions through each event, and prints a Markdown table."""

import argparse
import asyncio
import shutil
import signal
import statistics
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from network import Network

from .clients import Clients
from .counts import count, write_history
from .etcd import Etcd
from .events import EVENTS, Trial
from .gate import Gate, Setup
from .store import NAMES, REGIONS, Store, region_of

ROUND_TRIPS = (0.08, 0.12, 0.2)
LOOPBACK_SECONDS = 10
TOLERATED_STALL_SECONDS = 0.25

HEADER = """
| Event | Store | Leaders | Payments | Second effects | Lost effects | Failed clients \
| Keys for a person | Longest wait (s) | Median in ms (multiple of the limit) | Remarks | Target |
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
    logs: Path


@asynccontextmanager
async def cluster(options: Options, kind: str, event: str, name: str) -> AsyncIterator[Store]:
    folder = Path(tempfile.mkdtemp(prefix=f"{kind}-{event}-{name}-", dir=options.logs)).resolve()
    network = Network((0, 0, 0) if event == "loopback" else ROUND_TRIPS)
    store: Store
    if kind == "etcd" and options.etcd:
        store = Etcd(folder, network, len(REGIONS), options.etcd)
    else:
        binary = options.previous if event == "upgrade" and options.previous else options.binary
        setup = Setup(binary, options.nodes, options.respond, options.standalone, options.home)
        store = Gate(folder, network, setup)

    try:
        await store.prepare()
        await store.settle()
        yield store
    finally:
        await store.close()
        shutil.rmtree(folder / "data", ignore_errors=True)


async def measure_loopback(options: Options, kind: str) -> float:
    """The median wait of a payment in the same cluster without distances."""
    async with cluster(options, kind, "loopback", "") as store:
        clients = Clients(store, options.rate)
        async with clients.arriving():
            await asyncio.sleep(LOOPBACK_SECONDS)
    return statistics.median(clients.waits(REGIONS, 0))


async def leading_regions(store: Store) -> str:
    return "".join(sorted({NAMES[region_of(it)] for it in await store.leaders() or []})) or "?"


async def measure(
    options: Options, kind: str, event: str, place: tuple[int, ...], loopback: float
) -> tuple[list[object], bool]:
    """Return the cells of a row after its store, and whether it has met its targets."""
    writes = 1 if kind == "oncegate" and options.respond == "early" else 2
    async with cluster(options, kind, event, "".join(NAMES[it] for it in place)) as store:
        clients = Clients(store, options.rate)
        trial = Trial(store, clients, place, options.binary, writes, loopback)
        before = await leading_regions(store)
        await EVENTS[event].run(trial)
        after = await leading_regions(store)
        write_history(trial)
        counts = await count(trial)

    for name, it in counts._asdict().items():
        # No fault excuses a second effect, not even in the region that it strikes.
        harmed = it and (it.served or (it.struck and name == "second_effects"))
        trial.require(not harmed, name.replace("_", " "))

    if clients.longest_stall > TOLERATED_STALL_SECONDS:
        trial.remarks.append(f"The machine stalled the links for {clients.longest_stall:.1f} s")

    medians = (
        f"{NAMES[region]} {median * 1000:.0f} ({trial.multiple(region):.2f})"
        for region, median in trial.medians.items()
    )
    verdict = f"Missed: {', '.join(trial.misses)}" if trial.misses else "Met"
    cells: list[object] = [before if before == after else f"{before}, then {after}"]
    cells += [len(clients.payments), *("-" if it is None else it for it in counts)]
    cells += [f"{max(clients.waits(trial.served, 0)):.1f}", ", ".join(medians)]
    return [*cells, ". ".join(trial.remarks), verdict], not trial.misses


async def print_table(options: Options) -> bool:
    """Return whether oncegate has met every target."""
    turns = asyncio.Semaphore(options.jobs)

    async def row(kind: str, event: str, place: tuple[int, ...]) -> tuple[list[object], bool]:
        async with turns:
            try:
                cells, is_met = await measure(options, kind, event, place, loopback[kind])
            except (TimeoutError, RuntimeError, statistics.StatisticsError) as error:
                cells, is_met = [*"-" * 8, " ".join(str(error).split()), "Unfinished"], False
        return [EVENTS[event].title_at(place), kind, *cells], is_met or kind == "etcd"

    loopback = {kind: await measure_loopback(options, kind) for kind in options.stores}
    for kind, seconds in loopback.items():
        print(f"On loopback, {kind} adds {seconds * 1000:.0f} ms. The multiples leave that out.")
    print(f"Counts in brackets are in the region that the event strikes.\n{HEADER}", flush=True)

    rows = [
        asyncio.create_task(row(kind, event, place))
        for event in options.events
        for place in EVENTS[event].places()
        for kind in options.stores
        if (kind == "oncegate" or EVENTS[event].suits_etcd)
        and all(NAMES[region] in options.regions for region in place)
    ]
    for task in rows:
        cells, _ = await task
        print(f"| {' | '.join(map(str, cells))} |", flush=True)
    return all(task.result()[1] for task in rows)


def program(name: str) -> Path:
    found = shutil.which(name) or shutil.which(f"./{name}")
    if not found:
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return Path(found).resolve()


def parse_options() -> Options:
    parser = argparse.ArgumentParser("scripts/regions.sh", description=__doc__)
    add = parser.add_argument
    add("--binary", type=program, required=True, help="the oncegate binary")
    add("--previous", type=program, help="the binary that the upgrade starts from")
    add("--etcd", type=program, default=shutil.which("etcd"), help="default: etcd on the PATH")
    add("--stores", nargs="+", choices=("oncegate", "etcd"), help="default: all that are installed")
    add("--events", nargs="+", choices=EVENTS, help="default: all")
    add("--regions", default="ABC", help="strikes only these regions and their links")
    add("--respond", choices=("durable", "early"), default="durable")
    add("--standalone", action="store_true", help="runs a standalone gateway in each region")
    add("--home", choices=NAMES.values(), help="gives the tenant a home that prefers this region")
    add("--nodes", type=int, choices=(3, 5), default=3, help="of oncegate; etcd has three")
    add("--rate", type=float, default=3, help="payments a second in each region (default: 3)")
    add("--jobs", type=int, default=1, help="clusters that run at the same time (default: 1)")
    add("--logs", type=Path, help="keeps logs and each payment's attempts in this directory")

    options = parser.parse_args(namespace=Options())
    options.stores = options.stores or ["oncegate", *(["etcd"] if options.etcd else [])]
    options.events = options.events or [it for it in EVENTS if it != "upgrade" or options.previous]
    if "etcd" in options.stores and not options.etcd:
        parser.error("etcd is not on the PATH; pass --etcd")
    if "upgrade" in options.events and not options.previous:
        parser.error("the upgrade needs --previous")
    if not options.regions or set(options.regions) - set(NAMES.values()):
        parser.error("--regions takes letters from ABC")
    if not (1 <= options.rate <= 50 and 1 <= options.jobs <= 8):
        parser.error("--rate must be from 1 to 50, and --jobs from 1 to 8")
    return options


def main() -> None:
    options = parse_options()
    # Either signal stops the clusters first.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as scratch:
        options.logs = options.logs or Path(scratch)
        options.logs.mkdir(parents=True, exist_ok=True)
        if not asyncio.run(print_table(options)):
            sys.exit("oncegate has missed a target")


if __name__ == "__main__":
    main()
