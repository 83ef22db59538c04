"""Runs Go or JUnit tests, and fails on a skip that ALLOWED_SKIPS does not name.

usage: foreign_skips.py COMMAND...     (Go with its verbose flag, or JUnit with its ASCII theme)
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any


def skips(output: str) -> Iterator[str]:
    """Yield "NAME: REASON" for each skip. In Go, that is the last line that its test has logged."""
    logged: dict[str, str] = {}
    test = ""
    for line in output.splitlines():
        if heading := re.match(r"=== (?:RUN|CONT|NAME) +(\S+)", line):
            test = heading[1]
        elif entry := re.match(r" +(\S+\.go):\d+: (.*)", line):
            logged[test] = f"{entry[1]}: {entry[2]}"
        elif skipped := re.search(r"--- SKIP: (\S+)", line):
            yield logged.pop(skipped[1], f"{skipped[1]}: no reason")
        elif aborted := re.search(r"-- .* \[[AS]\] (?:Assumption failed: )?(.*)", line):
            yield f"JUnit: {aborted[1]}"


def check(output: str) -> None:
    if not (allowed := os.environ.get("ALLOWED_SKIPS")):
        return
    patterns = Path(allowed).read_text().splitlines()
    for skip in skips(output):
        if not any(fnmatchcase(skip, pattern) for pattern in patterns):
            raise AssertionError(f'{allowed} does not allow the skip "{skip}"')


def run(command: list[str], **options: Any) -> None:
    done = subprocess.run(command, stdout=subprocess.PIPE, errors="replace", **options)
    if done.returncode:
        print(done.stdout)
    done.check_returncode()
    check(done.stdout)


if __name__ == "__main__":
    run(sys.argv[1:])
