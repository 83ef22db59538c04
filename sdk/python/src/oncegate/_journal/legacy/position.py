"""Serves a gateway of 0.6.0, which sends every attempt of a required journal under the prefix.

Such an attempt can begin a journal, so nothing that authorizes by path may see it before we do.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

from ..core.host import Answer
from ..hosts.private import warn_of_change


def objection(
    is_first: Callable[[], bool], is_required: bool, is_prefixed: bool, is_listed: bool
) -> str | None:
    """Return the reason for which a wrapper with routes refuses a request without `entry`."""
    if not is_prefixed:
        return "prefix" if is_required else None
    if not is_first():
        return "position"
    if not is_required:
        return "header"
    return None if is_listed else "route"


def is_first_in_asgi(wrapper: object, scope: Mapping[str, Any]) -> bool:
    """A framework around the wrapper has put itself and its routing into the scope."""
    if _was_routed(scope) is not Answer.NO:
        return False
    if "app" not in scope:
        return True
    stack = getattr(scope["app"], "user_middleware", [])
    return bool(stack) and stack[0].cls is type(wrapper)


def _was_routed(scope: Mapping[str, Any]) -> Answer:
    if "router" in scope or "url_route" in scope:
        return Answer.YES

    # A single route leaves its parameters too, without any router.
    routing = sys.modules.get("starlette.routing")
    if "path_params" not in scope or not routing or _router_marks_scope(routing):
        return Answer.NO
    warn_of_change("Starlette's Router", "a routed request from a gateway of 0.6.0 is refused")
    return Answer.UNKNOWN


def _router_marks_scope(routing: Any) -> bool:
    """Pass a request through an empty router. That never waits, so it needs no event loop."""

    async def ignore(*_: object) -> None:
        pass

    scope = {"type": "http", "method": "GET", "path": "/", "headers": []}
    with suppress(Exception):  # The coroutine ends with `StopIteration`.
        routing.Router(default=ignore)(scope, ignore, ignore).send(None)
    return "router" in scope


def is_first_in_wsgi(wrapper: object, app: object) -> bool:
    """Flask shows whether other middleware was put around `app.wsgi_app` after the wrapper."""
    outermost = getattr(getattr(app, "__self__", None), "wsgi_app", wrapper)
    return outermost in (wrapper, app)


def is_first_in_django(wrapper: object, listed: Sequence[str]) -> bool:
    """`listed` is the setting `MIDDLEWARE` from which Django has built this wrapper."""
    load = import_module("django.utils.module_loading").import_string
    return bool(listed) and load(listed[0]) is type(wrapper)
