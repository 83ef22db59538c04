"""Runs the Go and JUnit tests that need a database: drivers' errors, Spring and shared pools."""

import os

import foreign_skips
import pytest
from databases import Servers
from harness import TIMEOUT
from journal_harness import (
    JAVA_WITH_SPRING,
    create_database,
)

JUNIT = [
    "org.junit.platform.console.ConsoleLauncher",
    "execute",
    "--select-class=DatabaseTest",
    "--fail-if-no-tests",
    "--details-theme=ascii",
    "--disable-ansi-colors",
    "--config=junit.jupiter.execution.parallel.enabled=true",
    "--config=junit.jupiter.execution.parallel.mode.default=concurrent",
]
# Other files run these tests, with what they need.
GO_ELSEWHERE = "-test.skip=Frameworks|HostProbes"
SUITES = {
    "go": [f"{os.environ['GO_DRIVER']}.test", "-test.v", "-test.parallel=8", GO_ELSEWHERE],
    "java": [*JAVA_WITH_SPRING, *JUNIT],
}


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
@pytest.mark.parametrize("language", SUITES)
def test_database_suite(databases: Servers, language: str, kind: str) -> None:
    env = os.environ | {"DATABASE_URL": create_database(databases, f"{language}--{kind}")}
    env["ONCEGATE_VERIFY"] = "1"
    foreign_skips.run(SUITES[language], env=env, timeout=TIMEOUT)
