"""Django middleware and a decorator for views that keep a journal."""

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, TypeVar, overload

from ._journal.core.admission import Admission, Refusal
from ._journal.core.errors import MisdirectedError
from ._journal.core.finish import Declared
from ._journal.core.routes import without_prefix
from ._journal.core.slot import HEADER
from ._journal.hosts.asgi import of_scope, strip_scope
from ._journal.hosts.context import ENVIRON_HEADER, SLOT, RequestSlot
from ._journal.hosts.django_views import ViewStep, api_view_class
from ._journal.hosts.wsgi import of_environ, strip_environ
from .journal import Journal

__all__ = ["JournalMiddleware", "journaled"]

View = TypeVar("View", bound=Callable[..., Any])


class JournalMiddleware:
    """Finishes the attempt that a view began, and marks the response.

    The setting `ONCEGATE_ROUTES` lists the routes whose views keep a journal, such as
    `"POST /payments"`. Only an operation with `journal = "required"` needs it.
    """

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response
        self._response = import_module("django.http").HttpResponse
        settings = import_module("django.conf").settings
        self._admission = Admission(getattr(settings, "ONCEGATE_ROUTES", None))

    def __call__(self, request: Any) -> Any:
        # The WSGI or ASGI middleware may be around Django.
        slot = request.META.get(SLOT) or getattr(request, "scope", {}).get(SLOT)
        slot = request.META[SLOT] = slot or RequestSlot(request.META.get(ENVIRON_HEADER))
        if refusal := self._admit(request, slot):
            return self._response(refusal.body, status=refusal.status, headers=refusal.headers)

        with slot.active():
            # Django has already turned any exception into a response.
            response = self._get_response(request)
        if marker := slot.finish_blocking(Declared(response.status_code, response.items())):
            response[HEADER] = marker
        return response

    def process_exception(self, request: Any, exception: Exception) -> Any:
        """Django calls this with a view's exception."""
        request.META[SLOT].note(exception)
        if isinstance(exception, MisdirectedError):
            return self._response(str(exception), status=503, content_type="text/plain")
        return None

    def _admit(self, request: Any, slot: RequestSlot) -> Refusal | None:
        if not self._admission.applies_to(slot):
            return None
        scope = getattr(request, "scope", None)
        path, root = of_scope(scope) if scope else of_environ(request.META, "utf-8")
        verdict = self._admission.admit(slot, request.method, path, root)
        if isinstance(verdict, Refusal):
            return verdict
        if verdict:
            request.path = without_prefix(request.path)
            request.path_info = without_prefix(request.path_info)
            strip_environ(request.META)
            if scope:
                strip_scope(scope)
        return None


@overload
def journaled(view: View, *, journal: Journal | None = None) -> View: ...
@overload
def journaled(*, journal: Journal) -> Callable[[View], View]: ...
def journaled(view: Any = None, *, journal: Journal | None = None) -> Any:
    """Make a whole view one transaction step, in which `current_attempt()` can make calls.

    After the step has committed, a resend gets the recorded response, without cookies, and does
    not run the view. Put permission checks outside the decorator. On a class or a view of Django
    REST framework, the step begins after the checks of `dispatch`.

    The default journal is in the default database. A request without a journal runs unchanged.
    """
    if view is None:
        return partial(journaled, journal=journal)
    journal = journal or Journal(import_module("django.db").connection)
    step = ViewStep(journal.begin, journal._database)
    if isinstance(view, type):
        step.inside_class(view)
        return view
    if view_class := api_view_class(view):
        step.inside_class(view_class)
        return step.exempt(view)
    return step.around_function(view)
