"""WSGI middleware for handlers that keep a journal."""

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from .journal._sessions import tracking
from .journal._slot import ENVIRON_HEADER, HEADER, SLOT, Slot, effective_status

__all__ = ["JournalMiddleware"]


class JournalMiddleware:
    """Finishes the attempt that a handler began, and marks the response."""

    def __init__(self, app: WSGIApplication) -> None:
        self.app = app

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        slot = environ[SLOT] = Slot(environ.get(ENVIRON_HEADER))

        def start(
            status: str, headers: list[tuple[str, str]], exc_info: Any = None
        ) -> Callable[[bytes], object]:
            if marker := slot.finish_blocking(effective_status(int(status[:3]), headers)):
                # An error page that replaces the real response must not be stored.
                marker = "incomplete" if exc_info and marker.startswith("complete") else marker
                headers = [*(it for it in headers if it[0].lower() != HEADER), (HEADER, marker)]
            return start_response(status, headers, exc_info)

        def respond() -> Iterable[bytes]:
            with tracking():
                return self._call_until_commit(slot, environ, start)

        return respond() if slot.header is None else self._marked(slot, environ, start, respond)

    def _call_until_commit(
        self, slot: Slot, environ: WSGIEnvironment, start: StartResponse
    ) -> Iterable[bytes]:
        """Flask starts its response before the teardown, which may commit a step's changes."""
        held: Callable[[], Callable[[bytes], object]] | None = None
        has_returned = False

        def hold(
            status: str, headers: list[tuple[str, str]], exc_info: Any = None
        ) -> Callable[[bytes], object]:
            nonlocal held
            held = begin = cache(lambda: start(status, headers, exc_info))
            if has_returned or exc_info or not slot.awaits_commit:
                return begin()
            return lambda data: begin()(data)

        body, has_returned = self.app(environ, hold), True
        if held:
            held()
        return body

    def _marked(
        self,
        slot: Slot,
        environ: WSGIEnvironment,
        start: StartResponse,
        respond: Callable[[], Iterable[bytes]],
    ) -> Iterator[bytes]:
        body: Iterable[bytes] = ()
        try:
            for chunk in (body := respond()):  # noqa: UP028 (it would close twice)
                yield chunk
        except Exception:
            if not slot.is_recorded:
                raise
            # The server's own error page would have no marker.
            start("500 Internal Server Error", [("content-type", "text/plain")], sys.exc_info())
            traceback.print_exc(file=environ["wsgi.errors"])
            yield b"Internal Server Error"
        finally:
            if hasattr(body, "close"):
                body.close()
