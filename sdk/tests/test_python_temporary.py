"""Temporary failures, the keys of a step's HTTP requests, and what an error's copy leaves out."""

import asyncio
import base64
import json
import sqlite3
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import oncegate
import pydantic
import pytest
import requests
import sqlalchemy
import stripe
from django.http import Http404
from harness import HERE
from journal_harness import HEADER, decoded
from oncegate import FinalError
from oncegate._journal.core.final import Rule
from oncegate._journal.legacy.copies import ErrorCopier
from oncegate.httpx import IdempotentTransport, OutcomeUnknownError
from oncegate.journal import AsyncJournal, Journal, JournalError, _verify
from oncegate.testing import InMemoryClient
from sqlalchemy.ext.asyncio import create_async_engine
from test_python_errors import Refused, copies, raising

IN_PROGRESS = {"Idempotency-Problem": "key-in-progress; retryable=?1; executed=unknown"}


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Journal:
    monkeypatch.setattr(_verify, "IS_ENABLED", True)
    journal = Journal(lambda: sqlite3.connect(tmp_path / "journal.db"))
    journal.create_tables()
    return journal


def required_header(journal: Journal) -> str:
    refusal = journal.begin(f'{HEADER}; required; database=""').finish(500)
    return f"{HEADER}; {refusal.replace('wrong-database', 'required')}"


class GatewayTimeoutError(LookupError):
    """A provider's library has a class like this."""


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
        GatewayTimeoutError(),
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


@pytest.mark.parametrize(
    ("error", "rule"),
    [
        (TimeoutError(), TimeoutError),
        (httpx.ReadTimeout(""), (KeyError, httpx.TimeoutException)),
        (GatewayTimeoutError(), GatewayTimeoutError),
    ],
)
def test_a_rule_that_names_a_timeout_makes_it_final(
    journal: Journal, error: Exception, rule: Any
) -> None:
    for work in (raising(error), pytest.fail):
        attempt = journal.begin(HEADER)
        with pytest.raises(type(error)):
            attempt.call("lookup", work, final_on=rule)
        attempt.transaction("save", lambda _: None)
        assert attempt.finish(201) == "complete"


def test_a_timeout_by_name_is_reported_with_its_rule(
    journal: Journal, caplog: pytest.LogCaptureFixture
) -> None:
    class HoldTimedOut(Refused):
        pass

    def reason(error: Exception, rule: type[Exception]) -> object:
        attempt = journal.begin(f"{HEADER}; report")
        with pytest.raises(type(error)):
            attempt.call("hold", raising(error), final_on=rule)
        return decoded(attempt.finish(500)).get("reason")

    for _ in range(2):
        assert reason(HoldTimedOut("late"), Refused) == "timeout_name"
    assert caplog.text.count("final_on=(HoldTimedOut, Refused)") == 1
    assert reason(HoldTimedOut("late"), KeyError) is None
    assert reason(httpx.ReadTimeout(""), Exception) is None


def test_a_named_timeout_of_asyncio_is_final(tmp_path: Path) -> None:
    async def look_up(_: str) -> None:
        await asyncio.wait_for(asyncio.Event().wait(), 0.001)

    async def handle() -> str | None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/journal.db")
        journal = AsyncJournal(engine)
        await journal.create_tables()
        attempt = await journal.begin(HEADER)
        with suppress(TimeoutError):
            await attempt.call("lookup", look_up, final_on=TimeoutError)
        marker = await attempt.finish(201)
        await engine.dispose()
        return marker

    assert asyncio.run(handle()) == "complete"


def test_naming_a_timeout_makes_nothing_else_final(journal: Journal) -> None:
    def is_final(header: str, error: Exception, rule: Any) -> bool:
        attempt = journal.begin(header)
        with pytest.raises(type(error)):
            attempt.call("charge", raising(error), final_on=rule)
        return not attempt.finish(402).startswith("incomplete")

    for wrapper in (KeyError(), GatewayTimeoutError()):
        wrapper.__cause__ = TimeoutError()
        assert not is_final(HEADER, wrapper, (type(wrapper), TimeoutError))
    for broad in (OSError, lambda error: isinstance(error, TimeoutError)):
        assert not is_final(HEADER, TimeoutError(), broad)
    assert not is_final(required_header(journal), TimeoutError(), TimeoutError)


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

    header = required_header(journal)
    for work in (raising(error), pytest.fail):
        with pytest.raises(LookupError) as raised:
            journal.begin(header).call("step", work, final_on=LookupError)
        for members in (vars(raised.value), raised.value.deep[0]["deeper"]):
            assert [name for name in fields if members[name]] == vectors["kept"]
    assert "hidden" not in journal.inspect(HEADER).steps["step"].error


def replayed_by_a_worker(error: Exception) -> Exception:
    with InMemoryClient() as client:
        for _ in range(2):
            with pytest.raises(type(error)) as replayed:
                client.run("jobs", "key", 1, raising(error), final_on=type(error))
    return replayed.value


def test_an_own_error_keeps_its_fields_unless_the_journal_is_required(
    journal: Journal, caplog: pytest.LogCaptureFixture
) -> None:
    class ChallengeError(Exception):
        pass

    error = ChallengeError()
    kept = {"client_secret": "pi_1_secret", "remaining_tokens": 3, "more": {"page_token": "next"}}
    vars(error).update(kept, api_key="sk_test_1")
    for copy in (copies(journal, raising(error))[-1], replayed_by_a_worker(error)):
        assert vars(copy) == kept | {"api_key": None}
    [warning] = caplog.messages
    assert "ChallengeError lacks its field 'api_key'" in warning

    attempt = journal.begin(required_header(journal).replace('"k"', '"required"'))
    for step in ("first", "second"):
        with pytest.raises(ChallengeError) as raised:
            attempt.call(step, raising(error), final_on=ChallengeError)
        assert raised.value.client_secret is None
    assert caplog.text.count("'client_secret'") == 1


@pytest.mark.parametrize("kind", ["call", "transaction"])
@pytest.mark.parametrize("base", [Exception, FinalError])
def test_only_the_attempt_that_raised_an_error_sees_its_listed_names(
    journal: Journal, kind: str, base: type[Exception], caplog: pytest.LogCaptureFixture
) -> None:
    listed = json.loads((HERE / "vectors/redaction.json").read_text())["listed"]
    fields = dict.fromkeys([*listed, "_Login__password"], "hidden")
    error = type(f"Login{kind}{base.__name__}", (base,), {})("hidden has expired")
    vars(error).update(fields, deep=[{"sent": fields}], pairs=[[it, "hidden"] for it in listed])

    unrecorded, first, replayed = copies(journal, raising(error), kind)
    assert vars(unrecorded) == vars(first) == vars(error)
    assert replayed.password is None
    assert "hidden" not in journal.inspect(HEADER).steps["step"].error
    assert "hidden" not in str(vars(replayed_by_a_worker(first)))
    assert all(caplog.text.count(f"field {name!r}") == 1 for name in fields)


@pytest.mark.parametrize("name", ["headers", "sent"])
@pytest.mark.parametrize("headers", [[(b"x-auth-token", b"hidden")], {"X-Auth-Token": ["hidden"]}])
def test_headers_lose_their_listed_names(journal: Journal, name: str, headers: object) -> None:
    error = LookupError(headers)
    vars(error)[name] = headers
    copies(journal, raising(error))
    stored = journal.inspect(HEADER).steps["step"].error
    assert "hidden" not in stored and base64.b64encode(b"hidden").decode() not in stored


@pytest.mark.parametrize("password", ["4711", 4711, b"4711", "long\\4711"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_the_default_message_does_not_quote_a_listed_field(
    journal: Journal, password: object, is_nested: bool
) -> None:
    error = LookupError("no", {"password": password} if is_nested else password)
    error.password = None if is_nested else password
    copies(journal, raising(error))
    assert "4711" not in journal.inspect(HEADER).steps["step"].error
    assert "4711" not in str(replayed_by_a_worker(error))


def test_the_error_of_an_http_client_always_loses_its_credentials(journal: Journal) -> None:
    error = requests.HTTPError()
    error.refresh_token = "hidden"
    for copy in (*copies(journal, raising(error)), replayed_by_a_worker(error)):
        assert copy.refresh_token is None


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


class Unpaid(FinalError):
    def __init__(self, code: object) -> None:
        super().__init__("declined", {"code": code})


@pytest.mark.parametrize(
    ("error", "is_copied"),
    [
        (FinalError(), False),
        (FinalError("é" * 3000, [1.5, None, {"client_secret": "pi_1"}], type="Declined"), False),
        (Unpaid("funds"), False),
        (Unpaid(Decimal(1)), True),
        (Unpaid({"$oncegate": 1}), True),
        (Unpaid("x" * 70_000), True),
    ],
)
def test_a_plain_final_error_needs_no_copy(
    journal: Journal, error: FinalError, is_copied: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    copier = ErrorCopier(Rule(()))
    text = copier.encode(error, False)
    monkeypatch.setattr("oncegate.journal._api.ErrorCopier", spy := Mock(wraps=ErrorCopier))

    for work in (raising(error), pytest.fail):
        with pytest.raises(type(error)) as raised:
            journal.begin(HEADER).call("charge", work)
        copy = copier.decode(text)
        assert (raised.value.args, vars(raised.value)) == (copy.args, vars(copy))
    assert journal.inspect(HEADER).steps["charge"].error == text
    assert spy.called == is_copied


@pytest.mark.parametrize(
    ("error", "is_copied"),
    [
        (Http404(), False),
        (Http404("No café matches."), False),
        (Http404({"path": "/"}), True),
        (Http404("x" * 3000), True),
        (Http404("http://user:secret@127.0.0.1"), True),
        (KeyError("card"), True),
    ],
)
def test_a_listed_class_with_only_a_message_needs_no_copy(
    journal: Journal, error: Exception, is_copied: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oncegate.journal._api.ErrorCopier", spy := Mock(wraps=ErrorCopier))
    for work in (raising(error), pytest.fail):
        with pytest.raises(type(error)) as raised:
            journal.begin(HEADER).call("find", work, final_on=type(error))
        assert raised.value.args == error.args
    assert spy.called == is_copied

    # After a rollback, the previous release reads the row as a copy.
    copy = ErrorCopier(Rule(type(error))).decode(journal.inspect(HEADER).steps["find"].error)
    assert (type(copy), copy.args) == (type(error), error.args)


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
    header = required_header(journal)
    attempt = journal.begin(header)
    with pytest.raises(JournalError, match="comes back as a ValueError"):
        attempt.call("charge", raising(invalid_amount()), final_on=pydantic.ValidationError)
    assert attempt.finish(200).startswith("incomplete")

    corrected = journal.begin(header)
    with pytest.raises(FinalError):
        corrected.call("charge", raising(FinalError("invalid")))
    assert corrected.finish(422).startswith("complete")
