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
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import httpx
import oncegate
from oncegate import asgi, wsgi
from oncegate.journal import AsyncJournal, Journal

FRAMEWORK, DRIVER = sys.argv[1:]
URL, IDLE = os.environ["DATABASE_URL"], int(os.environ["IDLE_SECONDS"])
KIND = URL.partition(":")[0]
CLUSTER = os.environ["ONCEGATE_URL"], "dev"
CONTROL = "127.0.0.1", urlsplit(os.environ["CONTROL_URL"]).port
PORT = int(os.environ.get("PORT", 0))
POOL_SIZE = 40  # Twenty transactions with calls fill it.
ROUTES = ["POST /plain/pay", "POST /guarded/pay"]
Json = dict[str, Any]


def database() -> Any:
    if DRIVER == "psycopg":
        from psycopg.rows import dict_row
        from psycopg_pool import ConnectionPool

        rows = {"row_factory": dict_row}
        return ConnectionPool(URL, min_size=1, max_size=POOL_SIZE, open=True, kwargs=rows)
    if DRIVER == "sqlalchemy":
        from sqlalchemy import create_engine, orm

        if KIND == "mysql":
            url = URL.replace(":", "+pymysql:", 1) + "?ssl_disabled=true"
            options: Any = {"isolation_level": "AUTOCOMMIT", "skip_autocommit_rollback": True}
            return create_engine(url, pool_size=POOL_SIZE, max_overflow=0, **options)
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

        return await asyncpg.create_pool(URL, min_size=1, max_size=POOL_SIZE, reset=keep)
    if DRIVER == "psycopg":
        from psycopg_pool import AsyncConnectionPool

        pool = AsyncConnectionPool(URL, min_size=1, max_size=POOL_SIZE, open=False)
        await pool.open()
        return pool
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    if KIND == "sqlite":
        return create_async_engine(URL.replace(":", "+aiosqlite:", 1) + "?timeout=60")
    return async_sessionmaker(create_async_engine(URL.replace(":", "+asyncpg:", 1)))


def statements(step: Json, payment: str, run: str) -> list[str]:
    if step["kind"] != "transaction":
        return []
    # The drivers' placeholders differ, and the tests' IDs are hexadecimal.
    assert (payment + run).isalnum()
    return step.get("sql", [f"INSERT INTO payments (id, run) VALUES ('{payment}', '{run}')"])


def ignoring(is_enabled: object) -> AbstractContextManager[None]:
    return suppress(Exception) if is_enabled else nullcontext()


def execute(db: Any, statement: str) -> Any:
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
        super().__init__(f"declined: {code}")
        self.code = code


def options(step: Json) -> Json:
    rule = Declined if FRAMEWORK == "asyncio" else lambda error: isinstance(error, Declined)
    rule = Exception if step.get("final") == "all" else rule
    given = {name: step[name] for name in ("key", "payload") if name in step}
    given |= {"with_calls": True} if "calls" in step else {}
    return given | ({"final_on": rule} if step.get("final") else {})


def raw_answer(response: bytes) -> httpx.Response:
    head, _, body = response.partition(b"\r\n\r\n")
    headers = [tuple(line.split(b": ", 1)) for line in head.splitlines()[1:]]
    return httpx.Response(int(head.split()[1]), headers=headers, content=body)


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

    def control(self, path: str, is_raw: bool = False, **body: object) -> Any:
        with socket.create_connection(CONTROL) as connection, connection.makefile("rb") as reader:
            connection.sendall(question(path, body))
            return (raw_answer if is_raw else answer)(reader.read())

    def handle(self, path: str, body: Json, request: object) -> tuple[Any, int]:
        if path == "admin":
            administer(self.journal, body)
            return {}, 200
        pay = partial(self.pay, key := body["id"])
        if path == "worker/pay":
            return self.client.run("resumed", key, key, pay, journal=self.journal)[0], 200
        return pay(request)

    def pay(self, payment: str, source: object) -> tuple[Any, int]:
        plan = self.control("/plan", id=payment)
        if plan["reject"]:
            return {}, plan["reject"]
        journal = self.detailed() if plan.get("details") else self.journal
        attempt, run, results = journal.begin(source), plan["run"], {}

        def work(step: Json, argument: Any = None) -> Any:
            for statement in statements(step, payment, run):
                with ignoring(step.get("swallow")):
                    execute(argument, statement)
            for call in step.get("calls", []):
                self.control("/at", run=run, point=f"before:{call['name']}")
                with ignoring(call.get("catch")):
                    perform(oncegate.journal.current_attempt(), call)
            key = argument if step["kind"] == "call" else None
            return self.control("/effect", "raw" in step, run=run, name=step["name"], key=key)

        def perform(attempt: Any, step: Json) -> None:
            if step.get("retry"):
                with suppress(Exception):
                    return perform(attempt, step | {"retry": False})
            name = step["name"]
            results[name] = None
            method = getattr(attempt, step["kind"])
            result = method(name, partial(work, step), **options(step))
            results[name] = result.status_code if "raw" in step else result

        def is_undone(step: Json) -> bool:
            name = step["name"]
            self.control("/at", run=run, point=f"before:{name}")
            with ignoring(plan["catch"]):
                try:
                    perform(attempt, step)
                except (Declined, oncegate.FinalError):
                    if "undo" not in step:
                        raise
                    results[name] = {"declined": True}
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
        if plan.get("start_over"):
            attempt.start_over()
        self.control("/at", run=run, point="end")
        if plan["throw"]:
            raise RuntimeError("the handler failed")
        return results, plan["status"]


class Asynchronous:
    def __init__(self, source: object) -> None:
        self.journal = AsyncJournal(source, idle_timeout=IDLE)
        self.detailed = partial(AsyncJournal, source, report_details=True)
        self.client = oncegate.AsyncClient(*CLUSTER)

    async def control(self, path: str, is_raw: bool = False, **body: object) -> Any:
        reader, writer = await asyncio.open_connection(*CONTROL)
        with closing(writer):
            writer.write(question(path, body))
            return (raw_answer if is_raw else answer)(await reader.read())

    async def handle(self, path: str, body: Json, request: object) -> tuple[Any, int]:
        if path == "admin":
            await administer(self.journal, body)
            return {}, 200
        pay = partial(self.pay, key := body["id"])
        if path == "worker/pay":
            return (await self.client.run("resumed", key, key, pay, journal=self.journal))[0], 200
        return await pay(request)

    async def pay(self, payment: str, source: object) -> tuple[Any, int]:
        plan = await self.control("/plan", id=payment)
        if plan["reject"]:
            return {}, plan["reject"]
        journal = self.detailed() if plan.get("details") else self.journal
        attempt, run, results = await journal.begin(source), plan["run"], {}

        async def work(step: Json, argument: Any = None) -> Any:
            for statement in statements(step, payment, run):
                with ignoring(step.get("swallow")):
                    await execute(argument, statement)
            for call in step.get("calls", []):
                await self.control("/at", run=run, point=f"before:{call['name']}")
                with ignoring(call.get("catch")):
                    await perform(oncegate.journal.current_attempt(), call)
            key = argument if step["kind"] == "call" else None
            return await self.control("/effect", "raw" in step, run=run, name=step["name"], key=key)

        async def perform(attempt: Any, step: Json) -> None:
            if step.get("retry"):
                with suppress(Exception):
                    return await perform(attempt, step | {"retry": False})
            name = step["name"]
            results[name] = None
            method = getattr(attempt, step["kind"])
            result = await method(name, partial(work, step), **options(step))
            results[name] = result.status_code if "raw" in step else result

        async def is_undone(step: Json) -> bool:
            name = step["name"]
            await self.control("/at", run=run, point=f"before:{name}")
            with ignoring(plan["catch"]):
                try:
                    await perform(attempt, step)
                except (Declined, oncegate.FinalError):
                    if "undo" not in step:
                        raise
                    results[name] = {"declined": True}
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
        if plan.get("start_over"):
            attempt.start_over()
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
        handler = Blocking()
        handle = partial(to_thread.run_sync, handler.handle, limiter=CapacityLimiter(200))

    async def endpoint(request: Request) -> JSONResponse:
        return JSONResponse(*await handle(request.url.path[1:], await request.json(), request))

    routes = [Route("/{path:path}", endpoint, methods=["POST"])]
    plain, guarded = Starlette(routes=routes), Starlette(routes=routes)
    plain.add_middleware(asgi.JournalMiddleware, routes=ROUTES)
    client = oncegate.AsyncClient(*CLUSTER)
    guarded.add_middleware(
        asgi.IdempotencyMiddleware,
        client=client,
        caller=lambda _: "alice",
        journal=handler.journal,
        routes=ROUTES,
    )
    guarded.add_middleware(asgi.JournalMiddleware, routes=ROUTES)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await (guarded if "/guarded/" in scope["path"] else plain)(scope, receive, send)

    listener = socket.create_server(("127.0.0.1", PORT))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    print(listener.getsockname()[1], flush=True)
    await uvicorn.Server(uvicorn.Config(app, lifespan="off", log_level="error")).serve([listener])


def flask_app() -> Any:
    from flask import Flask, request

    app, handler = Flask(__name__), Blocking()
    # One application makes its own error pages, and the other leaves them to the server.
    app.config["PROPAGATE_EXCEPTIONS"] = KIND == "sqlite"
    app.post("/<path:path>")(lambda path: handler.handle(path, request.json, request))
    return wsgi.JournalMiddleware(app, routes=ROUTES)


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
        ONCEGATE_ROUTES=ROUTES,
        ROOT_URLCONF=(path("<path:route>", view),),
    )
    app, handler = get_wsgi_application(), Blocking()
    return app


if FRAMEWORK in ("asyncio", "threads"):
    asyncio.run(serve_starlette())
else:
    from werkzeug.serving import make_server

    application = flask_app() if FRAMEWORK == "flask" else django_app()
    server = make_server("127.0.0.1", PORT, application, threaded=True)
    print(server.port, flush=True)
    server.serve_forever()
