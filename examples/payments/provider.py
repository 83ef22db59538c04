"""Stands in for Stripe's payment intents and refunds, with their idempotency keys."""

import json
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

DECLINED_CARD = "pm_card_chargeDeclined"
Form = dict[str, str]
Response = tuple[int, dict[str, Any]]


class Provider(ThreadingHTTPServer):
    """A payment names its order in `metadata[order]`. Any API key is valid."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.charges, self.refunds = Counter[str](), Counter[str]()
        self.after_charge: dict[str, Callable[[str], object]] = {}
        """Runs once between an order's charge and its response, with the caller's API key."""
        self.after_refund: dict[str, Callable[[str], object]] = {}
        self.outage: int | None = None
        """A status with which every request is refused."""
        self._orders: dict[str, str] = {}
        self._responses: dict[str, tuple[Form, Response]] = {}
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def respond(self, path: str, form: Form, key: str, api_key: str) -> Response:
        if self.outage:
            return _error(self.outage, "api_error", "The request was refused.")
        if path not in ("/v1/payment_intents", "/v1/refunds"):
            return _error(404, "invalid_request_error", "There is no such endpoint.")
        is_refund = path == "/v1/refunds"
        with self._lock:
            if not key or key not in self._responses:
                self._responses[key] = form, self._refund(form) if is_refund else self._charge(form)
            first, (status, body) = self._responses[key]
        if form != first:
            return _error(400, "idempotency_error", "The key was used with other parameters.")
        faults = self.after_refund if is_refund else self.after_charge
        if status == 200 and (fault := faults.pop(self._orders[body["id"]], None)):
            fault(api_key)
        return status, body

    def _charge(self, form: Form) -> Response:
        card, order = form.get("payment_method", "pm_card_visa"), form.get("metadata[order]", "")
        if card == DECLINED_CARD:
            codes = {"code": "card_declined", "decline_code": "generic_decline"}
            return _error(402, "card_error", "Your card was declined.", **codes)
        if not card.startswith("pm_card_"):
            return _missing("payment_method")
        self.charges[order] += 1
        self._orders[name := f"pi_{self.charges.total()}"] = order
        intent = {"id": name, "object": "payment_intent", "status": "succeeded"}
        return 200, intent | {"amount": int(form["amount"]), "metadata": {"order": order}}

    def _refund(self, form: Form) -> Response:
        """Stripe would refuse a second refund. This one counts it."""
        if (order := self._orders.get(form.get("payment_intent", ""))) is None:
            return _missing("payment_intent")
        self.refunds[order] += 1
        self._orders[name := f"re_{self.refunds.total()}"] = order
        return 200, {"id": name, "object": "refund", "status": "succeeded"}


def _error(status: int, kind: str, message: str, **details: str) -> Response:
    return status, {"error": {"type": kind, "message": message} | details}


def _missing(param: str) -> Response:
    details = {"code": "resource_missing", "param": param}
    return _error(400, "invalid_request_error", f"No such {param}.", **details)


class _Handler(BaseHTTPRequestHandler):
    server: Provider
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionError):  # The caller was killed.
            super().handle()

    def do_GET(self) -> None:
        """The number of charges, for `oncegate verify`."""
        self._send(200, self.server.charges.total())

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        key = self.headers.get("idempotency-key", "")
        api_key = self.headers.get("authorization", "").removeprefix("Bearer ")
        self._send(*self.server.respond(self.path, form, key, api_key))

    def _send(self, status: int, response: object) -> None:
        body = json.dumps(response).encode()
        self.send_response_only(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.send_header("request-id", "req_local")
        self.end_headers()
        self.wfile.write(body)
