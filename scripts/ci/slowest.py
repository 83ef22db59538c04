"""Prints the slowest stages, steps and tests of a run, and its failed tests.

usage: slowest.py DIRECTORY     (with stages.tsv, steps.tsv and JUnit reports)
"""

import sys
from pathlib import Path
from xml.etree import ElementTree

SHOWN = 15


def show(title: str, times: list[tuple[float, str]]) -> None:
    print(f"\n== {title}")
    for seconds, name in sorted(times, reverse=True)[:SHOWN]:
        print(f"{seconds:6.0f} s  {name}")


def name_of(case: ElementTree.Element) -> str:
    return f"{case.get('classname')} {case.get('name')}"


def main() -> None:
    directory = Path(sys.argv[1])

    failed = []
    for report in sorted(directory.glob("*.xml")):
        cases = list(ElementTree.parse(report).iter("testcase"))
        times = [(float(case.get("time", "0")), name_of(case)) for case in cases]
        show(f"slowest of {len(cases)} tests: {report.stem}", times)
        failed += [case for case in cases if case.findall("failure") or case.findall("error")]

    for table in sorted(directory.glob("*.tsv"), reverse=True):
        rows = [line.split("\t") for line in table.read_text().splitlines()]
        show(f"slowest {table.stem}", [(float(seconds), name) for seconds, name in rows])

    print(f"\nAll times are in {directory}.")
    for case in failed:
        print(f"FAILED {name_of(case)}")


if __name__ == "__main__":
    main()
