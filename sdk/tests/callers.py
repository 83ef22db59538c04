"""A gateway behind a faulty proxy, and the clients that call it. All give the same results."""

import asyncio
import json
import os
import re
import shutil
import subprocess
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from functools import cache
from http.server import BaseHTTPRequestHandler
from typing import Any

import httpx
from harness import APP, HERE, TIMEOUT, Server, http
from journal_harness import NO_TLS
from oncegate.httpx import AsyncIdempotentTransport, IdempotentTransport, OutcomeUnknownError

Json = dict[str, Any]
Reply = tuple[int, list[tuple[str, str]], str] | str
CORS = [("access-control-allow-origin", "*"), ("access-control-expose-headers", "*")]
BODY = "order é".encode()


class Api(Server):
    """Counts its executions, and serves the browser's page."""

    def reset(self) -> None:
        self.replies: list[Reply] = []
        self.executions = 0
        self.has_started, self.may_reply = threading.Event(), threading.Event()
        self.may_reply.set()

    def respond(self, request: BaseHTTPRequestHandler, body: bytes) -> Reply:
        if request.command == "GET":
            if request.path == "/started":
                self.has_started.wait(TIMEOUT)
            return 200, [("content-type", "text/html")], "page"
        self.executions += 1
        reply = self.replies.pop(0) if self.replies else (201, [], "paid")
        self.has_started.set()
        self.may_reply.wait(TIMEOUT)
        return reply


class Front(Server):
    """Applies the next of `faults` to each request: a response of its own, or a word."""

    class Handler(Server.Handler):
        do_OPTIONS = Server.Handler.do_POST

    def reset(self, gateway: str, api: Api) -> None:
        self.gateway, self.api = gateway, api
        self.faults: list[Reply] = []
        self.keys: list[str | None] = []
        self.bodies: list[bytes] = []
        self.statuses: list[int] = []

    def respond(self, request: BaseHTTPRequestHandler, body: bytes) -> Reply:
        headers = httpx.Headers(request.headers.items())
        if headers.pop("transfer-encoding", None):
            while size := int(request.rfile.readline(), 16):
                body += request.rfile.read(size + 2)[:-2]
            request.rfile.readline()
        fault, statuses = "none", []
        if request.command != "OPTIONS":
            self.keys.append(headers.get("idempotency-key"))
            self.bodies.append(body)
            fault, statuses = self.faults.pop(0) if self.faults else fault, self.statuses
        if isinstance(fault, tuple):
            return fault[0], fault[1] + CORS, fault[2]
        if fault == "expire":
            headers["authorization"] = "Bearer expired"
        url = self.gateway + request.path
        response = http.request(request.command, url, content=body, headers=headers)
        statuses.append(response.status_code)
        if response.status_code == 409:
            self.api.may_reply.set()
        kept = [it for it in response.headers.multi_items() if it[0] != "content-length"]
        if fault in ("cut", "stall"):
            request.send_response_only(response.status_code)
            for name, value in [*kept, ("content-length", "4")]:
                request.send_header(name, value)
            request.end_headers()
            request.wfile.write(b"pa")
            request.rfile.read(1 if fault == "stall" else 0)
        is_lost = fault in ("lose", "cut", "stall")
        return "fail" if is_lost else (response.status_code, kept, response.text)


def blocks(language: str) -> str:
    page = (HERE / "../../docs/guides/callers.md").read_text()
    return "".join(re.findall(f"```{language}\n(.*?)```", page, re.DOTALL))


@cache
def guide() -> Json:
    names: Json = {}
    exec(blocks("python"), names)
    return names


@contextmanager
def node(name: str, origin: str) -> Iterator[Callable[[Json], Json]]:
    module = APP / f"callers-guide-{os.getpid()}.js"
    module.write_text(blocks("js"))
    command = ["node", "--expose-gc", APP / "caller.js", name, origin, module]
    env, pipe = {"CHROMIUM": shutil.which("chromium") or ""} | os.environ, subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=env) as process:

        def call(command: Json) -> Json:
            print(json.dumps(command), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield call


def _settings(command: Json) -> Json:
    settings = {it: command[it] for it in ("deadline", "header") if it in command}
    if "signIn" in command:
        settings["is_sign_in"] = lambda page: page.url.path == command["signIn"]
    return settings


def _arguments(command: Json, stream: object) -> Json:
    bodies = {None: {"content": BODY}, "stream": {"content": stream}}
    body = bodies.get(command.get("body"), {"files": {"invoice": BODY}})
    request = {it: command[it] for it in ("method", "url", "headers")}
    return request | body | {"timeout": command.get("timeout"), "follow_redirects": True}


def _unknown(error: OutcomeUnknownError) -> Json:
    return {"unknown": error.key, "status": error.last_response and error.last_response.status_code}


def with_httpx(command: Json) -> Json:
    transport = IdempotentTransport(httpx.HTTPTransport(NO_TLS), **_settings(command))
    client = httpx.Client(transport=transport) if _settings(command) else guide()["client"]
    try:
        with client.stream(**_arguments(command, (it for it in [BODY]))) as response:
            if response.headers.get("content-type") == "text/event-stream":
                return {"status": response.status_code}
            return {"status": response.status_code, "text": response.read().decode()}
    except OutcomeUnknownError as error:
        return _unknown(error)


async def _with_asyncio(command: Json) -> Json:
    async def stream() -> AsyncIterator[bytes]:
        yield BODY

    transport = AsyncIdempotentTransport(httpx.AsyncHTTPTransport(NO_TLS), **_settings(command))
    client = httpx.AsyncClient(transport=transport)
    if "abort" in command:
        started = asyncio.create_task(client.get(command["abort"], timeout=TIMEOUT))
        started.add_done_callback(asyncio.current_task().cancel)
    try:
        async with client, client.stream(**_arguments(command, stream())) as response:
            if response.headers.get("content-type") == "text/event-stream":
                return {"status": response.status_code}
            return {"status": response.status_code, "text": (await response.aread()).decode()}
    except OutcomeUnknownError as error:
        return _unknown(error)
    except asyncio.CancelledError as error:
        return {"unknown": error.__notes__[0].split()[-1], "status": None}


def with_asyncio(command: Json) -> Json:
    return asyncio.run(_with_asyncio(command))


def with_urllib3(command: Json) -> Json:
    response = guide()["post"](command["url"], {}, os.urandom(16).hex(), command["headers"])
    return {"status": response.status, "text": response.data.decode()}
