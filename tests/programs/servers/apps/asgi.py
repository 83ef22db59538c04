"""The application of README.md for uvicorn, with Starlette."""

import asyncio
from pathlib import Path

from starlette.background import BackgroundTask
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.staticfiles import StaticFiles


def record(line):
    with open("ledger", "a") as ledger:
        ledger.write(f"{line}\n")


async def fail(delay=0):
    await asyncio.sleep(delay)
    raise RuntimeError("the handler has failed")


async def broken_body():
    yield "start"
    await fail(0.05)


async def events(effect, count):
    try:
        for number in range(count):
            yield f"data: {number}\n\n"
            await asyncio.sleep(0.05)
    finally:
        record(f"{effect}:ended")


async def handle(request):
    path, headers = request.scope["path"], request.headers
    if path == "/file.txt":
        return StaticFiles(directory=".")
    if path == "/health":
        if not Path("draining").exists():
            return Response()
        record("draining")
        return Response(status_code=503)
    body = b"" if path == "/refuse" else await request.body()
    record(effect := headers.get("x-effect"))
    match path:
        case "/orders":
            await asyncio.sleep(int(headers.get("x-sleep", 0)) / 1000)
            return Response(effect, 201)
        case "/raise-before":
            await fail()
        case "/raise-during":
            return StreamingResponse(broken_body())
        case "/raise-after":
            return Response(effect, 201, background=BackgroundTask(fail, 0.05))
        case "/refuse":
            return Response("refused", 401)
        case "/events":
            stream = events(effect, int(headers["x-events"]))
            return StreamingResponse(stream, 200, {"X-Accel-Buffering": "no"}, "text/event-stream")
        case "/trailers":
            return StreamingResponse(iter(["hello"]))
        case "/respond":
            response = Response(body, int(headers["x-status"]))
            for line in headers["x-headers"].split("|"):
                response.headers.append(*line.split(": ", 1))
            return response
    target = request.scope["raw_path"] + b"?" + request.scope["query_string"]
    lines = [request.method.encode() + b" " + target, *map(b": ".join, headers.raw)]
    return Response(b"\n".join([*lines, b"", body]))


@ServerErrorMiddleware
async def app(scope, receive, send):
    if scope["type"] == "http":
        response = await handle(Request(scope, receive))
        await response(scope, receive, send)
