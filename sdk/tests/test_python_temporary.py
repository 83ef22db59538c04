"""Temporary failures, the keys of a step's HTTP requests, and what an error's copy leaves out."""

import asyncio
import json
import sqlite3
from contextlib import suppress
from decimal import Decimal
from pathlib import Path

import httpx
import oncegate
import pydantic
import pytest
import requests
import sqlalchemy
import stripe
from harness import HERE
from journal_harness import HEADER, decoded
from oncegate import FinalError
from oncegate.httpx import IdempotentTransport, OutcomeUnknownError
from oncegate.journal import Journal, JournalError, _verify
from oncegate.testing import InMemoryClient
from test_python_errors import Refused, copies, raising

IN_PROGRESS = {"Idempotency-Problem": "key-in-progress; retryable=?1; executed=unknown"}


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Journal:
    monkeypatch.setattr(_verify, "IS_ENABLED", True)
    journal = Journal(lambda: sqlite3.connect(tmp_path / "journal.db"))
    journal.create_tables()
    return journal


def test_our_own_retryable_response_leaves_a_call_open(journal: Journal) -> None:
    attempt = journal.begin(HEADER)
    with pytest.raises(JournalError, match="stays open"):
        attempt.call(
            "charge", lambda _: httpx.Response(409, headers=IN_PROGRESS), final_on=Exception
        )
    assert attempt.finish(402) == "incomplete"

    attempt = journal.begin(f"{HEADER}; verify")
    assert attempt.call("charge", lambda _: httpx.Response(503)).status_code == 503
    assert decoded(attempt.finish(200))["warnings"] == ["temporary-result"]


@pytest.mark.parametrize(
    "cause",
    [
        TimeoutError(),
        httpx.ReadTimeout(""),
        requests.ReadTimeout(),
        asyncio.CancelledError(),
        oncegate.InProgressError(""),
        OutcomeUnknownError(""),
        ExceptionGroup("", [KeyError(), TimeoutError()]),
        httpx.HTTPStatusError("", request=None, response=httpx.Response(409, headers=IN_PROGRESS)),
    ],
    ids=lambda cause: type(cause).__name__,
)
def test_no_rule_makes_a_temporary_error_final(journal: Journal, cause: BaseException) -> None:
    wrapper = FinalError("declined")
    wrapper.__cause__ = cause
    for error in (cause, wrapper):
        attempt = journal.begin(HEADER)
        with pytest.raises(type(error)):
            attempt.call("charge", raising(error), final_on=Exception)
        assert attempt.finish(402) == "incomplete"
    assert journal.begin(HEADER).call("charge", lambda _: "paid") == "paid"


def test_work_can_declare_that_it_has_resolved_a_timeout(journal: Journal) -> None:
    def charge(_: str) -> None:
        try:
            raise TimeoutError
        except TimeoutError:
            raise FinalError("a lookup shows the decline") from None

    attempt = journal.begin(HEADER)
    with pytest.raises(FinalError):
        attempt.call("charge", charge)
    assert attempt.finish(402) == "complete"


def test_a_constant_new_key_wins_inside_a_step(journal: Journal) -> None:
    echo = httpx.MockTransport(
        lambda sent: httpx.Response(200, text=sent.headers["idempotency-key"])
    )
    with httpx.Client(transport=IdempotentTransport(echo, new_key=lambda: "order-7")) as client:
        sent = journal.begin(HEADER).call("charge", lambda _: client.post("http://127.0.0.1/").text)
    assert sent == "order-7"


def test_inspect_shows_a_read_as_a_transaction(journal: Journal) -> None:
    journal.begin(HEADER).transaction("look", lambda _: None)
    assert journal.inspect(HEADER).steps["look"].kind == "transaction"


def test_a_timeout_before_the_step_does_not_keep_it_open(journal: Journal) -> None:
    attempt = journal.begin(HEADER)
    try:
        raise TimeoutError
    except TimeoutError:
        with suppress(FinalError):
            attempt.call("charge", raising(FinalError()))
    assert attempt.finish(402) == "complete"


def echoing_client() -> httpx.Client:
    echo = httpx.MockTransport(
        lambda sent: httpx.Response(200, text=sent.headers["idempotency-key"])
    )
    return httpx.Client(transport=IdempotentTransport(transport=echo), base_url="http://127.0.0.1")


@pytest.mark.parametrize("case", json.loads((HERE / "vectors/request-keys.json").read_text()))
def test_request_keys_match_the_shared_vectors(journal: Journal, case: dict) -> None:
    def work(_: str) -> list[str]:
        client = echoing_client()
        assert client.post(case["path"], headers={"Idempotency-Key": "own"}).text == "own"
        return [client.request(case["method"], f"{case['path']}?n={n}").text for n in range(2)]

    keys = journal.begin(HEADER).call("charge", work, key=case["step_key"])
    assert keys[case["ordinal"] - 1] == case["key"]


@pytest.mark.parametrize("kind", ["call", "transaction"])
def test_every_attempt_sends_the_same_request_key(journal: Journal, kind: str) -> None:
    keys = []

    def work(_: object) -> None:
        keys.append(echoing_client().post("/charges", json=len(keys)).text)
        raise ConnectionError

    for _ in range(2):
        with pytest.raises(ConnectionError):
            getattr(journal.begin(HEADER), kind)("charge", work)
    assert keys[0] == keys[1] != echoing_client().post("/charges").text


def test_redaction_matches_the_shared_vectors(journal: Journal) -> None:
    vectors = json.loads((HERE / "vectors/redaction.json").read_text())
    fields = dict.fromkeys(vectors["dropped"], "hidden") | dict.fromkeys(vectors["kept"], "shown")
    error = LookupError("the token hidden has expired", fields)
    vars(error).update(fields, deep=[{"deeper": fields}])

    with InMemoryClient() as client:
        for _ in range(2):
            with pytest.raises(LookupError) as replayed:
                client.run("jobs", "key", 1, raising(error), final_on=LookupError)
    for copy in (*copies(journal, raising(error)), replayed.value):
        for members in (vars(copy), copy.deep[0]["deeper"]):
            assert [name for name in fields if members[name]] == vectors["kept"]
    assert "hidden" not in journal.inspect(HEADER).steps["step"].error


def test_redaction_spares_a_response_body_and_explicit_data(journal: Journal) -> None:
    intent = {"client_secret": "pi_1_secret"}
    body = {"error": {"payment_intent": intent}}
    declined = stripe.CardError("No.", None, "authentication_required", json_body=body)
    attempt = journal.begin(f"{HEADER}; verify")
    with pytest.raises(stripe.CardError) as raised:
        attempt.call("implicit", raising(declined), final_on=stripe.CardError)
    assert raised.value.json_body == body
    assert raised.value.error.payment_intent.client_secret == "pi_1_secret"
    with pytest.raises(FinalError) as raised:
        attempt.call("explicit", raising(FinalError("3-D Secure", intent)))
    assert raised.value.data == intent
    assert "warnings" not in decoded(attempt.finish(402))


class ResponseError(Exception):
    """Like that of aiohttp, its text needs the request, which is never stored."""

    def __init__(self) -> None:
        self.request_info = httpx.URL("http://127.0.0.1")
        self.status = 402

    def __str__(self) -> str:
        return f"{self.status} from {self.request_info.host}"


def invalid_amount() -> Exception:
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(int).validate_python("much")
    return raised.value


@pytest.mark.parametrize(
    ("error", "caught_as"),
    [
        (ResponseError(), ResponseError),
        (Refused("funds", ["x" * 70_000]), Refused),
        (Refused("funds", Decimal(0)), Refused),
        (Refused("funds", Refused("nested", Decimal(0))), Refused),
        (invalid_amount(), ValueError),
    ],
)
def test_an_unfaithful_copy_is_reported(
    journal: Journal, error: Exception, caught_as: type[Exception]
) -> None:
    attempt = journal.begin(f"{HEADER}; verify")
    with pytest.raises(caught_as):
        attempt.call("charge", raising(error), final_on=type(error))
    assert decoded(attempt.finish(402))["warnings"] == ["unfaithful-error"]


def test_a_stripe_decline_is_copied_faithfully(journal: Journal) -> None:
    error = stripe.CardError("no", "card", "declined", json_body={"error": {"code": "declined"}})
    attempt = journal.begin(f"{HEADER}; verify")
    with pytest.raises(stripe.CardError):
        attempt.call("charge", raising(error), final_on=stripe.CardError)
    assert not decoded(attempt.finish(402)).get("warnings")


def test_psycopg2_keeps_its_code_and_reports_its_diagnostics(
    journal: Journal, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    engine = sqlalchemy.create_engine(url.replace(":", "+psycopg2:", 1))
    with engine.connect() as db:
        errors = copies(journal, lambda _: db.exec_driver_sql("ROLLBACK; SELECT 1 / 0"))
    engine.dispose()
    assert [error.orig.pgcode for error in errors] == ["22012"] * 3
    assert "orig.diag" in caplog.text


def test_a_required_journal_records_no_error_that_loses_its_class(journal: Journal) -> None:
    refusal = journal.begin(f'{HEADER}; required; database=""').finish(500)
    header = f"{HEADER}; {refusal.replace('wrong-database', 'required')}"

    attempt = journal.begin(header)
    with pytest.raises(JournalError, match="comes back as a ValueError"):
        attempt.call("charge", raising(invalid_amount()), final_on=pydantic.ValidationError)
    assert attempt.finish(200).startswith("incomplete")

    corrected = journal.begin(header)
    with pytest.raises(FinalError):
        corrected.call("charge", raising(FinalError("invalid")))
    assert corrected.finish(422).startswith("complete")
