"""One request over a new connection.

The TLS streams of asyncio take 256 KiB each, and too much time for thousands of waiting clients.
"""

import asyncio
import ssl
import struct
from collections.abc import Callable
from socket import SO_LINGER, SOL_SOCKET, socket
from typing import TypeVar

from rig.cluster import client_headers
from rig.store import Order
from rig.wire import NO_RESPONSE, Address, Response, request

T = TypeVar("T")

TIMEOUT_SECONDS = 10

# Closed connections would otherwise use up the ports, and the search for one stalls all clients.
RESET_ON_CLOSE = struct.pack("ii", 1, 0)


async def post(address: Address, order: Order) -> Response:
    client = address.new_socket()
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await asyncio.get_running_loop().sock_connect(client, (address.host, address.port))
            if address.tls:
                client = secure = address.tls.wrap_socket(
                    client, server_hostname=address.host, do_handshake_on_connect=False
                )
                await _with_input(secure, secure.do_handshake)

            # A new socket has room for the whole request.
            client.sendall(request(address, order.path, order.body(), client_headers(order.key)))
            response = await _read_response(client)
            client.setsockopt(SOL_SOCKET, SO_LINGER, RESET_ON_CLOSE)
            return response
    except OSError:
        return NO_RESPONSE
    finally:
        client.close()


async def _read_response(client: socket) -> Response:
    received = b""
    while more := await _with_input(client, lambda: client.recv(4096)):
        received += more
        head, is_whole, body = received.partition(b"\r\n\r\n")
        if not is_whole:
            continue

        first, *lines = head.decode().split("\r\n")
        fields = (line.split(":", 1) for line in lines)
        headers = {name.lower(): value.strip() for name, value in fields}
        if len(body) >= int(headers.get("content-length", 0)):
            return Response(int(first.split()[1]), headers, body)
    return NO_RESPONSE


async def _with_input(client: socket, operation: Callable[[], T]) -> T:
    """Repeat an operation until it has had the input that it needs."""
    while True:
        try:
            return operation()
        except (ssl.SSLWantReadError, BlockingIOError):
            pass

        loop = asyncio.get_running_loop()
        readable = asyncio.Event()
        loop.add_reader(client.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(client.fileno())
