"""A framework that changes a private part causes a warning, and today's version causes none."""

from importlib import import_module
from typing import Any

import pytest
from oncegate._journal.hosts.private import warn_of_change
from oncegate.django import journaled
from test_python_django import configure_django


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
