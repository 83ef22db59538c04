# mypy: disable-error-code="import-not-found"
"""Runs each event behind nginx, oncegate and oncegate with `resume`, and prints a table."""

import argparse
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from databases import Servers
from oncegate.journal import Journal
from psycopg_pool import ConnectionPool

from . import stream
from .clients import Clients
from .events import EVENTS, PYTHON
from .stack import PROXIES, SERVERS, Stack

HEADER = """
| Event | Server | Payments | Failed clients | Double charges | Keys for a person \
| API requests | Slowest client (s) | Failed on other routes |
|---|---|---|---|---|---|---|---|---|"""

# How long resends may continue after the last client has its result.
SETTLE_SECONDS = 10


class Result(NamedTuple):
    payments: int
    failed: int
    double_charges: int
    keys: int | None  # nginx has none.
    requests: int
    slowest: float
    failed_elsewhere: int


class Options(argparse.Namespace):
    binary: Path
    previous: Path | None
    events: list[str]
    servers: list[str] | None
    proxies: list[str]
    rate: int
    logs: Path | None


def warm_up(port: int) -> None:
    """Send payments until a batch after the first succeeds."""
    clients = Clients(port)
    for attempt in range(20):
        batch = [clients.pay() for _ in range(4)]
        failures = sum(not payment.result().succeeded for payment in batch)
        if attempt > 0 and not failures:
            return
    raise RuntimeError("payments fail before the event; run again with --logs")


def measure(stack: Stack, proxy: str, event: str, rate: int) -> Result:
    stack.clear_ledgers()
    clients = Clients(stack.proxies[0].port)
    with ExitStack() as traffic:
        # Earlier releases close their port, and then wait for an open stream.
        if not EVENTS[event].is_upgrade:
            traffic.enter_context(stream.subscribed(lambda: clients.port))
        traffic.enter_context(clients.arriving(rate))
        EVENTS[event].run(stack, clients)
    deadline = time.monotonic() + (SETTLE_SECONDS if proxy == "resume" else 0)
    while (keys := stack.indeterminate_keys()) and time.monotonic() < deadline:
        time.sleep(0.5)
    payments = [it.result() for it in clients.payments]
    failed = sum(not it.succeeded for it in payments)
    slowest = round(max(it.seconds for it in payments), 1)
    elsewhere = sum(not request.result().succeeded for request in clients.others)
    return Result(
        len(payments), failed, stack.double_charges(), keys, stack.requests(), slowest, elsewhere
    )


def compare(options: Options, database: str, event: str, server: str) -> list[Result]:
    """Run the proxies at the same time, each with its own replicas."""
    ready = threading.Barrier(len(options.proxies))
    plan = EVENTS[event]
    first_binary = options.previous if plan.is_upgrade and options.previous else options.binary

    def run(proxy: str) -> Result | None:
        directory = tempfile.mkdtemp(prefix=f"{event}-{server}-{proxy}-", dir=options.logs)
        with ExitStack() as cleanup:
            cleanup.callback(ready.abort)
            stack = Stack(cleanup, Path(directory).resolve(), server, database)
            stack.install(first_binary)
            stack.start_proxies(proxy, 1 if plan.has_one_proxy else 2, plan.checks_health)
            stack.install(options.binary)
            warm_up(stack.proxies[0].port)
            try:
                ready.wait()
            except threading.BrokenBarrierError:
                return None  # Another stack raises the cause.
            return measure(stack, proxy, event, options.rate)

    with ThreadPoolExecutor(len(options.proxies)) as threads:
        return [result for result in threads.map(run, options.proxies) if result]


def parse_options() -> Options:
    parser = argparse.ArgumentParser("scripts/incidents.sh", description=__doc__)
    parser.add_argument("binary", type=Path, help="the oncegate binary")
    parser.add_argument("--previous", type=Path, help="the binary that an upgrade starts from")
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    parser.add_argument("--servers", nargs="+", choices=SERVERS, help="replaces each event's own")
    parser.add_argument("--proxies", nargs="+", choices=PROXIES, default=list(PROXIES))
    parser.add_argument("--rate", type=int, default=8, help="payments per second (default: 8)")
    parser.add_argument("--logs", type=Path, help="keeps the processes' files in this directory")
    options = parser.parse_args(namespace=Options())
    for binary in (options.binary, options.previous):
        if binary and not binary.is_file():
            parser.error(f"{binary} is not a file")
    if not 1 <= options.rate <= 100:
        parser.error("--rate must be from 1 to 100")
    return options


def main() -> None:
    options, double_charges = parse_options(), 0
    with Servers() as databases, tempfile.TemporaryDirectory() as scratch:
        options.logs = options.logs or Path(scratch)
        options.logs.mkdir(parents=True, exist_ok=True)
        database = databases.create("postgresql")
        with ConnectionPool(database, min_size=1) as pool:
            Journal(pool).create_tables()
        print(f"Each cell shows {' / '.join(options.proxies)}.\n{HEADER}")
        for event in options.events:
            if EVENTS[event].is_upgrade and not options.previous:
                print(f"skipping {event}, which needs --previous", file=sys.stderr)
                continue
            for server in options.servers or EVENTS[event].servers:
                if event == "reload" and server not in PYTHON:
                    continue
                results = compare(options, database, event, server)
                double_charges += sum(it.double_charges for it in results if it.keys is not None)
                columns = zip(*results, strict=True)
                cells = [" / ".join("-" if n is None else str(n) for n in it) for it in columns]
                print(f"| {' | '.join([EVENTS[event].title, server, *cells])} |", flush=True)
    if double_charges:
        sys.exit(f"{double_charges} orders were charged twice through oncegate")


if __name__ == "__main__":
    main()
