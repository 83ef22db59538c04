"""WSGI middleware for handlers that keep a journal."""

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from ._journal.core.admission import Admission, Refusal
from ._journal.core.errors import MisdirectedError
from ._journal.core.slot import HEADER
from ._journal.hosts.context import ENVIRON_HEADER, SLOT, RequestSlot
from ._journal.hosts.sqlalchemy_sessions import tracking
from ._journal.hosts.wsgi import WsgiResponse, of_environ, strip_environ

__all__ = ["JournalMiddleware"]


class JournalMiddleware:
    """Finishes the attempt that a handler began, and marks the response.

    `routes` lists the routes whose handlers keep a journal, such as `"POST /payments"`. Only an
    operation with `journal = "required"` needs it, because its resends have a path prefix.
    """

    def __init__(self, app: WSGIApplication, *, routes: Iterable[str] | None = None) -> None:
        self.app = app
        self._admission = Admission(routes)

        # Flask would log this routine error with a stack trace.
        owner: Any = getattr(app, "__self__", app)
        if hasattr(owner, "register_error_handler"):
            with suppress(AssertionError):  # The application has already served a request.
                owner.register_error_handler(MisdirectedError, lambda error: (str(error), 503))

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        outer = environ.get(SLOT)
        if outer and outer.is_required:
            return self.app(environ, start_response)
        slot = environ[SLOT] = RequestSlot(environ.get(ENVIRON_HEADER))

        if self._admission.applies_to(slot):
            path, root = of_environ(environ)
            verdict = self._admission.admit(slot, environ["REQUEST_METHOD"], path, root)
            if isinstance(verdict, Refusal):
                start_response(_status_line(verdict.status), verdict.headers)
                return [verdict.body]
            if verdict:
                strip_environ(environ)
        return self._serve(slot, environ, start_response)

    def _serve(
        self, slot: RequestSlot, environ: WSGIEnvironment, start_response: StartResponse
    ) -> Iterable[bytes]:
        def start(
            status: str, headers: list[tuple[str, str]], exc_info: Any = None
        ) -> Callable[[bytes], object]:
            if marker := slot.finish_blocking(WsgiResponse(status, headers, exc_info)):
                headers = [*(it for it in headers if it[0].lower() != HEADER), (HEADER, marker)]
            status = _status_line(503) if slot.is_misdirected else status
            return start_response(status, headers, exc_info)

        def respond() -> Iterable[bytes]:
            with tracking(), slot.active():
                return self._call_until_commit(slot, environ, start)

        return respond() if slot.header is None else self._marked(slot, environ, start, respond)

    def _call_until_commit(
        self, slot: RequestSlot, environ: WSGIEnvironment, start: StartResponse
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
        slot: RequestSlot,
        environ: WSGIEnvironment,
        start: StartResponse,
        respond: Callable[[], Iterable[bytes]],
    ) -> Iterator[bytes]:
        body: Iterable[bytes] = ()
        try:
            chunks = iter(body := respond())
            while True:
                with slot.active():  # The handler may be a generator.
                    chunk = next(chunks, None)
                if chunk is None:
                    break
                yield chunk
        except Exception:
            if not slot.needs_marker:
                raise
            # The server's own error page would have no marker.
            start("500 Internal Server Error", [("content-type", "text/plain")], sys.exc_info())
            if not slot.is_misdirected:
                traceback.print_exc(file=environ["wsgi.errors"])
            yield b"Internal Server Error"
        finally:
            if hasattr(body, "close"):
                body.close()


def _status_line(status: int) -> str:
    return f"{status} {HTTPStatus(status).phrase}"
