"""Runs a cluster over lossy, full and slow links and on slow disks, and checks each target."""

from argparse import Namespace
from dataclasses import replace
from functools import partial

from rig import command, table
from rig.clients import Clients
from rig.cluster import Cluster
from rig.counts import count
from rig.network import NO_DISTANCE, REGIONS, ROUND_TRIPS, Host
from rig.store import Site
from rig.watch import watching

from .report import COLUMNS, cells, details, summary
from .rows import ROWS, Row
from .trial import Trial

SETTLE_SECONDS = 2

# Within one region, leaders spread after five quiet seconds, which must precede the fault.
SPREAD_SECONDS = 7


def describe(name: str, row: Row) -> str:
    load = f"{row.load.rate:.3g}/s in each region, {row.load.response_bytes:,} bytes"
    return f"{name}: {row.title} ({load}, host {row.host})"


async def measure(options: Namespace, name: str, row: Row) -> tuple[list[str], list[str]]:
    """Return the lines of a row's report, and its cells, of which the last is its verdict."""
    is_near = row.setup.is_one_region
    site = Site(name, options.logs, NO_DISTANCE if is_near else ROUND_TRIPS, row.host)

    async with Cluster(options.binary, site, row.setup) as cluster:
        if is_near:
            await cluster.settle(SPREAD_SECONDS, REGIONS)
        else:
            await cluster.settle(SETTLE_SECONDS, "A")

        trial = Trial(cluster, Clients(cluster, row.load), options.seconds, options.verbose)
        with watching(cluster, trial.samples):
            await row.run(trial)

        invalid = trial.clients.why_invalid()
        counts = await count(cluster, trial.clients.payments)
        trial.require_common_targets(counts)

        lines = [*details(trial), ""] if options.verbose else []
        lines += summary(trial, counts)
        if options.logs:
            lines.append(f"Logs: {cluster.folder}")

    verdict = f"Missed: {'; '.join(trial.misses)}" if trial.misses else "Met"
    if invalid:
        verdict = f"Invalid, because {invalid}. {verdict}"
    return lines, [*cells(trial), verdict]


async def print_row(options: Namespace, name: str) -> list[str]:
    """Print a row's report, and return its cells."""
    row = ROWS[name]
    size = int(options.response_bytes or row.load.response_bytes)
    load = replace(row.load, rate=options.rate or row.load.rate, response_bytes=size)
    row = replace(row, load=load, host=options.host or row.host)

    try:
        lines, results = await measure(options, name, row)
    except (TimeoutError, RuntimeError) as error:
        lines = []
        results = [*"-" * len(COLUMNS), f"Unfinished: {' '.join(str(error).split())}"]

    print(describe(name, row), *lines, results[-1], sep="\n  ", end="\n\n", flush=True)
    title = f"{row.title}, without BBR" if row.host is Host.CUBIC else row.title
    return [title, f"{load.rate:.3g} of {size:,} bytes", *results]


async def print_rows(options: Namespace) -> bool:
    rows = (partial(print_row, options, name) for name in options.rows or ROWS)
    results = [row async for row in command.in_order(options.jobs, rows)]

    table.heading("Fault", "Responses a second in each region", *COLUMNS, "Target")
    for row in results:
        table.row(*row)
    return all(verdict == "Met" for *_, verdict in results)


def parse_options() -> Namespace:
    parser = command.parser("flow", __doc__, has_jobs=True)
    parser.epilog = "\n  ".join(["rows:", *(describe(name, row) for name, row in ROWS.items())])

    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="default: all")
    add("--seconds", type=command.between(20, 600), default=60, help="of each fault (default: 60)")
    add("--host", type=Host, choices=list(Host), help="refuses BBR, allows it, or is also tuned")
    add("--rate", type=command.between(0.05, 500), help="replaces the row's payments a second")
    add("--response-bytes", type=command.between(16, 1e6), help="replaces the row's size")
    add("-v", "--verbose", action="store_true", help="adds a timeline, problems and the status")

    options = parser.parse_intermixed_args()
    for name in options.rows:
        if name not in ROWS:
            parser.error(f"there is no row {name}; choose from {', '.join(ROWS)}")
    return options


if __name__ == "__main__":
    command.run(print_rows(parse_options()))
