"""Writes report.md and latency.svg from the results of bench/run.sh, and prints the report."""

import argparse
import sys
from pathlib import Path

import counters
import overload
import plot
import ratios
import tables
import targets
from results import Results, Row, load


def write_report(directory: Path, results: Results, others: dict[str, list[Row]]) -> str:
    environment = (directory / "environment.txt").read_text().splitlines()
    parts = [
        "# Peer benchmark",
        "\n".join(f"- {line}" for line in dict.fromkeys(environment)),
        "Values are medians, with the range over the runs in parentheses. Memory is the maximum.",
    ]
    if any(case.suite != "requests" for case in results):
        parts += ["## Targets", targets.render(results)]
    if svg := plot.render(results):
        (directory / "latency.svg").write_text(svg)
        parts.append("![Claim latency against throughput](latency.svg)")
    for name in dict.fromkeys(case.suite for case in results):
        suite = {case: runs for case, runs in results.items() if case.suite == name}
        parts.append(f"## {name.capitalize()}")
        parts += [tables.performance(suite), tables.checks(suite), tables.cost(suite)]
        if name == "requests":
            parts.append(ratios.render(suite))
    for kind, render in (("overload", overload.render), ("counters", counters.render)):
        if kind in others:
            parts += render(others[kind])
    report = "\n\n".join(filter(None, parts))
    (directory / "report.md").write_text(report + "\n")
    return report


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 bench/report", description=__doc__)
    parser.add_argument("directory", type=Path, help="the output directory of bench/run.sh")
    directory = parser.parse_args().directory
    try:
        results, others = load(directory / "results.jsonl")
        print(write_report(directory, results, others))
    except (OSError, ValueError) as error:
        sys.exit(f"error: {error}")
    if any(runs.total("violations") for runs in results.values()):
        sys.exit("error: a contended key did not have exactly one winner; see the report")
    if any(run["failed_retries"] or run["indeterminate"] for run in others.get("overload", [])):
        sys.exit("error: overload left keys that could not be retried; see the report")


if __name__ == "__main__":
    main()
