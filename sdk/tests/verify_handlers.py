"""Correct and wrong payment handlers. usage: verify_handlers.py HANDLER [WRAPPING]

They are killed hundreds of times, so they use no framework, and import only what they need.
"""

import json
import os
import signal
import sqlite3
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import cache
from http.client import HTTPConnection
from typing import Any
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from oncegate import FinalError

DATABASE = os.environ["DATABASE_URL"]
SQLITE_FILE = DATABASE.removeprefix("sqlite:///")
SECRET = "sk_test_4eC39HqLyjWD"
Response = tuple[int, dict[str, Any]]
DECLINE: Response = 402, {"error": "declined"}


class ProviderError(Exception):
    pass


class Declined(ProviderError):
    pass


def connect() -> Any:
    if DATABASE.startswith("postgresql"):
        import psycopg

        return psycopg.connect(DATABASE)
    db = sqlite3.connect(SQLITE_FILE, timeout=60)
    db.execute("PRAGMA synchronous = OFF")
    return db


@cache
def journal() -> Any:
    from oncegate.journal import Journal

    created = Journal(connect)
    created.create_tables()
    return created


class Order:
    """One attempt at a request, with the parts of which the handlers are made."""

    def __init__(self, number: str, environ: WSGIEnvironment) -> None:
        self.environ = environ
        self.id = number
        self._points_left = int(environ.get("HTTP_DIE_AT", 0))

    def may_die(self) -> None:
        """Only the independent check asks for these kills, which `verify` cannot aim."""
        self._points_left -= 1
        if self._points_left == 0:
            os.kill(os.getpid(), signal.SIGKILL)

    def begin(self) -> Any:
        return journal().begin(self.environ)

    def sql(self, statement: str, db: Any = None) -> list[Any]:
        """Without `db`, the statement commits by itself."""
        self.may_die()
        if db:
            rows = db.execute(statement).fetchall()
        else:
            with closing(connect()) as own, own:
                rows = own.execute(statement).fetchall()
        self.may_die()
        return rows

    def insert(self, table: str, db: Any = None) -> str:
        row = uuid.uuid4().hex
        self.sql(f"INSERT INTO {table} VALUES ('{self.id}', '{row}') RETURNING id", db)
        return row

    def is_in(self, table: str) -> bool:
        return bool(self.sql(f"SELECT id FROM {table} WHERE id = '{self.id}'"))

    def save(self, db: Any = None) -> str:
        return self.insert("payments", db)

    def reserve(self, db: Any = None) -> str:
        return self.insert("locks", db)

    def charge(self, key: str = "", path: str = "/charges", **fields: object) -> str:
        headers = {"authorization": f"Bearer {SECRET}", "idempotency-key": key}
        # An iterator is sent in chunks, as stripe-go does.
        chunks = iter([json.dumps({"id": self.id} | fields).encode()])
        with closing(HTTPConnection(os.environ["PROVIDER"], timeout=5)) as provider:
            provider.request("POST", f"{path}?api_key={SECRET}", chunks, headers)
            reply = provider.getresponse()
            if reply.status != 200:
                raise (Declined if reply.status == 402 else ProviderError)(reply.status)
            return json.load(reply)["id"]

    def refund(self, key: str) -> str:
        return self.charge(key, "/refunds")

    def try_charge(self, key: str, hidden: type[Exception] = Exception) -> str | None:
        with suppress(hidden):
            return self.charge(key)
        return None

    def pay(self, attempt: Any, charge: Any = None, save: Any = None, name: str = "") -> Response:
        """The correct steps, unless the arguments replace a part."""
        paid = attempt.call(name or "charge", charge or self.charge, final_on=Declined)
        return 201, {"charge": paid, "row": attempt.transaction("save", save or self.save)}


# Correct handlers


def three_steps(order: Order) -> Response:
    attempt = order.begin()
    attempt.transaction("reserve", order.reserve)
    return order.pay(attempt)


def own_key(order: Order) -> Response:
    charge = order.charge(f"order-{order.id}")
    if not order.is_in("payments"):
        order.save()
    return 201, {"charge": charge}


def keyless_provider(order: Order) -> Response:
    attempt = order.begin()
    attempt.call_once("charge", order.charge, final_on=Declined)
    return 201, {"row": attempt.transaction("save", order.save)}


def refunds_when_in_doubt(order: Order) -> Response:
    attempt = order.begin()
    if not attempt.call("charge", order.try_charge):
        attempt.call("refund", order.refund)
        return DECLINE
    return 201, {"row": attempt.transaction("save", order.save)}


def refunds_if_unsaved(order: Order) -> Response:
    from oncegate.journal import JournalError

    attempt = order.begin()
    attempt.call("charge", order.charge, final_on=Declined)
    try:
        return 201, {"row": attempt.transaction("save", order.save, final_on=Exception)}
    except JournalError:
        raise
    except Exception:
        attempt.call("refund", order.refund)
        return 200, {"status": "failed"}


def queues_a_task(order: Order) -> Response:
    """The queue takes any key, and deduplicates by it."""

    def enqueue(key: str) -> None:
        insert = f"INSERT INTO payments SELECT '{order.id}', '{key}'"
        order.sql(f"{insert} WHERE NOT EXISTS (SELECT 1 FROM payments WHERE run = '{key}')")

    attempt = order.begin()
    attempt.call("charge", order.charge, final_on=Declined)
    attempt.call("ship", enqueue)
    return 201, {}


def named_by_recorded_row(order: Order) -> Response:
    attempt = order.begin()
    return order.pay(attempt, name=f"charge-{attempt.transaction('reserve', order.reserve)}")


def nested_call(order: Order, sends_row: bool = False) -> Response:
    attempt = order.begin()

    def checkout(db: Any) -> str:
        row = order.save(db)
        payload = row if sends_row else order.id
        attempt.call("charge", order.charge, payload=payload, final_on=Declined)
        return row

    return 201, {"row": attempt.transaction("checkout", checkout, with_calls=True)}


def outbox(order: Order) -> Response:
    order.begin().transaction("queue", order.reserve)
    return 202, {}


def deliver_outbox() -> None:
    while True:
        time.sleep(0.1)
        with closing(connect()) as db:
            due = db.execute("SELECT id FROM locks EXCEPT SELECT id FROM payments").fetchall()
        for (number,) in due:
            with suppress(ProviderError, OSError):
                own_key(Order(number, {}))


# Wrong handlers


def checks_first(order: Order) -> Response:
    if not order.is_in("payments"):
        order.charge()
        order.save()
    return 201, {}


def checks_first_in_a_step(order: Order) -> Response:
    order.begin().call("pay", lambda _: checks_first(order), final_on=Declined)
    return 201, {}


def no_step(order: Order) -> Response:
    order.begin()
    return checks_first(order)


def ignores_key(order: Order) -> Response:
    return order.pay(order.begin(), lambda _: order.charge())


def random_key(order: Order) -> Response:
    return order.pay(order.begin(), lambda _: order.charge(uuid.uuid4().hex))


def named_by_row_without_key(order: Order) -> Response:
    attempt = order.begin()
    row = attempt.transaction("reserve", order.reserve)
    return order.pay(attempt, lambda _: order.charge(), name=f"charge-{row}")


def declines_on_504(order: Order, hidden: type[Exception] = ProviderError) -> Response:
    def charge(key: str) -> str:
        # The second try stands for the retries of a provider's library.
        if paid := order.try_charge(key, hidden) or order.try_charge(key, hidden):
            return paid
        raise Declined

    return order.pay(order.begin(), charge)


def declines_on_timeout(order: Order) -> Response:
    return declines_on_504(order, TimeoutError)


def lock_in_finally(order: Order) -> Response:
    attempt = order.begin() if "HTTP_IDEMPOTENCY_JOURNAL" in order.environ else None
    if order.is_in("locks"):
        return 409, {"error": "locked"}
    order.reserve()
    try:
        return order.pay(attempt) if attempt else own_key(order)
    finally:
        order.sql(f"DELETE FROM locks WHERE id = '{order.id}'")


def fallback_key(order: Order) -> Response:
    attempt = order.begin()
    attempt.call("note", lambda _: None, fallback_key="unused")
    return order.pay(attempt)


def after_commit(order: Order) -> Response:
    from django.conf import settings
    from django.db import connection, transaction
    from oncegate.journal import Journal

    if not settings.configured:
        default = {"ENGINE": "django.db.backends.sqlite3", "NAME": SQLITE_FILE}
        settings.configure(DATABASES={"default": default})
        Journal(connection).create_tables()
    attempt = Journal(connection).begin(order.environ)
    return order.pay(attempt, save=lambda _: transaction.on_commit(order.save))


def after_response(order: Order) -> Response:
    return order.pay(order.begin(), save=lambda _: threading.Timer(1, order.save).start())


def id_outside_step(order: Order) -> Response:
    row = uuid.uuid4().hex
    insert = f"INSERT INTO payments VALUES ('{order.id}', '{row}')"
    order.pay(order.begin(), save=lambda db: order.sql(insert, db))
    return 201, {"row": row}


def effect_outside_step(order: Order) -> Response:
    order.begin().call("charge", order.charge, final_on=Declined)
    return 201, {"row": order.save()}


def other_connection(order: Order) -> Response:
    return order.pay(order.begin(), save=lambda _: order.save())


def timestamp(order: Order) -> Response:
    return order.pay(order.begin(), lambda key: order.charge(key, at=time.time()))


def charges_before_begin(order: Order) -> Response:
    charge = order.charge(f"order-{order.id}")
    return 201, {"charge": charge, "row": order.begin().transaction("save", order.save)}


def branches(order: Order) -> Response:
    attempt = order.begin()
    if order.is_in("locks"):
        return 200, {}
    attempt.transaction("reserve", order.reserve)
    return order.pay(attempt)


def swallows_error(order: Order) -> Response:
    attempt = order.begin()
    try:
        attempt.call("charge", order.charge)
    except Exception:
        return DECLINE
    return 201, {"row": attempt.transaction("save", order.save)}


def swallows_error_in_step(order: Order) -> Response:
    return order.pay(order.begin(), order.try_charge)


def refunds_outside_step(order: Order) -> Response:
    try:
        return order.pay(order.begin())
    except ProviderError:
        order.refund(f"refund-{order.id}")
        raise


def nested_row_id(order: Order) -> Response:
    return nested_call(order, sends_row=True)


def respond(start_response: StartResponse, status: int, body: object) -> list[bytes]:
    start_response(f"{status} Status", [("content-type", "application/json")])
    return [json.dumps(body).encode()]


def routed(handler: Callable[[Order], Response], is_catch_all: bool) -> WSGIApplication:
    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if environ["PATH_INFO"] != "/plain/pay" and not is_catch_all:
            return respond(start_response, 404, {})
        body = json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])))
        try:
            response = handler(Order(body["id"], environ))
        except (Declined, FinalError):
            response = DECLINE
        except (ProviderError, OSError):
            response = int(os.environ.get("FAILURE_STATUS", 502)), {"error": "no payment"}
        return respond(start_response, *response)

    return application


def authenticated(inner: WSGIApplication) -> WSGIApplication:
    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if environ["PATH_INFO"].startswith("/plain/") and "HTTP_AUTHORIZATION" not in environ:
            return respond(start_response, 401, {})
        return inner(environ, start_response)

    return application


def assemble(handler: str, wrapping: str = "outermost") -> WSGIApplication:
    routes = routed(globals()[handler], wrapping == "catch-all")
    if wrapping == "no-library":
        return authenticated(routes)
    from oncegate.wsgi import JournalMiddleware

    listed = ["POST /other" if wrapping == "unlisted" else "POST /plain/pay"]
    if wrapping == "inside-authentication":
        return authenticated(JournalMiddleware(routes, routes=listed))
    return JournalMiddleware(authenticated(routes), routes=listed)


if __name__ == "__main__":
    if sys.argv[1] == "outbox":
        threading.Thread(target=deliver_outbox, daemon=True).start()
    make_server("127.0.0.1", int(os.environ["PORT"]), assemble(*sys.argv[1:])).serve_forever()
