"""`oncegate verify` with real faults. `EXHAUSTIVE=1` runs the whole table of handlers."""

import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from databases import Servers
from harness import EXHAUSTIVE, HERE, wait_for
from journal_harness import COMMANDS
from verify_harness import (
    ALWAYS,
    BY_ORDER,
    RELEASE,
    REQUIRED,
    TAKEOVER,
    Bank,
    Script,
    Shop,
    harms,
    is_listening,
    nginx,
    python,
)

NewShop = Callable[..., Shop]
slow = pytest.mark.skipif(not EXHAUSTIVE, reason="needs EXHAUSTIVE=1")
KILL = "kill after POST /charges"
LATE_ERROR = "504 from POST /charges"
CUT_BEFORE = "connection cut before the handler"
RESEND = "resend under the prefix"


@dataclass
class Row:
    """A handler, the harm that real faults do to it, and the scenario that must say so."""

    command: str
    harm: str | None = None
    scenario: str = KILL
    says: str = "ran once"
    policy: str = ALWAYS
    database: str = "sqlite"
    plan: dict[str, Any] | None = None


OWN_KEY = python("own_key no-library")
CHECKS_FIRST = python("checks_first no-library")
TABLE = {
    # Correct
    "three steps": Row(python("three_steps"), policy=REQUIRED),
    "three steps, always": Row(python("three_steps")),
    "no library": Row(OWN_KEY, policy=TAKEOVER),
    "reconciled": Row(OWN_KEY, policy=RELEASE),
    "fails closed": Row(CHECKS_FIRST, says="would wait", policy=""),
    "keyless provider": Row(python("keyless_provider"), says="would wait"),
    "refunds in doubt": Row(python("refunds_when_in_doubt"), None, LATE_ERROR, "after a refund"),
    "refunds if unsaved": Row(python("refunds_if_unsaved"), None, 'error in "save"', "a refund"),
    "after commit": Row(python("after_commit")),
    "queue": Row(python("queues_a_task")),
    "named by row": Row(python("named_by_recorded_row")),
    "nested call": Row(python("nested_call"), policy=REQUIRED, database="postgresql"),
    # Wrong in ways that only real faults show
    "check in a step": Row(python("checks_first_in_a_step"), "twice", says="without a key"),
    "check and takeover": Row(CHECKS_FIRST, "twice", says="without a key", policy=TAKEOVER),
    "check and release": Row(CHECKS_FIRST, "twice", says="without a key", policy=RELEASE),
    "no variable": Row(f"ONCEGATE_VERIFY= {python('ignores_key')}", "twice", says="ran twice"),
    "row name, no key": Row(python("named_by_row_without_key"), "twice", says="ran twice"),
    "no step": Row(python("no_step"), "twice", says="ran twice"),
    "504 is a decline": Row(python("declines_on_504"), "lost", LATE_ERROR, "no decline"),
    "timeout is a decline": Row(
        python("declines_on_timeout"), "lost", "no reply to POST /charges", "no decline"
    ),
    "stored 500": Row(f"FAILURE_STATUS=500 {OWN_KEY}", "lost", LATE_ERROR, "was stored", TAKEOVER),
    "lock": Row(python("lock_in_finally"), "stuck", says="finally"),
    "lock and takeover": Row(
        python("lock_in_finally no-library"), "lost", says="finally", policy=TAKEOVER
    ),
    "after response": Row(python("after_response"), "lost", "kill after the response", "outbox"),
    "swallowed in step": Row(
        python("swallows_error_in_step"), "lost", "503 from POST /charges", "swallows"
    ),
    "refund outside": Row(python("refunds_outside_step"), "lost", LATE_ERROR, "refunded charge"),
    "ID outside": Row(
        python("id_outside_step"), "wrong response", "kill before the response", "differs in /row"
    ),
    # Wrong in ways that interruptions show too
    "effect outside": Row(python("effect_outside_step"), "twice", "gateway dies", "outside every"),
    "other connection": Row(
        python("other_connection"), "twice", 'crash inside "save"', "ORM", database="postgresql"
    ),
    "no key": Row(python("ignores_key"), "twice", says="without a key"),
    "random key": Row(python("random_key"), "twice", says="with another key"),
    "timestamp": Row(python("timestamp"), "stuck", says="/at differs"),
    "branch": Row(python("branches"), "stuck", says="another branch"),
    "swallowed": Row(python("swallows_error"), "stuck", 'error in "charge"', "swallows"),
    "no journal": Row(CHECKS_FIRST, "twice", "clean request", "keeps no journal"),
    "blind lookup": Row(
        CHECKS_FIRST,
        "twice",
        "lookup after the request ran",
        "not find",
        RELEASE.replace("?", "?x"),
    ),
    "nested row ID": Row(python("nested_row_id"), "stuck", says="sequence", database="postgresql"),
}

CHARGE = {"kind": "call", "name": "charge", "payload": 1}
SAVE = {"kind": "transaction", "name": "save"}
for language, words in COMMANDS.items():
    command = shlex.join(map(str, words))
    nested = {"steps": [SAVE | {"calls": [CHARGE]}]}
    all_final = {"steps": [CHARGE | {"final": "all"}, SAVE], "catch": True}
    TABLE[f"{language} correct"] = Row(command, database="postgresql", plan=nested)
    TABLE[f"{language} all final"] = Row(
        command, "lost", 'error in "charge"', "any error as final", ALWAYS, "postgresql", all_final
    )

SAMPLE = ["no library", "check and takeover", "504 is a decline"]


@pytest.fixture
def new_shop(databases: Servers, tmp_path: Path) -> Iterator[NewShop]:
    with ExitStack() as shops:

        def create(command: str, policy: str, database: str = "sqlite") -> Shop:
            shop = Shop(tmp_path, databases.create(database), command, policy)
            return shops.enter_context(closing(shop))

        yield create


def failures(report: dict[str, Any]) -> dict[str, str]:
    assert report["error"] is None
    return {name: line["advice"] for name, line in report["scenarios"].items() if line["failed"]}


@pytest.mark.parametrize("name", TABLE if EXHAUSTIVE else SAMPLE)
def test_verdict_agrees_with_real_faults(name: str, new_shop: NewShop) -> None:
    row = TABLE[name]
    shop = new_shop(row.command, row.policy, row.database)
    shop.script = Script(row.plan) if row.plan else None

    report = shop.verify(*shop.real_faults())
    assert not is_listening(shop.port)
    # A response that changes is pointed out without failing.
    if row.harm in (None, "wrong response"):
        assert failures(report) == {}
    else:
        assert row.scenario in failures(report)
    assert row.says in str(report["scenarios"][row.scenario])

    assert next(filter(None, harms(shop)), None) == row.harm


@slow
def test_lookup_that_asks_only_the_database_fails(new_shop: NewShop) -> None:
    shop = new_shop(CHECKS_FIRST, BY_ORDER.replace("PATH", "lookup"))
    report = shop.verify(*shop.real_faults())
    assert KILL in failures(report)
    assert "ran twice" in str(report["scenarios"][KILL])


@slow
def test_lookup_that_asks_the_provider_passes(new_shop: NewShop) -> None:
    shop = new_shop(CHECKS_FIRST, BY_ORDER.replace("PATH", "provider-lookup"))
    report = shop.verify(*shop.real_faults())
    assert failures(report) == {}
    assert "would wait" in str(report["scenarios"][KILL])


@pytest.mark.parametrize(
    ("arguments", "policy", "scenario", "advice"),
    [
        ("three_steps catch-all", REQUIRED, "prefix without the library", "only its own path"),
        ("three_steps unlisted", REQUIRED, RESEND, "does not list this route"),
        ("three_steps no-library", REQUIRED, "clean request", "keeps no journal"),
        ("own_key", ALWAYS, "clean request", "succeeded without one"),
        pytest.param(
            "charges_before_begin inside-authentication",
            REQUIRED,
            "request without credentials",
            "begin the journal before any effect",
            marks=slow,
        ),
    ],
    ids=["catch-all", "unlisted", "no library", "no journal", "effect before begin"],
)
def test_declared_journal_needs_a_sound_application(
    arguments: str, policy: str, scenario: str, advice: str, new_shop: NewShop
) -> None:
    shop = new_shop(python(arguments), policy)
    shop.start()
    assert advice in failures(shop.verify())[scenario]


@pytest.mark.parametrize(
    ("locations", "advice"),
    [
        (r"location / { APP } location ~ /\. { deny all; }", "location ^~"),
        pytest.param(
            "location /plain/ { APP } location / { return 200 page; }", "front end", marks=slow
        ),
        pytest.param(
            'location /plain/ { APP } location / { APP proxy_set_header Authorization ""; }',
            "caller",
            marks=slow,
        ),
    ],
    ids=["hidden files", "front end", "identity by path"],
)
def test_resend_must_get_through_nginx(locations: str, advice: str, new_shop: NewShop) -> None:
    shop = new_shop(python("three_steps"), REQUIRED)
    shop.start()
    with nginx(shop, locations):
        found = failures(shop.verify())
    assert list(found) == [RESEND]
    assert advice in found[RESEND]


@slow
def test_resend_must_get_through_gunicorn(new_shop: NewShop) -> None:
    server = shlex.join([sys.executable, "-m", "gunicorn", f"--pythonpath={HERE}"])
    application = shlex.quote("verify_handlers:assemble('three_steps')")
    shop = new_shop(f"SCRIPT_NAME=/shop {server} --bind=127.0.0.1:$PORT {application}", REQUIRED)
    shop.upstream += "/shop"
    found = failures(shop.verify(*shop.real_faults()))
    assert list(found) == [RESEND]
    assert "SCRIPT_NAME" in found[RESEND]


@pytest.mark.parametrize(
    ("policy", "rule", "verdict"),
    [
        (REQUIRED, "location ^~ /.oncegate/ { APP }", "would wait for an operator"),
        pytest.param(ALWAYS, "", "ran once", marks=slow),
    ],
    ids=["required", "always"],
)
def test_remedies_for_nginx_pass(policy: str, rule: str, verdict: str, new_shop: NewShop) -> None:
    shop = new_shop(python("three_steps inside-authentication"), policy)
    shop.start()
    with nginx(shop, r"location / { APP } location ~ /\. { deny all; } " + rule):
        report = shop.verify()
    assert failures(report) == {}
    assert report["scenarios"][CUT_BEFORE]["verdict"] == verdict
    assert (RESEND in report["scenarios"]) == (policy == REQUIRED)


def test_decline_passes_as_an_expected_refusal(new_shop: NewShop) -> None:
    shop = new_shop(f"ONCEGATE_VERIFY=1 {python('three_steps')}", ALWAYS)
    shop.bank.fault = "402"
    if not EXHAUSTIVE:
        shop.start()
    report = shop.verify("--expect-refusal", *(shop.real_faults() if EXHAUSTIVE else []))
    assert failures(report) == {}
    assert report["scenarios"]['crash after "charge"']["verdict"] == "refused"


def test_decline_that_is_not_final_is_no_refusal(new_shop: NewShop) -> None:
    shop = new_shop(f"ONCEGATE_VERIFY=1 {python('swallows_error')}", ALWAYS)
    shop.bank.fault = "402"
    shop.start()
    assert "final_on" in failures(shop.verify("--expect-refusal"))["clean request"]


@slow
@pytest.mark.parametrize("client", COMMANDS)
def test_library_makes_a_call_fail(client: str, new_shop: NewShop) -> None:
    command = shlex.join(map(str, COMMANDS[client]))
    shop = new_shop(f"ONCEGATE_VERIFY=1 {command}", ALWAYS, "postgresql")
    shop.script = Script({"steps": [CHARGE, SAVE]})
    shop.start()
    shop.relay_port = shop.bank.server_port  # The script calls the bank itself.
    report = shop.verify()
    assert failures(report) == {}
    assert report["scenarios"]['failed call in "charge"']["verdict"] == "ran once"


@pytest.mark.parametrize(
    ("command", "policy", "scenario"),
    [
        (CHECKS_FIRST, TAKEOVER, "kill inside the handler"),
        (python("ignores_key"), ALWAYS, "steps"),
        (f"ONCEGATE_VERIFY=1 {python('no_step')}", ALWAYS, "steps"),
        (f"ONCEGATE_VERIFY=1 {python('named_by_row_without_key')}", ALWAYS, 'crash before "charge'),
        (f"ONCEGATE_VERIFY=1 {python('fallback_key')}", ALWAYS, "warning fallback-key"),
    ],
    ids=["takeover", "no variable", "no step", "row name", "warning"],
)
def test_strict_fails_on_what_was_not_tested(
    command: str, policy: str, scenario: str, new_shop: NewShop
) -> None:
    shop = new_shop(command, policy)
    shop.start()
    [name] = failures(shop.verify("--strict"))
    assert name.startswith(scenario)


@slow
def test_calls_of_a_queue_are_disturbed_too(new_shop: NewShop) -> None:
    shop = new_shop(python("outbox"), ALWAYS)
    report = shop.verify(*shop.real_faults())
    assert failures(report) == {}
    assert report["scenarios"][KILL]["verdict"] == "ran once"


@slow
def test_timeout_that_was_not_reached_is_listed(new_shop: NewShop) -> None:
    shop = new_shop(OWN_KEY, TAKEOVER)
    report = shop.verify(*shop.real_faults(), "--timeout=12s")
    assert failures(report) == {}
    assert report["untested"][0]["what"] == "a timeout of POST /charges"


@slow
def test_provider_may_use_tls(
    new_shop: NewShop, certificates: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = new_shop(OWN_KEY, TAKEOVER)
    shop.bank.close()
    shop.bank = Bank(shop.bank.database, certificates)
    assert (
        "cannot connect to --provider" in shop.verify(*shop.real_faults(), "--timeout=1s")["error"]
    )

    for variable in ("SSL_CERT_FILE", "CURL_CA_BUNDLE"):
        monkeypatch.setenv(variable, str(certificates / "ca.pem"))
    assert failures(shop.verify(*shop.real_faults())) == {}


@slow
def test_server_that_survives_its_kill_is_an_error(new_shop: NewShop) -> None:
    daemon = shlex.quote(f"echo $$ >pid; exec {OWN_KEY}")
    shop = new_shop(f"setsid --fork sh -c {daemon}", TAKEOVER)
    try:
        assert "survived the kill" in shop.verify(*shop.real_faults())["error"]
    finally:
        os.kill(int((shop.folder / "pid").read_text()), signal.SIGKILL)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_application_ends_with_verify(
    ending: signal.Signals, new_shop: NewShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The server is a grandchild, whose parent has exited.
    shop = new_shop(f"({OWN_KEY} &)", TAKEOVER)
    monkeypatch.setenv("TMPDIR", str(shop.folder))
    process = shop.spawn_verify(*shop.real_faults())
    wait_for(lambda: shop.bank.charges)
    process.send_signal(ending)
    process.communicate()
    assert process.returncode != 0
    wait_for(lambda: not is_listening(shop.port))
