"""Compares pytest's reports with exceptions.toml. usage: compare.py JUNIT_FILE..."""

import re
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

EXCEPTIONS = Path(__file__).with_name("exceptions.toml")


@dataclass(frozen=True)
class Correction:
    """Tests that expect a result which this release corrects."""

    tests: list[str]
    wrong_result: str
    message: str = ""  # A part of the only failure that is excused.

    def excuses(self, messages: list[str]) -> bool:
        return bool(messages) and all(self.message in each for each in messages)


def read_results(reports: list[str]) -> dict[str, list[str]]:
    """Return the failures' messages of each test that ran, by `FILE::NAME[PARAMETERS]`."""
    results: dict[str, list[str]] = {}
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            if case.find("skipped") is not None:
                continue
            module = case.attrib["classname"].rpartition(".")[2]
            name = f"{module}.py::{case.attrib['name']}"
            failures = case.findall("failure") + case.findall("error")
            messages = [" ".join(each.get("message", "").split()) for each in failures]
            results.setdefault(name, []).extend(messages)
    return results


def matches(pattern: str, test: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), test) is not None


def compare(results: dict[str, list[str]], corrections: list[Correction]) -> list[str]:
    """Print what became of each exception, and return the problems."""
    problems = []
    unexplained = {test for test, messages in results.items() if messages}
    for correction in corrections:
        for pattern in correction.tests:
            matched = {test for test in results if matches(pattern, test)}
            excused = {test for test in matched if correction.excuses(results[test])}
            unexplained -= excused
            if not matched:
                print(f"not run: {pattern}")
            elif excused:
                print(f"fails as listed: {pattern}\n    {correction.wrong_result}")
            elif not any(results[test] for test in matched):
                problems.append(f"no longer fails, so remove its exception: {pattern}")
    return problems + [f"fails without an exception: {test}" for test in sorted(unexplained)]


def main() -> None:
    listed = tomllib.loads(EXCEPTIONS.read_text()).get("exception", [])
    results = read_results(sys.argv[1:])
    problems = compare(results, [Correction(**entry) for entry in listed])
    if not results:
        problems.append("no test ran")
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(results)} tests ran on the previous release's examples, and only listed ones failed")


if __name__ == "__main__":
    main()
