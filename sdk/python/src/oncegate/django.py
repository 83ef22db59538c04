"""Django middleware for views that keep a journal."""

from collections.abc import Callable
from typing import Any

from .journal._slot import ENVIRON_HEADER, HEADER, SLOT, Slot, effective_status

__all__ = ["JournalMiddleware"]


class JournalMiddleware:
    """Finishes the attempt that a view began, and marks the response. List it first."""

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response

    def __call__(self, request: Any) -> Any:
        slot = request.META[SLOT] = Slot(request.META.get(ENVIRON_HEADER))
        # Django has already turned any exception into a response.
        response = self._get_response(request)
        if marker := slot.finish_blocking(effective_status(response.status_code, response.items())):
            response[HEADER] = marker
        return response

    def process_exception(self, request: Any, exception: Exception) -> None:
        """Django calls this with a view's exception."""
        request.META[SLOT].note(exception)
