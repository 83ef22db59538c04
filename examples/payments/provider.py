"""Stands in for a card processor that deduplicates charges by their idempotency key."""

import json
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

LIMIT_CENTS = 100_000


class Provider(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.charges = Counter[str]()
        """The number of charges for each order."""
        self.after_charge: dict[str, Callable[[int], None]] = {}
        """Runs once between an order's charge and its answer, with the caller's process ID."""
        self._ids: dict[str, str] = {}
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def charge(self, key: str, reference: str, process: int) -> str:
        with self._lock:
            if key not in self._ids:
                self._ids[key] = f"ch_{len(self._ids) + 1}"
                self.charges[reference] += 1
        if fault := self.after_charge.pop(reference, None):
            fault(process)
        return self._ids[key]


class _Handler(BaseHTTPRequestHandler):
    server: Provider
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionError):  # The caller was killed.
            super().handle()

    def do_POST(self) -> None:
        order = json.loads(self.rfile.read(int(self.headers["content-length"])))
        status, answer = 402, {"error": "declined"}
        if order["cents"] <= LIMIT_CENTS:
            key, process = self.headers["idempotency-key"], int(self.headers["x-process"])
            status, answer = 201, {"id": self.server.charge(key, order["reference"], process)}
        body = json.dumps(answer).encode()
        self.send_response_only(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
