"""Temporary failures, and the keys of a step's HTTP requests."""

import asyncio
import json
import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import oncegate
import pytest
import requests
from harness import HERE
from journal_harness import HEADER, decoded
from oncegate import FinalError
from oncegate._journal.core import verify
from oncegate.httpx import IdempotentTransport, OutcomeUnknownError
from oncegate.journal import AsyncJournal, Journal, JournalError
from sqlalchemy.ext.asyncio import create_async_engine
from test_python_errors import raising

IN_PROGRESS = {"Idempotency-Problem": "key-in-progress; retryable=?1; executed=unknown"}


class Refused(Exception):
    pass


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Journal:
    monkeypatch.setattr(verify, "IS_ENABLED", True)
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
        with pytest.raises(FinalError, match=type(error).__name__):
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
        with suppress(FinalError):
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
