"""ASGI middleware. The server applies the gateway's rules; this module relays its decisions."""

import asyncio
import base64
import inspect
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from concurrent.futures import Future
from dataclasses import replace
from typing import Any
from urllib.parse import quote
from uuid import UUID

from ._async_client import AsyncClient
from ._background import submit
from ._claim import Claim
from ._errors import JsonObject, OncegateError, UnavailableError, is_nothing_sent
from ._failures import is_consumed
from ._grant import as_current
from ._journal.core.admission import Admission, Refusal
from ._journal.core.routes import Routes
from ._journal.core.slot import HEADER
from ._journal.hosts.asgi import AsgiResponse, of_scope, strip_scope
from ._journal.hosts.context import SLOT, RequestSlot, slot_of
from ._journal.hosts.sqlalchemy_sessions import tracking
from ._json import encode
from ._protocol import BODY_MAX, Lease
from ._recovery import log
from ._shield import finish_first
from .journal import AsyncJournal, Journal
from .journal._api import declaration

__all__ = ["IdempotencyMiddleware", "JournalMiddleware"]

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]
Caller = str | int | UUID | None

_JOURNAL = HEADER.encode()
_GRANT_HEADERS = (b"idempotency-fence", b"idempotency-attempt", _JOURNAL)
_KEY_HEADERS = (b"idempotency-key", b"x-idempotency-key")
_NOTHING_SENT = {
    "status": 503,
    "headers": [("retry-after", "1"), ("idempotency-outcome", "retryable")],
    "body_base64": "",
}


class JournalMiddleware:
    """Finishes the attempt that a handler began, and marks the response.

    Use it behind the gateway. `IdempotencyMiddleware` does the same by itself.

    `routes` lists the routes whose handlers keep a journal, such as `"POST /payments"`. Only an
    operation with `journal = "required"` needs it, because its resends have a path prefix.
    """

    def __init__(self, app: App, *, routes: Iterable[str] | None = None) -> None:
        self.app = app
        self._admission = Admission(routes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        lines = [value.decode("latin-1") for name, value in scope["headers"] if name == _JOURNAL]
        outer = scope.get(SLOT)
        slot = outer or RequestSlot(", ".join(lines) if lines else None)

        if self._admission.applies_to(slot):
            path, root = of_scope(scope)
            verdict = self._admission.admit(slot, scope["method"], path, root)
            if isinstance(verdict, Refusal):
                page = _message(_to_bytes(verdict.headers), verdict.body)
                return await _respond(send, page | {"status": verdict.status})
            if verdict:
                strip_scope(scope)

        if outer:
            return await self.app(scope, receive, send)
        scope[SLOT] = slot
        await _call_marking(self.app, scope, receive, send)


async def _call_marking(
    app: App, scope: Scope, receive: Receive, send: Send, has_error_page: bool = True
) -> None:
    slot = slot_of(scope)
    first_status: int | None = None

    async def mark(message: Message) -> None:
        nonlocal first_status
        if message["type"] == "http.response.start":
            headers = list(message.get("headers", []))
            if first_status:
                # A timeout layer replaces a response that had begun, so the handler has run.
                headers.append((b"idempotency-outcome", b"unknown"))
            first_status = first_status or message["status"]
            if marker := await slot.finish(AsgiResponse({**message, "headers": headers})):
                headers = [it for it in headers if it[0].lower() != _JOURNAL]
                headers.append((_JOURNAL, marker.encode()))
            status = 503 if slot.is_misdirected else message["status"]
            message = {**message, "status": status, "headers": headers}
        await send(message)

    try:
        with tracking(), slot.active():
            await _call_until_commit(app, scope, receive, mark)
    except Exception as error:
        if has_error_page and first_status and slot.is_recorded:  # The gateway has the response.
            _log_late_failure(_name_of(scope), first_status, error)
        # An outer layer's error page would have no marker. The exception still reaches its log.
        if (has_error_page or slot.is_misdirected) and slot.needs_marker and not first_status:
            page = _message([(b"content-type", b"text/plain")], b"Internal Server Error")
            await _respond(mark, page | {"status": 500})
        if not slot.is_misdirected:
            raise


async def _call_until_commit(app: App, scope: Scope, receive: Receive, send: Send) -> None:
    """Withhold the response while a step's changes are uncommitted in another session."""
    slot, held, size = slot_of(scope), deque[Message](), 0

    async def flush() -> None:
        while held:
            await send(held.popleft())

    async def hold(message: Message) -> None:
        nonlocal size
        held.append(message)
        size += 1 + len(message.get("body", b""))
        if size > BODY_MAX or not slot.awaits_commit:
            await flush()

    try:
        await app(scope, receive, hold)
    except Exception:
        await flush()
        raise
    await flush()


class IdempotencyMiddleware:
    """Executes POST and PATCH requests once per caller and idempotency key.

    `caller` returns the authenticated user's stable ID, or None for an anonymous request. Replays
    do not reach the application, so `caller` must rely only on verified credentials.

    If the policy sets `journal`, pass the `journal` and the `routes` that keep it.
    """

    def __init__(
        self,
        app: App,
        client: AsyncClient,
        *,
        caller: Callable[[Scope], Caller | Awaitable[Caller]],
        journal: Journal | AsyncJournal | None = None,
        routes: Iterable[str] | None = None,
    ) -> None:
        if (journal is None) != (routes is None):
            raise TypeError("pass journal together with the routes whose handlers keep it")
        if not isinstance(client, AsyncClient) or not callable(caller):
            raise TypeError("IdempotencyMiddleware needs an AsyncClient and a caller function")
        self.app = app
        self._protocol = replace(client._protocol, prefix="/http")
        self._caller = caller
        self._journal = journal
        self._routes = None if routes is None else Routes(routes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            self._protocol.reopen()
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        # The server needs this header to tell whether a gateway in front waits for the marker.
        incoming = [line for line in scope["headers"] if line[0] == _JOURNAL]
        scope["headers"] = [line for line in scope["headers"] if line[0] not in _GRANT_HEADERS]
        outer = scope.get(SLOT) or RequestSlot(None)
        if outer.is_pinned and scope["method"] not in ("POST", "PATCH"):
            scope["headers"] += incoming  # Only the gateway protects this request.
            return await self.app(scope, receive, send)
        scope[SLOT] = RequestSlot(None)
        if scope["method"] in ("POST", "PATCH"):
            return await self._protect(scope, outer, incoming, receive, send)
        is_keyed = any(name in _KEY_HEADERS for name, _ in scope["headers"])
        if scope["method"] in ("PUT", "DELETE") and is_keyed:
            send = _adding(send, [(b"idempotency-status", b"ignored")])
        with slot_of(scope).active():
            await self.app(scope, receive, send)

    async def _protect(
        self, scope: Scope, outer: RequestSlot, incoming: Headers, receive: Receive, send: Send
    ) -> None:
        body, more = bytearray(), True
        while more and len(body) <= BODY_MAX:
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message.get("body", b"")
            more = message.get("more_body", False)
        buffered = {"type": "http.request", "body": bytes(body), "more_body": more}
        with await self._claim(scope, [*scope["headers"], *incoming], body) as claim:
            try:
                claimed = await claim.begin()
            except UnavailableError as error:
                return await _respond(send, _failure(error, 503, "shard-unavailable", "no"))
            # From here on, the server's response or the handler's attempt has the marker.
            outer.is_delegated = True
            if isinstance(claimed, Lease):
                _set_journal(scope, slot_of(claimed.grant))
                with claim.enclosing(), as_current(claimed.grant):
                    execution = _Execution(claim, claimed, receive, send)
                    return await execution.run(self.app, scope, buffered)
        if claimed["state"] == "respond":
            outer.is_delegated = HEADER in dict(claimed["response"]["headers"])
            await _respond(send, claimed["response"])
        else:
            slot = RequestSlot(claimed.get("journal"))
            slot.is_required = slot.is_pinned and (outer.is_required or slot.entry == "always")
            _set_journal(scope, slot)
            send = _adding(send, _to_bytes(claimed["headers"]))
            await _call(self.app, scope, _starting_with(buffered, receive), send)

    async def _claim(self, scope: Scope, headers: Headers, body: bytearray) -> Claim:
        caller = self._caller(scope)
        if inspect.isawaitable(caller):
            caller = await caller
        # Anything else stays an error: different objects can have the same text.
        if type(caller) is int or isinstance(caller, UUID):
            caller = str(caller)
        target = scope.get("raw_path") or quote(scope["path"]).encode()
        routing = _routing(scope, target.decode("latin-1"))
        if scope.get("query_string"):
            target += b"?" + scope["query_string"]
        name = {
            "caller": caller,
            "method": scope["method"],
            "target": target.decode("latin-1"),
        }
        tag = hash(dict(scope["headers"]).get(b"idempotency-key") or bytes(body))
        content = _message(headers, body)
        if self._routes and self._routes.include(scope["method"], *of_scope(scope)):
            content |= await declaration(self._journal)
        return Claim(self._protocol, name, content, tag, routing)


def _set_journal(scope: Scope, slot: RequestSlot) -> None:
    scope[SLOT] = slot
    if slot.header is not None:
        scope["headers"].append((_JOURNAL, slot.header.encode()))


def _routing(scope: Scope, path: str) -> dict[str, str]:
    """Tells the server the path without the root path, which the application's routes omit."""
    # Inside a Starlette mount, `root_path` also has the mount's prefix.
    root = quote(scope.get("app_root_path", scope.get("root_path", "")))
    return {"path": path.removeprefix(root)} if root and path.startswith(f"{root}/") else {}


class _Execution:
    """Runs the application under a grant and withholds its response until that is durable.

    A timeout layer inside can cancel the sending of a response, and send its own instead. The first
    whole response is the outcome, so the next `send`, or the request's end, resumes its delivery.
    No other task may deliver it, because an outer layer's `send` may use the state of this one.
    That `send` may also commit, so a cancellation waits for it.
    """

    def __init__(self, claim: Claim, lease: Lease, receive: Receive, send: Send) -> None:
        self._claim, self._lease = claim, lease
        self._client_receive, self._client_send = receive, send
        self._name = ""
        self._start: Message = {}
        self._body = bytearray()
        self._last: Message = {}
        # The only report of the outcome. A release has no result.
        self._report: Future[JsonObject] | Future[None] | None = None
        self._undelivered: deque[Message] | None = None
        self._delivering = asyncio.Lock()
        self._delivered = asyncio.Event()
        self._forwarding = False

    async def run(self, app: App, scope: Scope, request: Message) -> None:
        self._name = _name_of(scope)
        added = dict(_to_bytes(self._lease.body["headers"]))
        scope["headers"] = [*(it for it in scope["headers"] if it[0] not in added), *added.items()]
        # These extensions would send a response without passing its bytes through here.
        extensions = (scope.get("extensions") or {}).items()
        scope["extensions"] = {k: v for k, v in extensions if not k.startswith("http.response.")}
        try:
            await _call(app, scope, _starting_with(request, self._receive), self._send, self)
        except Exception as error:
            if self._report and self._start:
                _log_late_failure(self._name, self._start["status"], error)
            raise
        finally:
            await self._finish()

    def release(self) -> None:
        """Release the key and say so, unless the response is already reported."""
        if not self._report:
            self._start = {}
            self._report = self._claim.release()

    async def _finish(self) -> None:
        if not self._report:
            marker = await slot_of(self._lease.grant).finish(AsgiResponse(None))
            self._complete({"response": None} | ({"journal": marker} if marker else {}))
        await self._deliver()

    async def _receive(self) -> Message:
        # A client that disconnects must cancel neither the execution nor an outer layer's commit.
        await self._delivered.wait()
        return await self._client_receive()

    async def _send(self, message: Message) -> None:
        is_start = message["type"] == "http.response.start"
        if self._report:
            await self._deliver()
            self._forwarding &= not is_start
            if self._forwarding:
                await self._client_send(message)
        elif is_start:
            self._start = message
            self._body.clear()
        elif message["type"] == "http.response.body":
            self._body += message.get("body", b"")
            if not message.get("more_body") or len(self._body) > BODY_MAX:
                response = _message(self._start.get("headers", []), self._body)
                self._last = {**message, "body": bytes(self._body)}
                self._complete({"response": response | {"status": self._start["status"]}})
                await self._deliver()

    def _complete(self, outcome: JsonObject) -> None:
        if not self._report:
            self._report = submit(self._lease.report("/complete", outcome))

    async def _deliver(self) -> None:
        """Send the response once it is decided. A cancellation does not interrupt the report."""
        async with self._delivering:
            if self._report and self._undelivered is None:
                self._undelivered = deque(await self._decided_response(self._report))

            try:
                if self._undelivered:
                    lease = self._lease.body["lease_ms"] / 1000
                    await finish_first(self._send_all(self._undelivered), lease)
            finally:
                self._delivered.set()

    async def _send_all(self, messages: deque[Message]) -> None:
        """An interrupted message may have been sent, so it gets no second try."""
        try:
            while messages:
                await self._client_send(messages[0])
                messages.popleft()
        except asyncio.CancelledError as error:
            if self._forwarding and "status" in messages[0]:
                _log_late_failure(self._name, messages[0]["status"], error)
            self._forwarding = False
            raise
        finally:
            messages.clear()

    async def _decided_response(self, report: Future[Any]) -> list[Message]:
        try:
            decision = await asyncio.wrap_future(report) or {"response": _NOTHING_SENT}
        except OncegateError as error:
            decision = {"response": _failure(error, 504, "outcome-unknown", "unknown")}
        if "response" in decision:
            return _messages_of(decision["response"])

        self._forwarding = True
        return [{**self._start, "headers": _to_bytes(decision["headers"])}, self._last]


def _name_of(scope: Scope) -> str:
    """Only the server knows a key that the policy takes from another place."""
    route = f"{scope['method']} {scope['path']!r}"
    keys = [value for name, value in _to_text(scope["headers"]) if name.endswith("idempotency-key")]
    return f"{route} with the key {keys[0]!r}" if keys else route


def _log_late_failure(request: str, status: int, error: BaseException) -> None:
    if status < 500:  # Otherwise, the response is the error's own page.
        log.error(
            "%s raised %s after its %d response, which that does not undo; if a commit has "
            "failed, repair its rows, and commit before responding, as with "
            "Depends(scope='function') in FastAPI",
            request,
            type(error).__name__,
            status,
        )


async def _call(
    app: App,
    scope: Scope,
    receive: Receive,
    send: Send,
    execution: _Execution | None = None,
) -> None:
    """Call the application, and respond with a 503 if it raises `NothingSent` instead."""
    has_begun, error_page = False, list[Message]()

    async def watch(message: Message) -> None:
        nonlocal has_begun
        # Starlette sends a 500 page while it handles an exception, and then raises that again.
        is_error = (
            not has_begun and message.get("status") == 500 and _is_unsent(sys.exception(), scope)
        )
        if error_page or is_error:
            return error_page.append(message)
        has_begun = True
        await send(message)

    try:
        await _call_marking(app, scope, receive, watch, has_error_page=not execution)
    except Exception as error:
        if _is_unsent(error, scope):
            error_page.clear()
            if execution:
                execution.release()
            elif not has_begun:
                await _respond(send, _NOTHING_SENT)
        raise
    finally:
        for message in error_page:
            await send(message)


def _is_unsent(error: BaseException | None, scope: Scope) -> bool:
    # With a journal, an earlier step or attempt may have had an effect.
    return is_nothing_sent(error) and not (is_consumed(error) or slot_of(scope).is_recorded)


def _message(headers: Headers, body: bytes | bytearray) -> JsonObject:
    return {
        "headers": _to_text(headers),
        "body_base64": base64.b64encode(body).decode() if len(body) <= BODY_MAX else None,
    }


def _to_text(headers: Headers) -> list[tuple[str, str]]:
    return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in headers]


def _to_bytes(headers: Iterable[tuple[str, str]]) -> Headers:
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]


def _starting_with(first: Message, receive: Receive) -> Receive:
    pending = [first]

    async def wrapper() -> Message:
        return pending.pop() if pending else await receive()

    return wrapper


def _adding(send: Send, headers: Headers) -> Send:
    async def wrapper(message: Message) -> None:
        if message["type"] == "http.response.start":
            message = {**message, "headers": [*message.get("headers", []), *headers]}
        await send(message)

    return wrapper


async def _respond(send: Send, response: JsonObject) -> None:
    for message in _messages_of(response):
        await send(message)


def _messages_of(response: JsonObject) -> list[Message]:
    headers = _to_bytes(response["headers"])
    return [
        {"type": "http.response.start", "status": response["status"], "headers": headers},
        {"type": "http.response.body", "body": base64.b64decode(response["body_base64"])},
    ]


def _failure(error: OncegateError, status: int, code: str, executed: str) -> JsonObject:
    """The server's response for a call that kept failing, or a substitute if it sent none."""
    log.warning("responding with %s: %s", code, error)
    detail = "the idempotency service is unavailable; retry with the same key"
    problem = dict(status=status, code=code, detail=detail, retryable=True, executed=executed)
    headers = [
        (b"content-type", b"application/problem+json"),
        (b"retry-after", b"1"),
        (b"idempotency-problem", f"{code}; retryable=?1; executed={executed}".encode()),
    ]
    substitute = _message(headers, encode(problem)) | {"status": status}
    return error.problem.get("response") or substitute
