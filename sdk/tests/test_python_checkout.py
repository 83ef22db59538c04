"""An existing Django checkout under `ATOMIC_REQUESTS`, with the decorator and the outbox."""

from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any
from unittest.mock import DEFAULT, Mock
from urllib.parse import urlsplit

import pytest
import stripe
from django.db import IntegrityError, connection, connections, transaction
from django.http import Http404
from django.test import Client, override_settings
from django.utils import timezone
from journal_harness import HEADER, blocked, decoded, marker
from oncegate.journal import current_attempt
from test_python_django import configure_django

VIEWS = ["plain", "class", "function"]


@pytest.fixture
def shop(url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Django's pool has one connection, which the view's transaction holds during its calls."""
    configure_django()
    address = urlsplit(url)
    settings = connection.settings_dict | {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": address.hostname,
        "PORT": address.port,
        "USER": address.username,
        "NAME": address.path[1:],
        "OPTIONS": {"pool": {"min_size": 1, "max_size": 1}},
    }
    former = connections["default"]
    monkeypatch.setitem(connections.settings, "default", settings)
    del connections["default"]

    shop = import_module("django_checkout")
    shop.charge = Mock(return_value="pi_1")
    shop.after_order = Mock(return_value=201)
    with connection.schema_editor() as editor:
        for model in (shop.Basket, shop.Order, shop.Message):
            editor.create_model(model)
    shop.Basket.objects.create(id=1, cents=1200)
    with override_settings(ROOT_URLCONF="django_checkout"):
        yield shop
    connection.close()
    connection.close_pool()
    connections["default"] = former


def post(view: str, header: str | None = HEADER, basket: int = 1, **headers: str) -> Any:
    headers |= {"idempotency-journal": header} if header else {}
    return Client(raise_request_exception=False).post(f"/{view}/{basket}", headers=headers)


def reason(view: str) -> str | None:
    return decoded(marker(post(view, f"{HEADER}; report"))).get("reason")


@pytest.mark.parametrize("view", VIEWS)
def test_a_view_keeps_one_charge_and_one_order(shop: Any, view: str) -> None:
    shop.charge.side_effect = [TimeoutError, DEFAULT]
    shop.after_order.side_effect = [RuntimeError, 429, DEFAULT]
    for status in (500, 500, 429):
        response = post(view)
        assert (response.status_code, marker(response)) == (status, "incomplete")
        assert not shop.Order.objects.exists()

    first = post(view)
    resent = post(view)
    assert first.json() == resent.json() == {"order": shop.Order.objects.get().id}
    assert (resent.status_code, marker(resent), resent.cookies) == (201, "complete", {})
    lost, repeated = shop.charge.call_args_list
    assert lost == repeated and shop.Message.objects.count() == 1
    if view == "plain":
        assert first.cookies
    else:
        assert post(view, x_stranger="1").status_code == 403


@pytest.mark.parametrize("view", VIEWS[:2])
def test_no_rejection_hides_a_charge(shop: Any, view: str) -> None:
    shop.after_order.side_effect = Http404
    assert reason(view) == "effects"
    shop.Basket.objects.update(cents=5000)
    assert reason(view) == "changed"
    shop.Basket.objects.update(is_paid=True)
    assert reason(view) == "skipped"
    assert (shop.charge.call_count, shop.Order.objects.count()) == (1, 0)


@pytest.mark.parametrize(
    ("status", "refunds", "expected"),
    [(409, False, "effects"), (409, True, None), (201, False, None)],
)
def test_a_caught_duplicate_hides_no_charge(
    shop: Any, status: int, refunds: bool, expected: str | None
) -> None:
    def save_duplicate() -> int:
        with pytest.raises(IntegrityError), transaction.atomic():
            shop.Basket.objects.create(id=1, cents=0)
        if refunds:
            current_attempt().call("refund", str, payload=1)
        return status

    shop.after_order.side_effect = save_duplicate
    assert reason("plain") == expected
    assert post("plain").status_code == (500 if expected else status)
    assert shop.charge.call_count == 1


def charge_and_write(shop: Any, declines: bool = False) -> None:
    def charge(*_: object, **__: object) -> str:
        shop.Basket.objects.create(id=2, cents=0)
        if declines:
            raise stripe.CardError("Declined.", None, None)
        return "pi_1"

    shop.charge.side_effect = charge


@pytest.mark.parametrize("status", [201, 402])
def test_a_call_that_writes_only_warns(
    shop: Any, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oncegate._journal.core.verify.IS_ENABLED", True)
    charge_and_write(shop, declines=status == 402)
    first = post("plain", f"{HEADER}; verify")
    assert (first.status_code, decoded(marker(first))["warnings"]) == (status, ["unsaved-changes"])

    resent = post("plain")
    assert (resent.status_code, marker(resent)) == (status, "complete")
    assert shop.charge.call_count == 1
    assert shop.Basket.objects.filter(id=2).exists() == (status == 201)


def test_a_call_whose_write_was_rolled_back_blocks(shop: Any) -> None:
    charge_and_write(shop)
    shop.after_order.side_effect = [RuntimeError, DEFAULT]
    assert marker(post("plain")) == "incomplete"
    assert reason("plain") == "skipped"
    assert (shop.charge.call_count, shop.Order.objects.count()) == (1, 0)


def test_a_call_that_has_written_can_be_refunded(shop: Any) -> None:
    def refund() -> None:
        current_attempt().call("refund", str, payload=1)
        current_attempt().start_over()
        raise Http404

    charge_and_write(shop)
    shop.after_order.side_effect = refund
    response = post("plain")
    assert (response.status_code, marker(response)) == (404, "complete; start-over")
    assert post("plain").status_code == 404


def test_rejections_without_a_charge_are_final(shop: Any) -> None:
    shop.charge.side_effect = [stripe.CardError("Declined.", None, None)]
    for _ in range(2):
        declined = post("plain")
        assert declined.status_code == 402 and marker(declined) == "complete"
        for view in VIEWS:
            missing = post(view, HEADER.replace('"k"', f'"{view}"'), basket=2)
            assert (missing.status_code, marker(missing)) == (404, "complete")


def test_a_resend_repeats_the_start_over_of_a_committed_view(shop: Any) -> None:
    shop.after_order.side_effect = lambda: current_attempt().start_over() or 402
    assert [marker(post("plain")) for _ in range(2)] == ["complete; start-over"] * 2
    assert shop.after_order.call_count == 1


def test_a_request_without_a_journal_stays_atomic(shop: Any) -> None:
    shop.after_order.side_effect = RuntimeError
    assert [post(view, None).status_code for view in VIEWS] == [500] * 3
    assert (shop.charge.call_count, shop.Order.objects.count()) == (3, 0)


@pytest.mark.parametrize("fault", [None, ConnectionError, SystemExit])
def test_there_is_no_success_without_an_on_commit_hook(shop: Any, fault: Any) -> None:
    hook = Mock(side_effect=fault)
    shop.after_order.side_effect = lambda: transaction.on_commit(hook) or 201
    with suppress(SystemExit):  # Like a crash, this lets the attempt write nothing more.
        assert post("plain").status_code == (500 if fault else 201)
    resent = post("plain")
    expected = (500, blocked("view")) if fault else (201, "complete")
    assert (resent.status_code, marker(resent)) == expected
    assert (hook.call_count, shop.Order.objects.count()) == (1, 1)


def test_the_outbox_gets_past_a_recipient_that_always_fails(shop: Any) -> None:
    shop.Message.objects.bulk_create(shop.Message(body=number) for number in range(30))
    sent = []

    def send(body: int, idempotency_key: str, timeout: int) -> None:
        sent.append((body, idempotency_key))
        if body == 2:
            raise TimeoutError

    shop.send.side_effect = send
    for _ in range(2):
        while shop.deliver_next():
            pass
        shop.Message.objects.update(due=timezone.now())
    assert (len(sent), len(set(sent))) == (31, 30)
    assert list(shop.Message.objects.values_list("body", "tries")) == [(2, 2)]
