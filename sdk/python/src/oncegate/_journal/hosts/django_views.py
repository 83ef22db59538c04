"""Runs a Django view as one transaction step, whose result is the response."""

import base64
import functools
import inspect
from collections.abc import Callable
from contextlib import nullcontext
from importlib import import_module
from typing import Any

from ..._errors import FinalError, JsonObject
from ..._failures import family
from ..core.finish import effective_status, is_final
from ..core.nested import Enclosure
from ..core.scope import Scope, ambient
from .context import ENVIRON_HEADER
from .private import warn_of_change

View = Callable[..., Any]

# A final error has at most 64 KiB.
_MAX_REJECTION = 48_000


class _Unfinished(Exception):
    """Rolls back a view whose response invites a retry."""


class _Rejected(FinalError):
    """Carries the response of a view that has asked for a rollback."""

    __module__ = "oncegate.journal._views"  # Recorded errors name their class by this path.


class ViewStep:
    def __init__(self, begin: Callable[[object], Any], database: object) -> None:
        """Takes a journal's `begin`, and the argument with which that journal was made."""
        self._db = import_module("django.db")
        self._transaction = import_module("django.db.transaction")
        self._begin = begin
        self._alias = getattr(database, "alias", None)
        if not self._alias:
            raise TypeError("journaled needs a journal on one of Django's connections")

    def around_function(self, view: View) -> View:
        @functools.wraps(view)
        def wrapper(request: Any, *args: object, **kwargs: object) -> Any:
            with self._request_transaction(request):
                return self._respond(view, request, *args, **kwargs)

        _require_blocking(inspect.iscoroutinefunction(view))
        return self.exempt(wrapper)

    def inside_class(self, view_class: Any) -> None:
        """Wrap the method that `dispatch` calls after its permission checks."""
        dispatch = view_class.dispatch

        @functools.wraps(dispatch)
        def wrapper(view: Any, request: Any, *args: object, **kwargs: object) -> Any:
            method = request.method.lower()
            handler = getattr(view, method, None) if method in view.http_method_names else None
            if handler and not isinstance(handler, _Handler):  # A base class may be decorated too.
                setattr(view, method, _Handler(self._respond, handler))
                functools.update_wrapper(getattr(view, method), handler)
            with self._request_transaction(request):
                return dispatch(view, request, *args, **kwargs)

        _require_blocking(view_class.view_is_async)
        view_class.dispatch = self.exempt(wrapper)

    def exempt(self, view: View) -> View:
        """The step's transaction takes the place of the one from `ATOMIC_REQUESTS`."""
        exempted: View = self._transaction.non_atomic_requests(self._alias)(view)
        return exempted

    def _request_transaction(self, request: Any) -> Any:
        """A request without a journal keeps the transaction that Django would have given it."""
        is_atomic = self._db.connections[self._alias].settings_dict["ATOMIC_REQUESTS"]
        if is_atomic and ENVIRON_HEADER not in request.META:
            return self._transaction.atomic(self._alias)
        return nullcontext()

    def _respond(self, view: View, request: Any, /, *args: object, **kwargs: object) -> Any:
        if ENVIRON_HEADER not in request.META:
            return view(request, *args, **kwargs)
        response = None
        refusal: Exception | None = None

        def work(_: object) -> JsonObject:
            nonlocal response, refusal
            enclosure = _current_enclosure()
            failures = _DatabaseFailures(enclosure)
            with self._db.connections[self._alias].execute_wrapper(failures):
                try:
                    response = _call(functools.partial(view, request, *args, **kwargs), request)
                except _client_errors() as error:
                    refusal = error
                    raise
            if not is_final(effective_status(response.status_code, response.items())):
                raise _Unfinished(f"the view responded with {response.status_code}")
            stored = _store(response)
            stored["starts_over"] = enclosure.starts_over
            if self._transaction.get_rollback(self._alias):
                if len(stored["body"]) > _MAX_REJECTION:
                    stored["body"] = ""
                raise _Rejected(f"the view responded with {response.status_code}", stored)
            if response.status_code >= 400:
                failures.require_harmless()
            return stored

        attempt = self._begin(request)
        try:
            stored = attempt.transaction("view", work, with_calls=True, final_on=_client_errors())
        except _Unfinished:
            return response
        except _Rejected as rejection:
            stored = rejection.data
        except FinalError as final:
            raise refusal or _client_error_for(final) from None

        # A resend does not run the view, so it must repeat the view's declaration.
        if stored.get("starts_over"):
            attempt.start_over()
        return _restore(stored) if response is None else response


def api_view_class(view: View) -> Any:
    """The class behind a function from `api_view` or `as_view` of Django REST framework."""
    if hasattr(view, "cls"):
        return view.cls

    # The step would begin before the framework's permission checks.
    is_api_view = hasattr(getattr(view, "view_class", None), "permission_classes")
    if is_api_view or _is_from_viewsets(inspect.unwrap(view, stop=_is_from_viewsets)):
        warn_of_change("Django REST framework's view.cls", "decorate the view's class instead")
    return None


def _is_from_viewsets(view: View) -> bool:
    """A `ViewSet`'s function has no `view_class`, and its `__module__` is the application's."""
    return getattr(view, "__globals__", {}).get("__name__") == "rest_framework.viewsets"


def _current_enclosure() -> Enclosure:
    scope = ambient.get()
    assert isinstance(scope, Scope) and scope.enclosure
    return scope.enclosure


class _DatabaseFailures:
    """Notices a statement that fails after the last call, even if the view catches its error."""

    def __init__(self, enclosure: Enclosure) -> None:
        self._enclosure = enclosure
        self._calls_before_failure: int | None = None

    def __call__(self, execute: Callable[..., object], *statement: object) -> object:
        try:
            return execute(*statement)
        except Exception:
            self._calls_before_failure = self._enclosure.call_count
            raise

    def require_harmless(self) -> None:
        """A rejection must not hide a charge without an order. A later call may be its refund."""
        if self._calls_before_failure == self._enclosure.call_count:
            self._enclosure.require_harmless()


class _Handler(functools.partial[Any]):
    """A view's method that runs as the step."""


def _call(view: Callable[[], Any], request: Any) -> Any:
    """Django REST framework would complete the response only after the step."""
    api_view = getattr(request, "parser_context", {}).get("view")
    if api_view is None:
        return view()
    try:
        response = view()
    except Exception as error:
        response = api_view.handle_exception(error)
    return api_view.finalize_response(request, response, *api_view.args, **api_view.kwargs)


def _store(response: Any) -> JsonObject:
    if response.streaming:
        raise TypeError("a journaled view cannot stream, because its response is recorded")
    # The response itself stays unrendered, so that middleware can still change its context.
    is_rendered = getattr(response, "is_rendered", True)
    body = response.content if is_rendered else response.make_bytes(response.rendered_content)
    omitted = ("set-cookie", "content-length")
    return {
        "status": response.status_code,
        "headers": {name: value for name, value in response.items() if name.lower() not in omitted},
        "body": base64.b64encode(body).decode(),
    }


def _restore(stored: JsonObject) -> Any:
    return import_module("django.http").HttpResponse(
        base64.b64decode(stored["body"]), status=stored["status"], headers=stored["headers"]
    )


def _client_errors() -> tuple[type[Exception], ...]:
    """The exceptions that Django turns into a 4xx."""
    errors = import_module("django.core.exceptions")
    not_found = import_module("django.http").Http404
    return not_found, errors.PermissionDenied, errors.BadRequest, errors.SuspiciousOperation


def _client_error_for(final: FinalError) -> Exception:
    """A resend does not run the view, but must get the same status from Django."""
    for base in _client_errors():
        if any(kind.__name__ == final.type for kind in family([base])):
            return base()
    return final


def _require_blocking(is_async: bool) -> None:
    if is_async:
        raise TypeError("journaled needs a view that is not async, as Django's transactions do")
