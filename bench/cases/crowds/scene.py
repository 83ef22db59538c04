"""An API that can be stuck, and clients that wait for it."""

import asyncio
import base64
import json
import random
import time
import uuid
from collections import Counter
from dataclasses import dataclass

from rig import api
from rig.clients import Failure
from rig.cluster import API_PORT, GATEWAY_PORT, Cluster, client_headers
from rig.wire import Reader, Response, Writer, listen, read_message, send

CLIENT_TIMEOUT = 120
REPLAYS_AT_ONCE = 16
PAUSED_AFTER_BYTES = 17_000

# Every response is a part of this, so it does not compress.
NOISE = random.randbytes(1 << 20)


@dataclass(frozen=True)
class Kind:
    """A kind of request."""

    path: str = "/exports"
    response_bytes: int = 100
    caller: str | None = None  # By default, each request has its own.
    is_stuck: bool = True  # The API answers once it is released.
    seconds: float = 0  # And then takes this long.
    pauses: bool = False  # It is stuck in the middle of a chunked body instead.


@dataclass
class Call:
    kind: Kind
    key: str
    result: str = ""  # "served", or the error's cause or code.
    seconds: float = 0


def result_of(response: Response, kind: Kind) -> str:
    if response.status == 201:
        return "served" if response.body == NOISE[: kind.response_bytes] else "wrong-body"
    code = Failure.of(response).code
    return response.json().get("cause", code) if response.status == 503 else code


class Scene:
    def __init__(self, cluster: Cluster, rate: float) -> None:
        self.rate = rate
        self.cluster = cluster
        self.released = asyncio.Event()
        self.effects: Counter[str] = Counter()
        self.calls: dict[str, Call] = {}
        self.bystanders: list[Call] = []
        self.most_running = 0
        self._tasks: list[asyncio.Task[None]] = []

    async def start_api(self) -> None:
        server = await listen(self.cluster.loopback(api.PORT), self._serve)
        self.cluster.cleanup.callback(server.close)

    async def send(self, count: int, kind: Kind, rate: float | None = None) -> list[Call]:
        """Start requests at a rate, without waiting for their responses."""
        began = time.monotonic()
        calls = [Call(kind, str(uuid.uuid4())) for _ in range(count)]
        for number, call in enumerate(calls):
            await asyncio.sleep(began + number / (rate or self.rate) - time.monotonic())
            self.calls[call.key] = call
            self._tasks.append(asyncio.create_task(self._request(call)))
        return calls

    async def pay(self, count: int, kind: Kind, rate: float = 20) -> None:
        """Send requests that must all be served, and wait for them."""
        self.bystanders += await self.send(count, kind, rate)
        await asyncio.gather(*self._tasks[-count:])

    async def release(self) -> None:
        """Let the API answer everything at once, and wait for the clients."""
        self.released.set()
        await asyncio.gather(*self._tasks)

    async def work(self, count: int, kind: Kind) -> None:
        """Claim keys as workers do, and then complete them all at once."""
        address = self.cluster.address(self.cluster.gateways[0], API_PORT)
        content = base64.b64encode(NOISE[: kind.response_bytes]).decode()

        async def post(path: str, body: dict[str, object]) -> Response:
            for _ in range(30):
                response = await send(address, path, body, client_headers(""), CLIENT_TIMEOUT)
                if response.status != 503:
                    break
                await asyncio.sleep(1)
            return response

        async def complete(call: Call, grant: dict[str, object]) -> None:
            stored = {"status": 201, "body_base64": content}
            response = await post("/v1/claims/complete", {**grant, "response": stored})
            call.result = "served" if response.status == 200 else Failure.of(response).code

        completions = []
        for _ in range(count):
            call = Call(kind, str(uuid.uuid4()))
            name = {"operation": "export", "key": call.key}
            claim = {**name, "payload": 1, "attempt": call.key, "lease": "60s"}
            granted = (await post("/v1/claims", claim)).json()
            grant = {**name, "fence": granted["fence"], "token": granted["token"]}
            self.bystanders.append(call)
            completions.append(complete(call, grant))
        await asyncio.gather(*completions)

    async def replays(self) -> Counter[str]:
        """Retry every request that has executed, and count the results."""
        turns = asyncio.Semaphore(REPLAYS_AT_ONCE)

        async def replay(key: str) -> str:
            async with turns:
                for _ in range(20):
                    response = await self._attempt(self.calls[key])
                    if "retry-after" not in response.headers:
                        break
                    await asyncio.sleep(1)
                return result_of(response, self.calls[key].kind)

        return Counter(await asyncio.gather(*map(replay, list(self.effects))))

    async def _request(self, call: Call) -> None:
        began = time.monotonic()
        call.result = result_of(await self._attempt(call), call.kind)
        call.seconds = time.monotonic() - began - call.kind.seconds

    async def _attempt(self, call: Call) -> Response:
        address = self.cluster.address(self.cluster.gateways[0], GATEWAY_PORT)
        headers = client_headers(call.key, call.kind.caller or call.key)
        return await send(address, call.kind.path, call.key, headers, CLIENT_TIMEOUT)

    async def _serve(self, reader: Reader, writer: Writer) -> None:
        while True:
            _, _, body = await read_message(reader)
            key = json.loads(body)
            kind = self.calls[key].kind
            self.effects[key] += 1
            self.most_running += kind.is_stuck and not self.released.is_set()
            await self._respond(kind, writer)

    async def _respond(self, kind: Kind, writer: Writer) -> None:
        content = NOISE[: kind.response_bytes]
        if kind.pauses:
            head = f"transfer-encoding: chunked\r\n\r\n{len(content):x}\r\n"
            content += b"\r\n0\r\n\r\n"
        else:
            head = f"content-length: {len(content)}\r\n\r\n"
        message = f"HTTP/1.1 201 Created\r\n{head}".encode() + content

        early = PAUSED_AFTER_BYTES if kind.pauses else 0
        writer.write(message[:early])
        if kind.is_stuck:
            await self.released.wait()
        await asyncio.sleep(kind.seconds)
        writer.write(message[early:])
