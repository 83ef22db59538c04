"""Runs the Go and JUnit tests that need a database: drivers' errors, Spring and shared pools."""

import os
import subprocess

import pytest
from databases import Servers
from harness import TIMEOUT
from journal_harness import JAVA_WITH_SPRING, create_database

JUNIT = [
    "org.junit.platform.console.ConsoleLauncher",
    "--select-class=DatabaseTest",
    "--fail-if-no-tests",
    "--config=junit.jupiter.execution.parallel.enabled=true",
    "--config=junit.jupiter.execution.parallel.mode.default=concurrent",
]
SUITES = {
    "go": [f"{os.environ['GO_DRIVER']}.test", "-test.parallel=8"],
    "java": [*JAVA_WITH_SPRING, *JUNIT],
}


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
@pytest.mark.parametrize("language", SUITES)
def test_database_suite(databases: Servers, language: str, kind: str) -> None:
    env = os.environ | {"DATABASE_URL": create_database(databases, f"{language}--{kind}")}
    subprocess.run(SUITES[language], env=env, timeout=TIMEOUT, check=True)
