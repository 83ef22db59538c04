"""The application of README.md for gunicorn and uWSGI, with Flask."""

import time
from pathlib import Path

from flask import Flask, Response, request, send_file

application = Flask(__name__)


def record(line):
    with open("ledger", "a") as ledger:
        ledger.write(f"{line}\n")


def fail(delay=0):
    time.sleep(delay)
    raise RuntimeError("the handler has failed")


def broken_body():
    yield "start"
    fail(0.05)


def events(effect, count):
    try:
        for number in range(count):
            yield f"data: {number}\n\n"
            time.sleep(0.05)
    finally:
        record(f"{effect}:ended")


# This hook sees every method and path, which a route would have to list.
@application.before_request
def handle():
    path, headers = request.path, request.headers
    if path == "/file.txt":
        return send_file(Path("file.txt").resolve())
    if path == "/health":
        if not Path("draining").exists():
            return ""
        record("draining")
        return "", 503
    body = b"" if path == "/refuse" else request.get_data()
    record(effect := headers.get("x-effect"))
    match path:
        case "/orders":
            time.sleep(int(headers.get("x-sleep", 0)) / 1000)
            return effect, 201
        case "/raise-before":
            fail()
        case "/raise-during":
            return broken_body()
        case "/raise-after":
            response = Response(effect, 201)
            response.call_on_close(lambda: fail(0.05))
            return response
        case "/refuse":
            return "refused", 401
        case "/events":
            stream = events(effect, int(headers["x-events"]))
            return Response(stream, 200, {"X-Accel-Buffering": "no"}, "text/event-stream")
        case "/trailers":
            return iter(["hello"])
        case "/respond":
            pairs = [line.split(": ", 1) for line in headers["x-headers"].split("|")]
            return Response(body, int(headers["x-status"]), pairs)
    target = request.environ.get("RAW_URI") or request.environ["REQUEST_URI"]
    lines = [f"{request.method} {target}", *map(": ".join, headers)]
    return "\n".join([*lines, "", ""]).encode("latin-1") + body
