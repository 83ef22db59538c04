"""A FastAPI application for host_harness.py. LAYER puts a timeout inside the middleware."""

import asyncio
import contextlib
import os

import anyio
import httpx
import oncegate
from fastapi import FastAPI, Request, Response
from oncegate.asgi import IdempotencyMiddleware

SECONDS = int(os.environ["TIMEOUT_MS"]) / 1000
client = oncegate.AsyncClient(os.environ["ONCEGATE_URL"], "dev")


@contextlib.asynccontextmanager
async def lifespan(app):
    yield
    await client.aclose()


def charge(body):
    return httpx.post(os.environ["PROVIDER_URL"], content=body, timeout=None).content


async def pay(request: Request):
    return Response(await asyncio.to_thread(charge, await request.body()), 201)


def fail_after(app):
    async def limited(scope, receive, send):
        with anyio.fail_after(SECONDS):
            await app(scope, receive, send)

    return answering_timeouts(app, limited)


def wait_for(app):
    return answering_timeouts(app, lambda *call: asyncio.wait_for(app(*call), SECONDS))


def answering_timeouts(app, limited):
    async def layer(scope, receive, send):
        try:
            await (limited if scope["type"] == "http" else app)(scope, receive, send)
        except TimeoutError:
            await Response(status_code=503)(scope, receive, send)

    return layer


app = FastAPI(lifespan=lifespan)
for path in ("/pay", "/money", "/cautious"):
    app.post(path)(pay)
if layer := os.environ.get("LAYER"):
    app.add_middleware({"fail_after": fail_after, "wait_for": wait_for}[layer])
app.add_middleware(IdempotencyMiddleware, client=client, caller=lambda scope: "alice")
