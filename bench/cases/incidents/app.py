# mypy: disable-error-code="import-not-found"
"""The payment API for gunicorn and uvicorn. app.cjs is the same API for Node.js."""

import asyncio
import atexit
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any

from oncegate.asgi import JournalMiddleware as AsgiMiddleware
from oncegate.journal import Journal
from oncegate.wsgi import JournalMiddleware as WsgiMiddleware
from psycopg_pool import ConnectionPool

threads = ThreadPoolExecutor(32)
Response = tuple[int, dict[str, str]]


@cache
def journal() -> Journal:
    """Each worker opens its own pool, after the fork."""
    pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=0, max_size=4, open=True)
    atexit.register(pool.close)
    return Journal(pool)


def append(file: str, line: str) -> None:
    with open(file, "a") as log:
        log.write(f"{line}\n")


def respond(request: object, path: str, body: bytes) -> Response:
    if path != "/payments":
        return {"/healthz": 200, "/reports": 500}.get(path, 201), {}
    order = json.loads(body)
    append("requests", order["id"])
    attempt = journal().begin(request)
    if failure := json.loads(Path(os.environ["FAILURE"]).read_text()):
        return failure["status"], failure["headers"]
    attempt.call("charge", lambda key: append("charges", f"{order['id']} {key}"))
    if order["crashes"]:
        os._exit(1)
    time.sleep(order["seconds"])
    return 201, {}


def serve_wsgi(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    status, headers = respond(environ, environ["PATH_INFO"], environ["wsgi.input"].read())
    lines = [*headers.items(), ("content-length", "2")]
    start_response(f"{status} {HTTPStatus(status).phrase}", lines)
    return [b"{}"]


async def serve_asgi(scope: dict[str, Any], receive: Any, send: Any) -> None:
    body, has_more = b"", True
    while has_more:
        message = await receive()
        body, has_more = body + message.get("body", b""), message.get("more_body", False)
    status, headers = await asyncio.wrap_future(threads.submit(respond, scope, scope["path"], body))
    lines = [(name.encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": status, "headers": lines})
    await send({"type": "http.response.body", "body": b"{}"})


wsgi, asgi = WsgiMiddleware(serve_wsgi), AsgiMiddleware(serve_asgi)
