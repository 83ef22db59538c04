"""Streams of HTTP/2 that a client or a server resets."""

import struct
import time

import pytest
from catalog import Server
from harness import fresh_key, wait_for
from lanes import Call, is_created, send_all
from wire import Reply, Request, connect

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY = 0, 1, 3, 4, 7
END_STREAM, ACK, END_HEADERS, CANCEL = 1, 1, 4, 8
SLOW = Request().plus("X-Sleep: 200")


class Connection:
    """Just enough of an HTTP/2 client to send requests, reset them, and read a body."""

    def __init__(self, lane):
        self.lane, self.socket, self.stream = lane, connect(lane.port), -1
        self.input = self.socket.makefile("rb")
        self.socket.sendall(PREFACE)
        self._send(SETTINGS, 0, 0, b"")

    def _send(self, kind, flags, stream, payload):
        head = len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream)
        self.socket.sendall(head + payload)

    def begin(self, request, effect, is_whole=True):
        """Opens the next stream. It declares no length, so only its end delimits the body."""
        self.stream += 2
        pairs = [(":method", request.method), (":scheme", "http"), (":path", request.target)]
        pairs += [(":authority", request.host)]
        pairs += [line.split(": ") for line in self.lane.label(request, effect).headers]
        # HPACK's literals, for names and values of under 127 bytes.
        block = "".join(f"\0{chr(len(a))}{a.lower()}{chr(len(b))}{b}" for a, b in pairs)
        self._send(HEADERS, END_HEADERS, self.stream, block.encode())
        self._send(DATA, END_STREAM if is_whole else 0, self.stream, request.body)

    def reset(self):
        self._send(RST_STREAM, 0, self.stream, CANCEL.to_bytes(4))

    def read_body(self):
        body = b""
        while True:
            size = int.from_bytes(self.input.read(3))
            kind, flags, stream = struct.unpack(">BBI", self.input.read(6))
            payload = self.input.read(size)
            if kind == SETTINGS and not flags & ACK:
                self._send(SETTINGS, ACK, 0, b"")
            assert kind != GOAWAY and (kind, stream) != (RST_STREAM, self.stream), payload
            if stream == self.stream and kind in (DATA, HEADERS):
                body += payload if kind == DATA else b""
                if flags & END_STREAM:
                    return body

    def stop(self):
        self.input.close()
        self.socket.close()


def test_a_client_resets_a_running_request(server, lanes, own, count):
    via = lanes(server)

    def reset_after_effect(lane):
        connection, effect = own(Connection(lane)), fresh_key()
        connection.begin(SLOW, effect)
        wait_for(lambda: server.ledger()[effect])
        connection.reset()
        # The connection still serves the next request.
        connection.begin(Request(), other := fresh_key())
        assert connection.read_body() == other.encode(), lane
        return Call(lane, SLOW, effect, Reply())

    calls = {lane: [reset_after_effect(lane)] for lane in via}
    tallies = count("client resets", calls, [server], is_created)
    retry = calls[via.gateway_key][0].retry()
    assert (retry.is_replay, retry.status) == (True, 201), retry
    assert tallies[via.gateway].ran == tallies[via.gateway_key].ran == 1, tallies


def test_a_client_resets_its_upload(server, lanes, own):
    """Half a body must not run as if it were whole, and must leave its key free."""
    via = lanes(server)
    for lane in via:
        connection, effect = own(Connection(lane)), fresh_key()
        connection.begin(Request(body=b"{"), effect, is_whole=False)
        # Nothing shows when a proxy has passed the first half on, so it gets a moment for that.
        time.sleep(0.1)
        connection.reset()
        assert is_created(lane.send(Request(), effect)), lane
        # Without a key, the gateway streams the body, and these run even if it is cut short.
        may_run_twice = server.name in ("php", "uwsgi") and lane == via.gateway
        assert server.ledger()[effect] == 1 or may_run_twice, lane


@pytest.mark.parametrize(
    ("name", "env"),
    [("go", {"HTTP2": "1"}), ("kestrel", {"Kestrel__EndpointDefaults__Protocols": "Http2"})],
    ids=["go", "kestrel"],
)
def test_a_server_resets_a_stream_after_its_effect(name, env, own, lanes, count):
    server = own(Server(name, env=env))
    via = lanes(server, directives="proxy_http_version 2;", upstream_protocol="http2")
    paths = ["/orders", "/raise-before", "/orders", "/raise-during", "/orders"]
    requests = [Request(method, path) for method in ("POST", "PATCH") for path in paths]
    calls = {lane: send_all(lane, requests, clients=1) for lane in via}

    def is_answer(call):
        return call.reply.is_complete and call.reply.status in (200, 201, 500)

    tallies = count("server resets", calls, [server], is_answer)
    for lane in (via.gateway, via.gateway_key):
        assert tallies[lane].is_safe and tallies[lane].ran == len(requests), tallies
        assert all(is_created(it) for it in calls[lane] if it.request.target == "/orders")
        assert not any(is_answer(it) for it in calls[lane] if "during" in it.request.target)
