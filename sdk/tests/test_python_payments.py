"""examples/payments and the guide's recipes, with providers' own libraries on loopback."""

import json
import os
import re
import runpy
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import Adyen
import psycopg
import pytest
import stripe
from Adyen.exceptions import AdyenError
from databases import query
from harness import HERE, Server
from journal_harness import HEADER, background, marker
from oncegate import FinalError
from oncegate.journal import Journal
from starlette.testclient import TestClient

ROOT = HERE.parent.parent
EXAMPLE = ROOT / "examples/payments"
SECRET, DECLINED = "sk_test_dummy", "pm_card_chargeDeclined"


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with import_module("provider").Provider() as server:
        settings = {"api_base": server.url, "api_key": SECRET, "enable_telemetry": False}
        for name, value in settings.items():
            monkeypatch.setattr(stripe, name, value)
        yield server
        server.shutdown()
    del sys.modules["provider"]


@pytest.fixture
def shop(provider: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    query(url, "DROP TABLE payments")
    monkeypatch.setenv("DATABASE_URL", url.replace(":", "+asyncpg:", 1))
    monkeypatch.setenv("PROVIDER_URL", provider.url)
    monkeypatch.setenv("STRIPE_API_KEY", SECRET)
    # The journal finds an error's class by its name, which an earlier test's must not share.
    example = runpy.run_path(str(EXAMPLE / "app.py"), run_name=f"app_{uuid.uuid4().hex}")
    with TestClient(example["app"], raise_server_exceptions=False) as client:
        yield client


def header(key: str) -> str:
    return HEADER.replace('"k"', f'"{key}"')


def pay(shop: TestClient, key: str, **details: str) -> tuple[int, str | None]:
    order = {"reference": "order", "cents": 1200} | details
    response = shop.post("/payments", json=order, headers={"idempotency-journal": header(key)})
    return response.status_code, marker(response)


def stored(url: str) -> str:
    return str(query(url, "SELECT * FROM oncegate_steps"))


def test_the_example_survives_its_crashes() -> None:
    demo = [sys.executable, EXAMPLE / "demo.py", os.environ["ONCEGATE_BINARY"]]
    output = subprocess.check_output(demo, text=True)
    counts = re.findall(r"Charges: (\d+). Rows: (\d+). Refunds: (\d+)", output)
    assert counts == [("1", "1", "0")] * 3 + [("1", "0", "1")]


def test_the_example_finishes_without_its_clients() -> None:
    demo = [sys.executable, EXAMPLE / "demo.py", os.environ["ONCEGATE_BINARY"], "--outage=10"]
    output = subprocess.check_output(demo, text=True)
    assert (output.count("outcome-pending"), output.count("Charges: 1. Rows: 1.")) == (2, 4)


@pytest.mark.parametrize(
    "guide", ["docs/journal/resume.md", "docs/journal/checkouts.md", "sdk/docs/frameworks.md"]
)
def test_the_guide_shows_code_that_runs(guide: str) -> None:
    sources = [EXAMPLE / "app.py", *HERE.glob("test_python_*.py"), *HERE.glob("django_*.py")]
    code = " ".join(word for it in sources for word in it.read_text().split())
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / guide).read_text(), re.S)
    parts = [" ".join(part.split()) for it in blocks for part in it.split("\n\n")]
    assert parts and [it for it in parts if it not in code] == []


def test_a_second_key_cannot_pay_a_reserved_order(shop: TestClient, provider: Any) -> None:
    for provider.outage in (503, 401, 403, 409, 429):
        assert pay(shop, "first") == (500, "incomplete")
    provider.outage = None
    assert [pay(shop, "second"), pay(shop, "first")] == [(409, "complete"), (201, "complete")]
    racing = [background(pay, shop, f"key-{n}", reference="raced") for n in range(20)]
    assert sorted(it.result()[0] for it in racing) == [201] + [409] * 19
    assert (provider.charges, provider.refunds) == ({"order": 1, "raced": 1}, {})


def test_a_decline_or_a_refund_frees_the_order_once(shop: TestClient, provider: Any) -> None:
    assert pay(shop, "rival", reference="rival", seat="1A") == (201, "complete")
    for _ in range(2):  # A resend must not free the reservation of the later try.
        assert pay(shop, "declined", card=DECLINED) == (402, "complete; start-over")
        assert pay(shop, "same", card=DECLINED) == (402, "complete; start-over")
        assert pay(shop, "stolen", intent="pi_1") == (402, "complete; start-over")
        assert pay(shop, "invalid", card="unknown") == (402, "complete; start-over")
        assert pay(shop, "refunded", seat="1A") == (409, "complete; start-over")
        assert [pay(shop, "paid")[0], pay(shop, uuid.uuid4().hex)[0]] == [201, 409]
    assert (provider.charges["order"], provider.refunds) == (2, {"order": 1})


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_deferred_constraint_is_final_only_if_the_step_checks_it(
    journal: Journal, url: str, is_checked: bool
) -> None:
    query(url, "ALTER TABLE payments ADD UNIQUE (id) INITIALLY DEFERRED")

    def save(db: psycopg.Connection) -> None:
        try:
            db.execute("INSERT INTO payments VALUES (1), (1)")
            if is_checked:
                db.execute("SET CONSTRAINTS ALL IMMEDIATE")
        except psycopg.IntegrityError as error:
            raise FinalError("taken") from error

    attempt = journal.begin(HEADER)
    attempt.call("charge", str)
    with pytest.raises(FinalError if is_checked else psycopg.IntegrityError):
        attempt.transaction("save", save)
    assert attempt.finish(409) == ("complete; effects" if is_checked else "incomplete")


def charge(key: str, card: str = "pm_card_visa", order: str = "7") -> stripe.PaymentIntent:
    details = {"amount": 1200, "currency": "eur", "metadata": {"order": order}}
    return stripe.PaymentIntent.create(**details, payment_method=card, idempotency_key=key)


def test_an_own_key_charges_once_for_all_submissions(
    journal: Journal, provider: Any, url: str
) -> None:
    order_id, tries = 7, 1
    for source in (None, header("first"), header("first"), header("second")):
        attempt = journal.begin(source)
        intent = attempt.call("charge", charge, key=f"order-{order_id}-try-{tries}")
        assert isinstance(intent, stripe.PaymentIntent)
        assert (intent.id, intent["status"], intent.metadata.order) == ("pi_1", "succeeded", "7")
        assert attempt.call("nested", lambda _, it=intent: {"all": [it]}) == {"all": [intent]}
    assert provider.charges == {"7": 1} and SECRET not in stored(url)


class Checkout(Server):
    """Stands in for Adyen, and gives the response that the test has set."""

    def __init__(self) -> None:
        self.keys: list[str] = []
        self.response: tuple[int, dict[str, str]] = 500, {}
        super().__init__()

    def respond(self, request: Any, body: bytes) -> tuple[int, list[tuple[str, str]], str]:
        self.keys.append(request.headers["idempotency-key"])
        return self.response[0], [], json.dumps(self.response[1])


def is_invalid(error: AdyenError) -> bool:
    return (
        error.status_code in (400, 422)
        and error.error_code != "704"  # The first call with this key is still in progress.
        and error.message["errorType"] == "validation"
    )


def pay_with_adyen(journal: Journal, server: Checkout, key: str) -> tuple[str, str | None]:
    adyen = Adyen.Adyen(xapikey=SECRET, platform="test")
    adyen.checkout.payments_api.baseUrl = server.url
    payment = {"merchantAccount": "shop", "paymentMethod": {"number": "4111111111111111"}}

    def authorise(key: str) -> Any:
        try:
            return adyen.checkout.payments_api.payments(payment, idempotency_key=key)
        except AdyenError as error:
            if is_invalid(error):
                raise FinalError("invalid", {"code": error.error_code}) from error
            raise

    attempt = journal.begin(header(key))
    try:
        result = attempt.call("charge", authorise)
        is_paid = result.message["resultCode"] == "Authorised"
    except FinalError as error:
        return error.data["code"], attempt.finish(402)
    except AdyenError as error:
        return error.error_code, attempt.finish(402)
    return result.psp, attempt.finish(201 if is_paid else 402)


def test_only_a_definite_error_from_adyen_is_final(
    journal: Journal, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with closing(Checkout()) as server:
        send = partial(pay_with_adyen, journal, server)
        for status, code in ((500, "903"), (422, "704"), (409, "704"), (401, "000")):
            server.response = status, {"errorCode": code, "errorType": "validation"}
            assert send("paid") == (code, "incomplete")
        for key, status, body, outcome in (
            ("paid", 200, {"pspReference": "P1", "resultCode": "Authorised"}, "P1"),
            ("refused", 200, {"pspReference": "P2", "resultCode": "Refused"}, "P2"),
            ("invalid", 422, {"errorCode": "101", "errorType": "validation"}, "101"),
        ):
            server.response = status, body
            assert [send(key), send(key)] == [(outcome, "complete")] * 2
    assert (len(server.keys), len(set(server.keys))) == (7, 3)
    assert not re.search(f"{SECRET}|4111111111111111", stored(url))


def test_early_versions_of_stripe_keep_their_converter_in_util(
    journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    intent = stripe.convert_to_stripe_object({"id": "pi_1"})
    util = SimpleNamespace(convert_to_stripe_object=lambda fields, **_: fields)
    monkeypatch.setitem(sys.modules, "stripe", SimpleNamespace(util=util))
    assert journal.begin(HEADER).call("charge", lambda _: intent) == {"id": "pi_1"}
