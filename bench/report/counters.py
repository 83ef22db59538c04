"""Markdown tables of the counts per operation that Callgrind measured."""

from statistics import median

from results import Row
from tables import number, table, with_range

COLUMNS = {
    "Instructions": "instructions",
    "L1 misses": "l1_misses",
    "Last-level misses": "ll_misses",
    "Allocations": "allocations",
    "System calls": "system_calls",
}
# These threads serve timers, such as the statistics, and no requests.
TIMER_THREADS = ("main", "node-", "scrub", "tokio-rt-worker")


def sums(runs: list[Row], name: str, thread: tuple[int, str] | None = None) -> list[float]:
    """For each run, the count of one thread, or of all that work for requests."""

    def counts(row: Row) -> bool:
        if thread:
            return thread == (row["node"], row["thread"])
        return not row["thread"].startswith(TIMER_THREADS)

    return [sum(row[name] for row in run["threads"] if counts(row)) for run in runs]


def render(rows: list[Row]) -> list[str]:
    cases: dict[tuple[str, str], list[Row]] = {}
    for row in rows:
        cases.setdefault((f"{row['workload']}:{row['clients']}", row["server"]), []).append(row)
    totals, details = [], []
    for case, runs in sorted(cases.items()):
        counts = [sums(runs, name) for name in COLUMNS.values()]
        errors = sum(run["errors"] for run in runs)
        totals.append([*case, *(with_range(median(it), it) for it in counts), str(errors)])
        for thread in sorted({(it["node"], it["thread"]) for run in runs for it in run["threads"]}):
            medians = [median(sums(runs, name, thread)) for name in COLUMNS.values()]
            if any(medians):
                details.append([*case, *map(str, thread), *map(number, medians)])
    return [
        "## Counts per operation",
        table(["Case", "Server", *COLUMNS, "Errors"], totals, 2),
        table(["Case", "Server", "Node", "Thread", *COLUMNS], details, 4),
    ]
