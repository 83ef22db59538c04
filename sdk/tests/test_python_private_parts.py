"""A framework that changes a private part causes a warning, and today's version causes none."""

from importlib import import_module
from typing import Any

import pytest
from journal_harness import HEADER, marker
from oncegate._journal.core.routes import PREFIX
from oncegate._journal.hosts.private import warn_of_change
from oncegate.asgi import JournalMiddleware
from oncegate.django import journaled
from starlette.responses import Response
from starlette.routing import Mount, Router
from starlette.testclient import TestClient
from test_python_django import configure_django

REFUSED = 'refused; reason="position"'


@pytest.fixture(autouse=True)
def forget_warnings() -> None:
    warn_of_change.cache_clear()


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize(
    ("module", "base", "arguments"),
    [("views", "APIView", []), ("viewsets", "ViewSet", [{"post": "create"}])],
)
def test_a_view_without_its_class_is_reported(
    module: str, base: str, arguments: list[Any], is_changed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    configure_django()
    orders = type("Orders", (getattr(import_module(f"rest_framework.{module}"), base),), {})
    view = orders.as_view(*arguments)
    if is_changed:
        del view.cls

    journaled(view)
    assert ("this version of Django REST framework" in caplog.text) == is_changed


def mounted_wrapper() -> Mount:
    return Mount("", JournalMiddleware(Response(), routes=["POST /payments"]))


def post_as_gateway_of_0_6(app: Any) -> str | None:
    headers = {"idempotency-journal": f'{HEADER}; required; database=""'}
    return marker(TestClient(app).post(f"{PREFIX}/payments", headers=headers))


def test_only_a_router_makes_the_position_wrong(caplog: pytest.LogCaptureFixture) -> None:
    assert post_as_gateway_of_0_6(Router([mounted_wrapper()])) == REFUSED
    assert post_as_gateway_of_0_6(mounted_wrapper()) == "not-begun"
    assert "this version of" not in caplog.text


def test_a_router_that_leaves_no_mark_is_reported(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def route(router: Router, *request: Any) -> None:
        await (router.routes[0] if router.routes else router.default)(*request)

    monkeypatch.setattr(Router, "app", route)
    assert post_as_gateway_of_0_6(Router([mounted_wrapper()])) == REFUSED
    assert "this version of Starlette's Router" in caplog.text
