"""Creates a file for each key without reading the body. `/slow` runs until that file is removed."""

import asyncio
import time
from pathlib import Path
from typing import Any


def execute(path: str, key: str) -> None:
    effect = Path(key)
    effect.touch(exist_ok=False)
    while path == "/slow" and effect.exists():
        time.sleep(0.02)


def wsgi(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    execute(environ["PATH_INFO"], environ["HTTP_IDEMPOTENCY_KEY"])
    start_response("201 Created", [("content-length", "2")])
    return [b"{}"]


async def asgi(scope: dict[str, Any], _receive: Any, send: Any) -> None:
    key = dict(scope["headers"])[b"idempotency-key"].decode()
    await asyncio.to_thread(execute, scope["path"], key)
    await send({"type": "http.response.start", "status": 201})
    await send({"type": "http.response.body", "body": b"{}"})
