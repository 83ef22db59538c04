"""The journal with Django's ORM and Django REST framework."""

from functools import cache
from importlib import import_module
from typing import Any
from unittest.mock import DEFAULT, Mock

import django
import pytest
import stripe
from django.conf import settings
from django.db import connection, transaction
from journal_harness import HEADER, marker
from oncegate.journal import BlockedError, JournalError


@cache
def configure_django() -> None:
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": database},
        MIDDLEWARE=["oncegate.django.JournalMiddleware"],
        REST_FRAMEWORK={"DEFAULT_AUTHENTICATION_CLASSES": [], "UNAUTHENTICATED_USER": None},
        ROOT_URLCONF="django_shop",
        SECRET_KEY="test",
    )
    django.setup()


@pytest.fixture(scope="session")
def shop() -> Any:
    configure_django()
    shop = import_module("django_shop")
    shop.journal.create_tables()
    with connection.schema_editor() as editor:
        editor.create_model(shop.Order)
    return shop


@pytest.fixture
def header(key: str) -> str:
    return HEADER.replace('"k"', f'"{key}"')


def test_a_resumed_view_keeps_its_id_and_its_task(shop: Any, header: str) -> None:
    client = import_module("django.test").Client(raise_request_exception=False)
    order = {"reference": "resumed", "amount": "12.00"}

    def post(value: str) -> Any:
        return client.post("/orders", order, headers={"idempotency-journal": value})

    shop.charge.side_effect = [ConnectionError, DEFAULT]
    shop.ship.delay.side_effect = [ConnectionError, DEFAULT]
    responses = [post(header) for _ in range(4)]
    assert [marker(it) for it in responses] == ["incomplete"] * 2 + ["complete"] * 2
    saved = shop.Order.objects.get(reference="resumed")
    assert responses[2].json() == responses[3].json() == order | {"id": saved.id}
    for lost, repeated in (shop.charge.call_args_list, shop.ship.delay.call_args_list):
        assert lost == repeated
    for response in (post(HEADER), post(HEADER)):
        assert (response.status_code, marker(response)) == (400, "complete")
        assert response.json() == {"reference": ["order with this reference already exists."]}


def test_a_decline_frees_the_order(shop: Any, header: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, order = import_module("django.test").Client(), {"reference": "poor", "amount": "1"}
    monkeypatch.setattr(shop, "charge", Mock(side_effect=[stripe.CardError("No.", None, None)]))
    for _ in range(2):
        response = client.post("/orders", order, headers={"idempotency-journal": header})
        assert (response.status_code, marker(response)) == (402, "complete; start-over")
    assert not shop.Order.objects.filter(reference="poor")


def test_a_model_is_no_result(shop: Any, header: str) -> None:
    attempt = shop.journal.begin(header)
    with pytest.raises(BlockedError, match=r"step 'save'.*Order"):
        attempt.transaction("save", lambda _: shop.Order.objects.create(reference="m", amount=1))
    assert not shop.Order.objects.filter(reference="m")


def test_steps_inside_an_atomic_block_are_refused(shop: Any, header: str) -> None:
    begin = shop.journal.begin
    for kind in ("call", "transaction"):
        step = getattr(begin(header), kind)
        with transaction.atomic(), pytest.raises((JournalError, RuntimeError), match="atomic"):
            step("step", pytest.fail)
    assert [begin(header).transaction("step", lambda _, n=n: n) for n in (1, 2)] == [1, 1]
