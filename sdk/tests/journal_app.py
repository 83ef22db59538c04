"""The Python journal applications. README.md describes their interface.

usage: journal_app.py FRAMEWORK DRIVER
"""

import asyncio
import json
import os
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import oncegate
from oncegate import asgi, wsgi
from oncegate.journal import AsyncJournal, Journal

FRAMEWORK, DRIVER = sys.argv[1:]
URL, IDLE = os.environ["DATABASE_URL"], int(os.environ["IDLE_SECONDS"])
KIND = URL.partition(":")[0]
CLUSTER = os.environ["ONCEGATE_URL"], "dev"
CONTROL = "127.0.0.1", urlsplit(os.environ["CONTROL_URL"]).port
Json = dict[str, Any]


def database() -> Any:
    if DRIVER == "psycopg":
        from psycopg.rows import dict_row
        from psycopg_pool import ConnectionPool

        rows = {"row_factory": dict_row}
        return ConnectionPool(URL, min_size=1, max_size=20, open=True, kwargs=rows)
    if DRIVER == "sqlalchemy":
        from sqlalchemy import create_engine, orm

        if KIND == "mysql":
            url = URL.replace(":", "+pymysql:", 1) + "?ssl_disabled=true"
            options: Any = {"isolation_level": "AUTOCOMMIT", "skip_autocommit_rollback": True}
            return create_engine(url, pool_size=20, **options)
        return orm.sessionmaker(create_engine(URL.replace(":", "+psycopg:", 1)))
    if DRIVER == "django":
        from django.db import connection

        return connection
    from databases import connect

    return partial(connect, URL)


async def async_database() -> Any:
    if DRIVER == "asyncpg":
        import asyncpg

        async def keep(connection: object) -> None:
            """Replaces the query with which the pool resets each returned connection."""

        return await asyncpg.create_pool(URL, min_size=1, max_size=20, reset=keep)
    if DRIVER == "psycopg":
        from psycopg_pool import AsyncConnectionPool

        pool = AsyncConnectionPool(URL, min_size=1, max_size=20, open=False)
        await pool.open()
        return pool
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    if KIND == "sqlite":
        return create_async_engine(URL.replace(":", "+aiosqlite:", 1) + "?timeout=60")
    return async_sessionmaker(create_async_engine(URL.replace(":", "+asyncpg:", 1)))


def insert(db: Any, payment: str, run: str) -> Any:
    # The drivers' placeholders differ, and the tests' IDs are hexadecimal.
    assert (payment + run).isalnum()
    statement = f"INSERT INTO payments (id, run) VALUES ('{payment}', '{run}')"
    if DRIVER == "sqlalchemy":
        from sqlalchemy import text

        return db.execute(text(statement))
    return (db if hasattr(db, "execute") else db.cursor()).execute(statement)


def question(path: str, body: Json) -> bytes:
    """Plain HTTP/1.0, because a client library would take most of the tests' time."""
    text = json.dumps(body)
    return f"POST {path} HTTP/1.0\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode()


class Declined(Exception):
    def __init__(self, code: str) -> None:
        super().__init__("declined")
        self.code = code


def options(step: Json) -> Json:
    rule = Declined if FRAMEWORK == "asyncio" else lambda error: isinstance(error, Declined)
    rule = Exception if step.get("final") == "all" else rule
    key = {"key": step["key"]} if "key" in step else {}
    return key | ({"final_on": rule} if step.get("final") else {})


def answer(response: bytes) -> Any:
    status, body = int(response.split()[1]), json.loads(response.partition(b"\r\n\r\n")[2])
    if status == 402:
        raise Declined(body["code"])
    if status != 200:
        raise oncegate.NothingSent if status == 503 else RuntimeError(status)
    return object() if body == "unrecordable" else body


def administer(journal: Journal | AsyncJournal, body: Json) -> Any:
    arguments = [body[name] for name in ("journal", "step", "result") if name in body]
    return getattr(journal, body["action"])(*arguments)


class Blocking:
    def __init__(self) -> None:
        self.journal = Journal(source := database(), idle_timeout=IDLE)
        self.detailed = partial(Journal, source, report_details=True)
        self.journal.create_tables()
        self.client = oncegate.Client(*CLUSTER)

    def control(self, path: str, **body: object) -> Any:
        with socket.create_connection(CONTROL) as connection, connection.makefile("rb") as reader:
            connection.sendall(question(path, body))
            return answer(reader.read())

    def handle(self, path: str, body: Json, request: object) -> tuple[Any, int]:
        if path == "admin":
            administer(self.journal, body)
            return {}, 200
        pay = partial(self.pay, key := body["id"])
        if path == "worker/pay":
            return self.client.run("resumed", key, key, pay)[0], 200
        return pay(request)

    def pay(self, payment: str, source: object) -> tuple[Any, int]:
        plan = self.control("/plan", id=payment)
        if plan["reject"]:
            return {}, plan["reject"]
        journal = self.detailed() if plan.get("details") else self.journal
        attempt, run, results = journal.begin(source), plan["run"], {}

        def work(kind: str, name: str, argument: Any = None) -> Any:
            if kind == "transaction":
                insert(argument, payment, run)
            key = argument if kind == "call" else None
            return self.control("/effect", run=run, name=name, key=key)

        def is_undone(step: Json) -> bool:
            kind, name = step["kind"], step["name"]
            self.control("/at", run=run, point=f"before:{name}")
            results[name], method = None, getattr(attempt, kind)
            with suppress(*[Exception] * plan["catch"]):
                try:
                    results[name] = method(name, partial(work, kind, name), **options(step))
                except Declined as error:
                    if "undo" not in step:
                        raise
                    results[name] = {"declined": error.code}
                    for other in step["undo"]:
                        is_undone(other)
                    return True
            return False

        if plan.get("together"):
            with ThreadPoolExecutor(len(plan["steps"])) as executor:
                list(executor.map(is_undone, plan["steps"]))
        else:
            for step in plan["steps"]:
                if is_undone(step):
                    break
        self.control("/at", run=run, point="end")
        if plan["throw"]:
            raise RuntimeError("the handler failed")
        return results, plan["status"]


class Asynchronous:
    def __init__(self, source: object) -> None:
        self.journal = AsyncJournal(source, idle_timeout=IDLE)
        self.detailed = partial(AsyncJournal, source, report_details=True)
        self.client = oncegate.AsyncClient(*CLUSTER)

    async def control(self, path: str, **body: object) -> Any:
        reader, writer = await asyncio.open_connection(*CONTROL)
        with closing(writer):
            writer.write(question(path, body))
            return answer(await reader.read())

    async def handle(self, path: str, body: Json, request: object) -> tuple[Any, int]:
        if path == "admin":
            await administer(self.journal, body)
            return {}, 200
        pay = partial(self.pay, key := body["id"])
        if path == "worker/pay":
            return (await self.client.run("resumed", key, key, pay))[0], 200
        return await pay(request)

    async def pay(self, payment: str, source: object) -> tuple[Any, int]:
        plan = await self.control("/plan", id=payment)
        if plan["reject"]:
            return {}, plan["reject"]
        journal = self.detailed() if plan.get("details") else self.journal
        attempt, run, results = await journal.begin(source), plan["run"], {}

        async def work(kind: str, name: str, argument: Any = None) -> Any:
            if kind == "transaction":
                await insert(argument, payment, run)
            key = argument if kind == "call" else None
            return await self.control("/effect", run=run, name=name, key=key)

        async def is_undone(step: Json) -> bool:
            kind, name = step["kind"], step["name"]
            await self.control("/at", run=run, point=f"before:{name}")
            results[name], method = None, getattr(attempt, kind)
            with suppress(*[Exception] * plan["catch"]):
                try:
                    results[name] = await method(name, partial(work, kind, name), **options(step))
                except Declined as error:
                    if "undo" not in step:
                        raise
                    results[name] = {"declined": error.code}
                    for other in step["undo"]:
                        await is_undone(other)
                    return True
            return False

        if plan.get("together"):
            await asyncio.gather(*map(is_undone, plan["steps"]))
        else:
            for step in plan["steps"]:
                if await is_undone(step):
                    break
        await self.control("/at", run=run, point="end")
        if plan["throw"]:
            raise RuntimeError("the handler failed")
        return results, plan["status"]


async def serve_starlette() -> None:
    import uvicorn
    from anyio import CapacityLimiter, to_thread
    from starlette.applications import Starlette
    from starlette.requests import Request
    from starlette.responses import JSONResponse
    from starlette.routing import Route

    handle: Callable[..., Any]
    if FRAMEWORK == "asyncio":
        handler = Asynchronous(await async_database())
        await handler.journal.create_tables()
        handle = handler.handle
    else:
        handle = partial(to_thread.run_sync, Blocking().handle, limiter=CapacityLimiter(200))

    async def endpoint(request: Request) -> JSONResponse:
        return JSONResponse(*await handle(request.url.path[1:], await request.json(), request))

    routes = [Route("/{path:path}", endpoint, methods=["POST"])]
    plain, guarded = Starlette(routes=routes), Starlette(routes=routes)
    plain.add_middleware(asgi.JournalMiddleware)
    client = oncegate.AsyncClient(*CLUSTER)
    guarded.add_middleware(asgi.IdempotencyMiddleware, client=client, caller=lambda _: "alice")

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await (guarded if scope["path"].startswith("/guarded") else plain)(scope, receive, send)

    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    print(listener.getsockname()[1], flush=True)
    await uvicorn.Server(uvicorn.Config(app, lifespan="off", log_level="error")).serve([listener])


def flask_app() -> Any:
    from flask import Flask, request

    app, handler = Flask(__name__), Blocking()
    # One application makes its own error pages, and the other leaves them to the server.
    app.config["PROPAGATE_EXCEPTIONS"] = KIND == "sqlite"
    app.post("/<path:path>")(lambda path: handler.handle(path, request.json, request))
    return wsgi.JournalMiddleware(app)


def django_app() -> Any:
    import pymysql
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import JsonResponse
    from django.urls import path

    def view(request: Any, route: str) -> JsonResponse:
        body, status = handler.handle(route, json.loads(request.body), request)
        return JsonResponse(body, status=status)

    pymysql.install_as_MySQLdb()
    url = urlsplit(URL)
    address = {"HOST": url.hostname, "PORT": url.port, "USER": "test", "NAME": url.path[1:]}
    options = {"ssl_disabled": True} if KIND == "mysql" else {}
    settings.configure(
        DATABASES={
            "default": {"ENGINE": f"django.db.backends.{KIND}", "OPTIONS": options} | address
        },
        MIDDLEWARE=["oncegate.django.JournalMiddleware"],
        ROOT_URLCONF=(path("<path:route>", view),),
    )
    app, handler = get_wsgi_application(), Blocking()
    return app


if FRAMEWORK in ("asyncio", "threads"):
    asyncio.run(serve_starlette())
else:
    from werkzeug.serving import make_server

    application = flask_app() if FRAMEWORK == "flask" else django_app()
    server = make_server("127.0.0.1", 0, application, threaded=True)
    print(server.port, flush=True)
    server.serve_forever()
