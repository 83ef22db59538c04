"""Markdown tables of goodput and latency in an open loop."""

from statistics import median

from results import Row
from tables import number, table, with_range

GOODPUT_TARGET = 0.8
COLUMNS = {
    "Goodput/s": "goodput",
    "p50 ms": "p50_ms",
    "p99 ms": "p99_ms",
    "Refused/s": "refused_per_s",
    "Refusal p50 ms": "refusal_p50_ms",
    "Refusal p99 ms": "refusal_p99_ms",
    "Unsent/s": "unsent_per_s",
}


def step_row(runs: list[Row], index: int) -> list[str]:
    steps = [run["steps"][index] for run in runs]
    # Compaction can lower the capacity that is measured before one step, which would flatter it.
    peaks = [max(step["capacity"] for step in run["steps"]) for run in runs]
    shares = [step["goodput"] / peak for step, peak in zip(steps, peaks, strict=True)]
    verdict = "met" if median(shares) >= GOODPUT_TARGET else "missed"
    return [
        f"{steps[0]['load']:.0%}",
        *(number(median(step[name] for step in steps)) for name in COLUMNS.values()),
        str(sum(step["errors"] for step in steps)),
        f"{with_range(median(shares), shares)}, {verdict}" if steps[0]["load"] > 1 else "",
    ]


def summary(runs: list[Row]) -> str:
    capacities = [step["capacity"] for run in runs for step in run["steps"]]
    failed, retries, indeterminate = (
        sum(run[name] for run in runs) for name in ("failed_retries", "retries", "indeterminate")
    )
    errors = [step["first_error"] for run in runs for step in run["steps"] if step["errors"]]
    return (
        f"The capacity was {with_range(median(capacities), capacities)} requests per second. "
        f"{failed} of {retries:,} retries failed, and {indeterminate:.0f} keys became indeterminate."
    ) + (f" The first error was `` {errors[0]!r} ``." if errors else "")


def render(rows: list[Row]) -> list[str]:
    parts = []
    header = ["Load", *COLUMNS, "Errors", f"Goodput ÷ peak (target {GOODPUT_TARGET})"]
    for server in dict.fromkeys(row["server"] for row in rows):
        runs = [row for row in rows if row["server"] == server]
        steps = (step_row(runs, index) for index in range(len(runs[0]["steps"])))
        parts += [f"## Overload of {server}", summary(runs), table(header, steps, 0)]
    return parts
