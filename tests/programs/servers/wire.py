"""An HTTP/1 client that sends exactly what it is given, and keeps all that it receives."""

import contextlib
import socket
from dataclasses import dataclass, field, replace

from harness import TIMEOUT


@dataclass(frozen=True)
class Request:
    """A `body` that is a list is sent as those chunks, followed by `trailers`."""

    method: str = "POST"
    target: str = "/orders"
    headers: tuple = ()
    body: bytes | list | None = b"{}"
    trailers: tuple = ()
    version: str = "HTTP/1.1"
    host: str | None = "shop.test"

    def plus(self, *headers):
        return replace(self, headers=(*self.headers, *headers))

    def __bytes__(self):
        head = [f"{self.method} {self.target} {self.version}"]
        head += [f"Host: {self.host}"] if self.host else []
        head += self.headers
        if isinstance(self.body, list):
            chunks = [b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in self.body]
            head += ["Transfer-Encoding: chunked"]
            return b"".join([section(head), *chunks, section(["0", *self.trailers])])
        if self.body is None:
            return section(head)
        return section([*head, f"Content-Length: {len(self.body)}"]) + self.body


@dataclass
class Reply:
    """`status` is 0 if no response came. `headers` and `trailers` are pairs of name and value."""

    status: int = 0
    reason: str = ""
    headers: list = field(default_factory=list)
    body: bytes = field(default=b"", repr=False)
    trailers: list = field(default_factory=list)
    interim: list = field(default_factory=list)
    is_complete: bool = False

    def header(self, name):
        return ", ".join(value for other, value in self.headers if other.lower() == name)

    @property
    def code(self):
        """The code of the gateway's own error, or an empty string."""
        return self.header("idempotency-problem").split(";")[0]

    @property
    def is_replay(self):
        return self.header("idempotent-replayed") == "true"


def section(lines):
    return "".join(f"{line}\r\n" for line in [*lines, ""]).encode("latin-1")


def connect(port):
    return socket.create_connection(("127.0.0.1", port), TIMEOUT)


def exchange(port, request):
    """Sends the whole request on a new connection, and then reads. It never resends."""
    reply = Reply()
    with connect(port) as connection, connection.makefile("rb") as stream:
        # Like curl and urllib3, look for a response even if the upload was cut short.
        with contextlib.suppress(ConnectionError):
            connection.sendall(bytes(request))
        # A ValueError is a malformed status or chunk size.
        with contextlib.suppress(ConnectionError, EOFError, ValueError):
            _read_head(stream, reply)
            if request.method != "HEAD" and reply.status not in (204, 304):
                _read_body(stream, reply)
            reply.is_complete = True
    return reply


def read_fields(stream):
    pairs = []
    while line := _read_line(stream):
        name, _, value = line.partition(":")
        pairs.append((name, value.strip(" \t")))
    return pairs


def _read_line(stream):
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line.decode("latin-1").rstrip("\r\n")


def _read_head(stream, reply):
    while True:
        status, _, reason = _read_line(stream).partition(" ")[2].partition(" ")
        headers = read_fields(stream)
        if int(status) >= 200:
            reply.status, reply.reason, reply.headers = int(status), reason, headers
            return
        reply.interim.append(int(status))


def _read_body(stream, reply):
    def read(size):
        data = stream.read(size)
        reply.body += data
        if len(data) < size:
            raise EOFError

    if reply.header("transfer-encoding").lower() == "chunked":
        while size := int(_read_line(stream).split(";")[0], 16):
            read(size)
            _read_line(stream)
        reply.trailers = read_fields(stream)
    elif length := reply.header("content-length"):
        read(int(length))
    else:
        reply.body = stream.read()
