"""Runs a measurement, and saves its valid results."""

import json
import os
import platform
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

import markdown
import saved
from measurements import MEASUREMENTS, ON_TUNED, WITH_TUNED

ATTEMPTS = 3

# A missed target is a result. A run that the machine has disturbed is none.
INVALID = re.compile(r"\b([Ii]nvalid[:,]|Unfinished|[1-9]\d* had no valid run)")
MISSED = "a run has missed its target"


class Binaries(NamedTuple):
    release: Path
    tuned: Path | None
    previous: Path | None
    is_debug: bool = False  # A debug build stands in for the release build.


def _version(binary: Path) -> str:
    return subprocess.check_output([binary, "--version"], text=True).strip()


def _machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return f"{os.cpu_count()} cores, {model[1] if model else platform.machine()}"


def _run(words: list[str], release: Path) -> subprocess.CompletedProcess[str]:
    """Capture the output of bench/run.sh, and show its progress meanwhile."""
    command = ["bench/run.sh", *words]
    env = {**os.environ, "ONCEGATE_BIN": str(release)}
    messages = ""
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(
            command, cwd=saved.ROOT, env=env, stdout=output, stderr=subprocess.PIPE, text=True
        ) as child:
            for line in child.stderr or ():
                sys.stderr.write(line)
                messages += line

        output.seek(0)
        return subprocess.CompletedProcess(command, child.returncode, output.read(), messages)


def _attempt(command: str, is_suite: bool, binaries: Binaries) -> list[saved.Row] | None:
    """Return `None` if the run was invalid."""
    paths = {"TUNED": binaries.tuned, "PREVIOUS": binaries.previous}
    with tempfile.TemporaryDirectory() as out:
        words = [str(paths.get(word, word)) for word in command.split()]
        result = _run([*words, "--out", out] if is_suite else words, binaries.release)
        print(result.stdout, flush=True)

        if result.returncode and MISSED not in result.stderr:
            raise RuntimeError(f"bench/run.sh {command} has failed:\n{result.stderr[-3000:]}")
        if is_suite:
            return list(map(json.loads, Path(out, "results.jsonl").read_text().splitlines()))
    return None if INVALID.search(result.stdout) else markdown.read_rows(result.stdout)


def _rows(command: str, is_suite: bool, binaries: Binaries) -> list[saved.Row]:
    for _ in range(ATTEMPTS):
        print(f"running bench/run.sh {command}", file=sys.stderr)
        if rows := _attempt(command, is_suite, binaries):
            return rows
    raise RuntimeError(f"bench/run.sh {command} had no valid run; use a quieter machine")


def measure(name: str, binaries: Binaries) -> list[str]:
    """Run the parts that these builds have not measured yet, and return their errors."""
    command, parts, jobs, is_suite, fields = MEASUREMENTS[name]
    builds = {"debug" if binaries.is_debug else "release": _version(binaries.release)}
    if binaries.previous and "--baseline PREVIOUS" in command:
        builds["previous"] = _version(binaries.previous)
    if binaries.tuned and name in WITH_TUNED:
        builds["tuned"] = _version(binaries.tuned)
        command = re.sub(r"oncegate([^,]*)", r"oncegate\1,baseline\1", command, count=1)
        command += " --baseline TUNED"
    if binaries.tuned and name in ON_TUNED:
        builds = {"tuned": _version(binaries.tuned)}
        command += " --binary TUNED"

    earlier = saved.load(name).items()
    done = {part for part, run in earlier if (run["command"], run["builds"]) == (command, builds)}

    errors = []
    pool = ThreadPoolExecutor(jobs)
    try:
        pending = {
            pool.submit(_rows, f"{command} {part}", is_suite, binaries): part
            for part in parts
            if part not in done
        }
        for future in as_completed(pending):
            if error := future.exception():
                errors.append(str(error))
                continue
            rows = [{key: row[key] for key in fields or row} for row in future.result()]
            run = saved.Run(command=command, builds=builds, machine=_machine(), rows=rows)
            saved.save(name, pending[future], run)
    finally:
        pool.shutdown(cancel_futures=True)
    return errors
