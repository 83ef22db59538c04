"""The files in bench/results, one for each measurement."""

import json
from pathlib import Path
from typing import Any, TypedDict

from measurements import MEASUREMENTS

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "bench/results"

Row = dict[str, Any]


class Run(TypedDict):
    command: str
    builds: dict[str, str]  # The versions of the release build and of the tuned one.
    machine: str
    rows: list[Row]


def load(name: str) -> dict[str, Run]:
    """The saved runs of a measurement, by their part."""
    file = FOLDER / f"{name}.json"
    runs = json.loads(file.read_text()) if file.exists() else {}
    return {part: runs[part] for part in MEASUREMENTS[name].parts if part in runs}


def save(name: str, part: str, run: Run) -> None:
    runs = {**load(name), part: run}
    (FOLDER / f"{name}.json").write_text(json.dumps(runs, indent=1, ensure_ascii=False) + "\n")


def runs(name: str) -> dict[str, Run]:
    """Like `load`, but every part must have its run."""
    found = load(name)
    if len(found) < len(MEASUREMENTS[name].parts):
        raise ValueError(
            f"the results of {name} are incomplete; run python3 bench/figures/renew.py {name}"
        )
    return found


def rows(name: str) -> list[Row]:
    return [row for run in runs(name).values() for row in run["rows"]]
