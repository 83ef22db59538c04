"""Stands in for Stripe's payment intents and refunds, with their idempotency keys."""

import argparse
import json
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

DECLINED_CARD = "pm_card_chargeDeclined"
SECURE_CARD = "pm_card_authenticationRequired"
Form = dict[str, str]
Response = tuple[int, dict[str, Any]]


class Provider(ThreadingHTTPServer):
    """A payment names its order in `metadata[order]`. Any API key is valid."""

    request_queue_size = 128

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.charges, self.refunds = Counter[str](), Counter[str]()
        self.after_charge: dict[str, Callable[[str], object]] = {}
        """Runs once between an order's charge and its response, with the caller's API key."""
        self.after_refund: dict[str, Callable[[str], object]] = {}
        self.outage: int | None = None
        """A status with which every request is refused."""
        self._orders: dict[str, str] = {}
        self._intents: dict[str, dict[str, Any]] = {}
        self._declined: set[str] = set()
        self._responses: dict[str, tuple[Form, Response]] = {}
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def respond(self, path: str, form: Form, key: str, api_key: str) -> Response:
        if self.outage:
            return _error(self.outage, "api_error", "The request was refused.")
        with self._lock:
            if not key or key not in self._responses:
                self._responses[key] = form, self._perform(path, form)
            first, (status, body) = self._responses[key]
        if form != first:
            return _error(400, "idempotency_error", "The key was used with other parameters.")
        faults = self.after_refund if path == "/v1/refunds" else self.after_charge
        has_moved_money = body.get("status") == "succeeded"
        if has_moved_money and (fault := faults.pop(self._orders[body["id"]], None)):
            fault(api_key)
        return status, body

    def retrieve(self, name: str) -> Response:
        return (200, self._intents[name]) if name in self._intents else _missing("intent", 404)

    def authenticate(self, client_secret: str) -> None:
        """Pass 3-D Secure, as the customer does in the browser."""
        self._intents[client_secret.partition("_secret")[0]]["status"] = "requires_confirmation"

    def _perform(self, path: str, form: Form) -> Response:
        match path.split("/")[1:]:
            case ["v1", "payment_intents"]:
                return self._create(form)
            case ["v1", "payment_intents", name, "confirm"] if name in self._intents:
                return self._confirm(name)
            case ["v1", "refunds"]:
                return self._refund(form)
        return _error(404, "invalid_request_error", "There is no such endpoint.")

    def _create(self, form: Form) -> Response:
        card = form.get("payment_method", "pm_card_visa")
        order = form.get("metadata[order]", "")
        is_automatic = "automatic_payment_methods[enabled]" in form
        if is_automatic and form.keys() & {"error_on_requires_action", "confirmation_method"}:
            return _error(400, "invalid_request_error", "These parameters exclude each other.")
        if card == DECLINED_CARD:
            return self._decline(order)
        if not card.startswith("pm_card_"):
            return _missing("payment_method")

        name = f"pi_{len(self._intents) + 1}"
        self._orders[name] = order
        self._intents[name] = {
            "id": name,
            "object": "payment_intent",
            "status": "requires_action" if card == SECURE_CARD else "requires_confirmation",
            "amount": int(form["amount"]),
            "metadata": {"order": order},
            "client_secret": f"{name}_secret_local",
        }
        return self._confirm(name)

    def _decline(self, order: str) -> Response:
        if order in self._declined:  # Like some of Stripe's errors, this one has no code.
            return _error(400, "invalid_request_error", "This card cannot be used again.")
        self._declined.add(order)
        codes = {"code": "card_declined", "decline_code": "generic_decline"}
        return _error(402, "card_error", "Your card was declined.", **codes)

    def _confirm(self, name: str) -> Response:
        intent = self._intents[name]
        if intent["status"] == "succeeded":
            code = "payment_intent_unexpected_state"
            return _error(400, "invalid_request_error", "It has already succeeded.", code=code)
        if intent["status"] == "requires_confirmation":
            intent["status"] = "succeeded"
            self.charges[self._orders[name]] += 1
        return 200, intent.copy()

    def _refund(self, form: Form) -> Response:
        """Stripe would refuse a second refund. This one counts it."""
        if (order := self._orders.get(form.get("payment_intent", ""))) is None:
            return _missing("payment_intent")
        self.refunds[order] += 1
        self._orders[name := f"re_{self.refunds.total()}"] = order
        return 200, {"id": name, "object": "refund", "status": "succeeded"}


def _error(status: int, kind: str, message: str, **details: str) -> Response:
    return status, {"error": {"type": kind, "message": message} | details}


def _missing(param: str, status: int = 400) -> Response:
    details = {"code": "resource_missing", "param": param}
    return _error(status, "invalid_request_error", f"No such {param}.", **details)


class _Handler(BaseHTTPRequestHandler):
    server: Provider
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionError):  # The caller was killed.
            super().handle()

    def do_GET(self) -> None:
        if self.path.startswith("/v1/payment_intents/"):
            self._send(*self.server.retrieve(self.path.rpartition("/")[2]))
        elif self.path == "/refunds":  # `oncegate verify` counts the refunds and the charges.
            self._send(200, self.server.refunds.total())
        else:
            self._send(200, self.server.charges.total())

    def do_POST(self) -> None:
        form = dict(parse_qsl(self._read_body().decode()))
        key = self.headers.get("idempotency-key", "")
        api_key = self.headers.get("authorization", "").removeprefix("Bearer ")
        self._send(*self.server.respond(self.path, form, key, api_key))

    def _read_body(self) -> bytes:
        if self.headers.get("transfer-encoding", "").lower() != "chunked":
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body = b""
        while size := int(self.rfile.readline().partition(b";")[0], 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        while self.rfile.readline().strip():  # Trailers end with an empty line.
            pass
        return body

    def _send(self, status: int, response: object) -> None:
        body = json.dumps(response).encode()
        self.send_response_only(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.send_header("request-id", "req_local")
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="the loopback port on which to listen")
    with Provider(parser.parse_args().port), suppress(KeyboardInterrupt):
        threading.Event().wait()
