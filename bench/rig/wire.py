"""Just enough HTTP for many concurrent requests from one event loop."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from socket import SO_REUSEADDR, SOL_SOCKET, socket
from ssl import SSLContext
from typing import Any, NamedTuple

from .namespace import Namespace, tcp_socket

Reader = asyncio.StreamReader
Writer = asyncio.StreamWriter


class Address(NamedTuple):
    """A listener. The rig connects from within its namespace, and so crosses no link."""

    namespace: Namespace | None  # None in a program that already runs there.
    host: str
    port: int
    tls: SSLContext | None = None

    def new_socket(self) -> socket:
        return self.namespace.new_socket() if self.namespace else tcp_socket()

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class Response(NamedTuple):
    status: int  # Zero if the connection failed.
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


NO_RESPONSE = Response(0, {}, b"")
REFUSED = Response(0, {}, b"refused")


async def read_message(reader: Reader) -> tuple[str, dict[str, str], bytes]:
    """Return the first line, the headers and the body."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    fields = (line.split(":", 1) for line in lines)
    headers = {name.lower(): value.strip() for name, value in fields}
    if "transfer-encoding" not in headers:
        return first, headers, await reader.readexactly(int(headers.get("content-length", 0)))

    body = b""
    while size := int(await reader.readline(), 16):
        body += (await reader.readexactly(size + 2))[:-2]
    await reader.readline()
    return first, headers, body


async def connect(address: Address) -> tuple[Reader, Writer]:
    client = address.new_socket()
    try:
        await asyncio.get_running_loop().sock_connect(client, (address.host, address.port))
    except BaseException:
        client.close()
        raise
    name = address.host if address.tls else None
    return await asyncio.open_connection(sock=client, ssl=address.tls, server_hostname=name)


async def is_listening(address: Address) -> bool:
    try:
        _, writer = await connect(address)
    except ConnectionError:
        return False
    writer.close()
    return True


async def listen(
    address: Address, serve: Callable[[Reader, Writer], Awaitable[None]]
) -> asyncio.Server:
    """Serve each connection until either side ends it."""

    async def accept(reader: Reader, writer: Writer) -> None:
        with closing(writer), suppress(OSError, EOFError, asyncio.CancelledError):
            await serve(reader, writer)

    listener = address.new_socket()
    listener.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
    listener.bind((address.host, address.port))
    return await asyncio.start_server(accept, sock=listener, backlog=4096)


def request(address: Address, path: str, body: object, headers: dict[str, str] | None) -> bytes:
    """A GET, or a POST if there is a body."""
    content = b"" if body is None else json.dumps(body).encode()
    fields = {"host": address.host, "content-type": "application/json", **(headers or {})}
    head = f"{'POST' if content else 'GET'} {path} HTTP/1.1\r\ncontent-length: {len(content)}\r\n"
    head += "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"{head}\r\n".encode() + content


async def send(
    address: Address,
    path: str,
    body: object = None,
    headers: dict[str, str] | None = None,
    timeout: float = 5,
) -> Response:
    """Send one request on a connection of its own."""
    try:
        async with asyncio.timeout(timeout):
            reader, writer = await connect(address)
            with closing(writer):
                writer.write(request(address, path, body, headers))
                first, fields, content = await read_message(reader)
                return Response(int(first.split()[1]), fields, content)
    except ConnectionRefusedError:
        return REFUSED
    except (OSError, EOFError, ValueError):
        return NO_RESPONSE


async def until(event: str, happened: Callable[[], Awaitable[bool]], seconds: float = 180) -> None:
    deadline = time.monotonic() + seconds
    while not await happened():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds:g} s for {event}")
        await asyncio.sleep(0.5)
