"""Clients that retry as Stripe's SDKs do."""

import itertools
import json
import random
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

TOKEN = "benchmark"
RETRIES = 2
TIMEOUT = 80

# Keyed routes whose handlers always work. The policy lists only the first.
OTHER_ROUTES = ("/refunds", "/reviews", "/carts/{id}/items")

# An unlisted route whose handler always answers 500.
BROKEN_ROUTE = "/reports"


class Response(NamedTuple):
    status: int  # Zero if the connection failed.
    should_retry: str | None = None
    body: bytes = b""

    def invites_retry(self) -> bool:
        if self.should_retry in ("true", "false"):
            return self.should_retry == "true"
        return self.status in (0, 409) or self.status >= 500


class Payment(NamedTuple):
    succeeded: bool
    seconds: float


def send(port: int, path: str, key: str | None = None, body: bytes | None = None) -> Response:
    headers = {"authorization": f"Bearer {TOKEN}{'-admin' if path.startswith('/v1/') else ''}"}
    if key:
        headers |= {"idempotency-key": key, "content-type": "application/json"}
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
            connection.request("POST" if key else "GET", path, body, headers)
            response = connection.getresponse()
            hint = response.getheader("stripe-should-retry")
            return Response(response.status, hint, response.read())
    except (OSError, HTTPException):
        return Response(0)


class Clients:
    def __init__(self, port: int) -> None:
        self.port = port
        self.payments: list[Future[Payment]] = []
        self.others: list[Future[Payment]] = []
        self._threads = ThreadPoolExecutor(1024)

    def pay(self, seconds: float = 0.05, crashes: bool = False) -> Future[Payment]:
        """Start a payment whose handler runs for `seconds` after the charge, or crashes."""
        payment = self._threads.submit(self._attempts, "/payments", seconds, crashes)
        self.payments.append(payment)
        return payment

    def post(self, route: str) -> Future[Payment]:
        """Start a keyed request that is not a payment."""
        return self._threads.submit(self._attempts, route, 0, False)

    @contextmanager
    def arriving(self, rate: float) -> Iterator[None]:
        """Start `rate` payments and as many other requests a second, and finally wait for all."""
        stopped, gaps = threading.Event(), random.Random(0)

        def arrive() -> None:
            routes = itertools.cycle(OTHER_ROUTES)
            while not stopped.wait(gaps.expovariate(rate)):
                self.pay()
                self.others.append(self.post(next(routes)))

        with self._threads:
            arrivals = self._threads.submit(arrive)
            try:
                yield
            finally:
                stopped.set()
                arrivals.result()

    def _attempts(self, route: str, seconds: float, crashes: bool) -> Payment:
        key, started = str(uuid.uuid4()), time.monotonic()
        path = route.replace("{id}", key)
        body = json.dumps({"id": key, "seconds": seconds, "crashes": crashes}).encode()
        response = send(self.port, path, key, body)
        for retry in range(RETRIES):
            if not response.invites_retry():
                break
            time.sleep(max(0.5, 0.5 * 2**retry * random.uniform(0.5, 1)))
            response = send(self.port, path, key, body)
        return Payment(response.status == 201, time.monotonic() - started)
