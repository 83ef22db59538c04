"""Markdown tables of throughput, latency and cost."""

from collections.abc import Iterable
from statistics import median

from results import Case, Results, Runs


def table(header: list[str], rows: Iterable[list[str]], text_columns: int) -> str:
    rule = ["---"] * text_columns + ["--:"] * (len(header) - text_columns)
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, rule, *rows])


def number(value: float) -> str:
    decimals = 0 if value >= 100 or value == 0 else 1 if value >= 10 else 2 if value >= 0.1 else 3
    return f"{value:,.{decimals}f}"


def with_range(value: float, values: list[float]) -> str:
    spread = f" ({number(min(values))}–{number(max(values))})" if len(values) > 1 else ""
    return number(value) + spread


def paired_ratios(ours: Runs, theirs: Runs, name: str) -> list[float]:
    """The ratio within each run, in which a drift of the machine's speed cancels out."""
    return [a / b for a, b in zip(ours.values(name), theirs.values(name))]


def ratio(ours: Runs, theirs: Runs, name: str) -> str:
    """The median and the range of the ratios within each run."""
    if not (ours.has_data() and theirs.has_data()):
        return ""
    by_run = paired_ratios(ours, theirs, name)
    return with_range(median(by_run), by_run)


def labels(case: Case, runs: Runs) -> list[str]:
    size = f" of {runs.median('batch_size'):.0f}" if case.workload == "batch" else ""
    return [case.workload + size, case.server, str(case.clients)]


def by_workload(suite: Results) -> list[tuple[Case, Runs]]:
    order = [case.workload for case in suite]
    return sorted(suite.items(), key=lambda it: (order.index(it[0].workload), it[0].clients))


def performance(suite: Results) -> str:
    first = next(iter(suite))
    # Other products show oncegate's multiple. Variants are shown relative to the first one.
    variants = first.suite not in ("peers", "responses", "disk", "proxy")
    has_sizes = first.suite == "responses"
    rows = []
    for case, runs in by_workload(suite):
        row = labels(case, runs)
        for name in ("ops_per_s", "p50_ms", "p99_ms"):
            row.append(with_range(runs.median(name), runs.values(name)))
        reference = suite.get(case._replace(server=first.server), runs)
        pair = (runs, reference) if variants else (reference, runs)
        row.append("" if reference is runs else ratio(*pair, "ops_per_s"))
        if has_sizes:
            sizes = runs.values("disk_bytes_per_op")
            row.append(number(median(sizes)) if sizes else "")
        rows.append([*row, str(runs.total("errors")), str(len(runs.rows))])
    relative = f"This ÷ {first.server}" if variants else f"{first.server} ÷ this"
    header = ["Workload", "Server", "Clients", "Ops/s", "p50 ms", "p99 ms", relative]
    if has_sizes:
        header.append("Bytes on disk/key")
    return table([*header, "Errors", "Runs"], rows, 2)


def cost(suite: Results) -> str:
    columns = {
        "Server CPU µs/op": "server_cpu_us_per_op",
        "Client CPU µs/op": "client_cpu_us_per_op",
        "Context switches/op": "context_switches_per_op",
        "Fsyncs/op": "fsyncs_per_op",
        "Log entries/op": "entries_per_op",
        "Disk reads/op": "disk_reads_per_op",
    }
    rows = []
    for case, runs in by_workload(suite):
        row = labels(case, runs)
        row += [number(runs.median(name)) if runs.values(name) else "" for name in columns.values()]
        row += [f"{runs.peak_rss_mib():.0f}", f"{runs.median('idle_share'):.0%}"]
        is_oncegate = case.server.startswith(("oncegate", "baseline"))
        rows.append(row + (threads(runs) if is_oncegate else ["", ""]))
    header = ["Workload", "Server", "Clients", *columns, "Peak MiB/node", "Machine idle"]
    return table([*header, "Busiest thread", "CPU by thread name"], rows, 2)


def threads(runs: Runs) -> list[str]:
    by_run = [row["thread_shares"] for row in runs.rows]
    names = {name for run in by_run for name in run}
    shares = sorted((median(run.get(name) or 0 for run in by_run), name) for name in names)
    listed = (f"{name} {share:.0%}" for share, name in reversed(shares) if share >= 0.01)
    return [f"{runs.median('busiest_thread_share'):.0%}", ", ".join(listed)]


def checks(suite: Results) -> str:
    lines = []
    for case, runs in suite.items():
        prefix = f"- {case.server}, {case.workload}:{case.clients}:"
        if keys := runs.total("contended_keys"):
            wrong = runs.total("violations")
            lines.append(f"{prefix} {wrong} of {keys:,} keys did not have exactly one winner")
        if error := next((row["first_error"] for row in runs.rows if row["first_error"]), None):
            lines.append(f"{prefix} first error: `` {error!r} ``")
    return "\n".join(lines)
