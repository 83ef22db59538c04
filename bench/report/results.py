"""Loads result rows and groups the runs of each case."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

Row = dict[str, Any]


class Case(NamedTuple):
    suite: str
    server: str
    workload: str
    clients: int


@dataclass
class Runs:
    rows: list[Row] = field(default_factory=list)

    def values(self, name: str) -> list[float]:
        return [row[name] for row in self.rows if row.get(name) is not None]

    def median(self, name: str) -> float:
        return median(self.values(name))

    def total(self, name: str) -> int:
        return int(sum(self.values(name)))

    def peak_rss_mib(self) -> float:
        return float(max(max(row["node_peak_rss_mib"]) for row in self.rows))

    def has_data(self) -> bool:
        return all(self.values("ops_per_s"))

    def failures(self) -> int:
        return self.total("errors") + self.total("violations")


Results = dict[Case, Runs]


def load(path: Path) -> tuple[Results, dict[str, list[Row]]]:
    """Returns the throughput results, and the rows of each other kind."""
    results: Results = {}
    others: dict[str, list[Row]] = {}
    for number, line in enumerate(path.read_text().splitlines(), 1):
        try:
            row = json.loads(line)
            if "kind" in row and row["kind"] != "throughput":
                others.setdefault(row["kind"], []).append(row)
                continue
            runs = results.setdefault(Case(*(row[name] for name in Case._fields)), Runs())
        except (ValueError, KeyError, TypeError) as error:
            raise ValueError(f"{path}:{number}: not a result row: {error}") from error
        runs.rows.append(row)
        if len(set(runs.values("batch_size"))) > 1:
            raise ValueError(f"{path}:{number}: mixed batch sizes; use one --out for each")
    if not results and not others:
        raise ValueError(f"{path} has no results")
    return results, others
