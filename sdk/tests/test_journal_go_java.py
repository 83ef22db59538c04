"""Runs the Go and JUnit tests that need a database: drivers' errors, Spring and shared pools."""

import os
from contextlib import ExitStack, closing
from pathlib import Path

import foreign_skips
import pytest
from databases import Servers
from harness import TIMEOUT
from journal_harness import (
    CHARGE,
    COMMANDS,
    JAVA_WITH_SPRING,
    REFUNDING,
    REFUSED,
    Application,
    Control,
    Request,
    blocked,
    create_database,
    decide,
)

RELEASED = Path(os.environ["GO_DRIVER"]).parent / "released"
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


@pytest.mark.parametrize("language", SUITES)
def test_a_journal_is_shared_with_the_released_library(
    databases: Servers, control: Control, language: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not RELEASED.exists():
        pytest.skip("scripts/sdk.sh builds release 0.4.0 only in a checkout with its history")
    drivers = {"go": [RELEASED / "go-driver"], "java": ["java", f"@{RELEASED}/arguments"]}
    database = create_database(databases, language)
    with ExitStack() as stack:
        with monkeypatch.context() as patch:
            patch.setitem(COMMANDS, language, [*drivers[language], "journal"])
            old = stack.enter_context(closing(Application(language, database, control)))
        new = stack.enter_context(closing(Application(language, database, control)))
        for first, second in ((old, new), (new, old)):
            for point in ("sent:charge", "sent:save", "end"):
                it = Request(first, control)
                assert it.send(fails={point: 500}) == "incomplete"
                it.url = second.url
                assert it.send() == "complete"
                it.assert_paid_once(database, it.response)
        it = Request(new, control)
        [charge] = it.report(fails={"sent:charge": 500})["steps"]
        it.url = old.url
        for action, result in (("new_key", ""), ("happened", f'"{"x" * 2046}"')):
            assert it.report(decide(action, charge, result)) == {"marker": blocked("charge")}
        assert it.report("; finished=0; verify") == {"marker": "complete"}
        keyed, refused = Request(new, control), Request(new, control)
        keyed.send(steps=[(*CHARGE, {"key": "own"})], fails={"sent:charge": 500})
        refused.send(steps=REFUNDING, fails=REFUSED, status=500)
        keyed.url = refused.url = old.url
        assert (keyed.send(), keyed.keys) == (blocked("charge"), ["own"])
        assert refused.send(steps=REFUNDING) == blocked("save")
        assert refused.balance(database) == (1, 1, 0)
