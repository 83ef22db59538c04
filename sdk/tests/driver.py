"""Connects the Python clients to the shared tests. README.md describes the protocol."""

import asyncio
import json
import os
import socket
import ssl
import sys
import time
import uuid
from typing import Any

import oncegate
from oncegate.asgi import IdempotencyMiddleware, Scope
from oncegate.testing import AsyncInMemoryClient, InMemoryClient

client: oncegate.Client | oncegate.AsyncClient


def read() -> Any:
    return json.loads(sys.stdin.readline() or os._exit(0))


def emit(event: object) -> None:
    sys.stdout.write(json.dumps(event) + "\n")
    sys.stdout.flush()


def act(action: Any) -> Any:
    if action == "fail":
        raise RuntimeError("failed")
    if action == "nothing sent":
        raise oncegate.NothingSent
    if action == "unrecordable":
        return {"id": 1, "items": [{"charge": object()}]}
    if isinstance(action, dict) and "final" in action:
        raise oncegate.FinalError(**action["final"])
    if isinstance(action, dict) and "nested" in action:
        return execute(action["nested"])
    return action


def work(grant: oncegate.Grant) -> Any:
    while True:
        emit({"fence": grant.fence, "lost": grant.lease_lost})
        action = read()
        if action not in ("report", "await loss"):
            return act(action)
        while action == "await loss" and not grant.lease_lost:
            time.sleep(0.02)


def item_work(grant: oncegate.Grant, payload: Any) -> Any:
    if isinstance(payload, dict) and "block_ms" in payload:
        result = {"lost": grant.lease_lost}
        time.sleep(payload["block_ms"] / 1000)
    else:
        result = work(grant) if payload == "ask" else act(payload)
    emit("executed")
    return result


async def async_item_work(grant: oncegate.Grant, payload: Any) -> Any:
    return item_work(grant, await asyncio.to_thread(work, grant) if payload == "ask" else payload)


def describe(result: object, is_detailed: bool) -> object:
    if isinstance(result, oncegate.Outcome):
        return {"result": result.value, "replayed": result.replayed}
    if not isinstance(result, Exception):
        return {"result": result}
    name = type(result).__name__.removesuffix("Error")
    details: dict[str, object] = {"message": str(result)}
    if isinstance(result, oncegate.FinalError):
        details |= {"type": result.type, "data": result.data, "replayed": result.replayed}
    kind = {"Runtime": "Work", "Oncegate": "Rejected"}.get(name, name)
    return {"error": kind} | (details if is_detailed else {})


async def serve(client: oncegate.AsyncClient, root_path: str) -> None:
    import uvicorn
    from starlette.applications import Starlette
    from starlette.requests import Request
    from starlette.responses import StreamingResponse

    async def handle(request: Request) -> StreamingResponse:
        fence = request.headers.get("idempotency-fence")
        assert fence is None or int(fence) == oncegate.current_grant().fence
        emit({"body": (await request.body()).decode(), "fenced": fence is not None})
        status, headers, body = act(await asyncio.to_thread(read))
        chunks = [body[at : at + 65536] for at in range(0, len(body), 65536)]
        response = StreamingResponse(chunks, status)
        for name, value in headers:
            response.headers.append(name, value)
        return response

    def caller(scope: Scope) -> str | int | None:
        user = Request(scope).headers.get("authorization")
        return 0 if user == "Bearer bob" else user  # IDs can be integers.

    app = Starlette()
    app.add_route("/{path:path}", handle, methods=["GET", "POST", "PATCH", "PUT"])
    app.add_middleware(IdempotencyMiddleware, client=client, caller=caller)
    listener = socket.create_server(("127.0.0.1", 0))
    emit({"port": listener.getsockname()[1]})
    config = uvicorn.Config(app, log_level="error", root_path=root_path)
    await uvicorn.Server(config).serve([listener])


def parse_key(key: Any) -> Any:
    return uuid.UUID(key["uuid"]) if isinstance(key, dict) else key


def execute(command: Any) -> Any:
    """Runs a command. With asyncio, each has an event loop of its own."""
    target = closed_client() if command.get("closed") else client
    method = getattr(target, "execute" if command.get("detailed") else "run")
    is_async = isinstance(client, oncegate.AsyncClient)
    if "items" in command:
        items = [(parse_key(key), payload) for key, payload in command["items"]]
        method = getattr(target, f"{method.__name__}_batch")
        result = method(command["operation"], items, async_item_work if is_async else item_work)
    else:
        own = (lambda grant: asyncio.to_thread(work, grant)) if is_async else work
        result = method(command["operation"], parse_key(command["key"]), command["payload"], own)
    return asyncio.run(result) if is_async else result


def connect(endpoints: Any, api_key: str, timeout: float) -> oncegate.Client | oncegate.AsyncClient:
    is_async, ca = "--async" in sys.argv, os.environ.get("DRIVER_CA")
    if endpoints is None:
        return AsyncInMemoryClient() if is_async else InMemoryClient()
    tls = ssl.create_default_context(cafile=ca) if ca else None
    kind = oncegate.AsyncClient if is_async else oncegate.Client
    return kind(endpoints, api_key=api_key, timeout=timeout, ssl_context=tls)


def closed_client() -> oncegate.Client | oncegate.AsyncClient:
    other = connect(*settings)
    if isinstance(other, oncegate.AsyncClient):
        asyncio.run(other.aclose())
    else:
        other.close()
    return other


settings = read()
client = connect(*settings)
while "operation" in (command := read()):
    is_detailed = command.get("detailed", False)
    try:
        result = execute(command)
    except Exception as error:
        emit(describe(error, is_detailed))
    else:
        is_batch = "items" in command
        emit([describe(it, is_detailed) for it in result] if is_batch else describe(result, False))
assert isinstance(client, oncegate.AsyncClient)
asyncio.run(serve(client, command.get("root_path", "")))
