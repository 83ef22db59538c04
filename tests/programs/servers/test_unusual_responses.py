"""Responses that the applications cannot produce, from nginx and from a script."""

import collections
import socketserver
import threading

import pytest
from compare import assert_alike, response_parts
from harness import fresh_key
from wire import Request, read_fields

OK = b"HTTP/1.1 200 OK\r\n"
CLOSE = b"Connection: close\r\n"
BODY = CLOSE + b"Content-Length: 2\r\n\r\nok"
CHUNKED = CLOSE + b"Transfer-Encoding: chunked\r\n\r\n"
RESPONSES = {
    "own reason": b"HTTP/1.1 201 Order Placed\r\n" + BODY,
    "UTF-8 reason": b"HTTP/1.1 201 Cr\xc3\xa9\xc3\xa9\r\n" + BODY,
    "empty reason": b"HTTP/1.1 201 \r\n" + BODY,
    "no reason": b"HTTP/1.1 201\r\n" + BODY,
    "two spaces before the status": b"HTTP/1.1  201 Created\r\n" + BODY,
    "status 600": b"HTTP/1.1 600 Own\r\n" + BODY,
    "HTTP/1.0 until the close": b"HTTP/1.0 200 OK\r\n\r\nok",
    "HTTP/1.1 until the close": OK + CLOSE + b"\r\nok",
    "bare LF": (OK + BODY).replace(b"\r", b""),
    "100 unasked": b"HTTP/1.1 100 Continue\r\n\r\n" + OK + BODY,
    "102": b"HTTP/1.1 102 Processing\r\n\r\n" + OK + BODY,
    "103": b"HTTP/1.1 103 Early Hints\r\nLink: </a>; rel=preload\r\n\r\n" + OK + BODY,
    "204 with a length": b"HTTP/1.1 204 No Content\r\n" + CLOSE + b"Content-Length: 0\r\n\r\n",
    "204 with a body": b"HTTP/1.1 204 No Content\r\n" + BODY,
    "204 with chunks": b"HTTP/1.1 204 No Content\r\n" + CHUNKED + b"0\r\n\r\n",
    "304 with a length": b"HTTP/1.1 304 Not Modified\r\n" + CLOSE + b"Content-Length: 9\r\n\r\n",
    "bytes after the body": OK + BODY + b"\r\nmore",
    "padded length": OK + CLOSE + b"Content-Length:  002 \r\n\r\nok",
    "chunk extension": OK + CHUNKED + b"02;a=b\r\nok\r\n0\r\n\r\n",
    "space after a chunk's size": OK + CHUNKED + b"2  \r\nok\r\n0\r\n\r\n",
    "bare LF in chunks": OK + CHUNKED + b"2\nok\n0\n\n",
    "capital coding": OK + CHUNKED.replace(b"chunked", b"Chunked") + b"2\r\nok\r\n0\r\n\r\n",
    "chunks in HTTP/1.0": b"HTTP/1.0 200 OK\r\n" + CHUNKED + b"2\r\nok\r\n0\r\n\r\n",
    "empty value": OK + b"X-Empty:\r\n" + BODY,
    "no space after the colon": OK + b"X-Tag:a\r\n" + BODY,
    "Latin-1 value": OK + b'Content-Disposition: inline; filename="caf\xe9"\r\n' + BODY,
    "control character in a value": OK + b"X-Tag: a\x01b\r\n" + BODY,
    "odd names": OK + b"X_Tag: a\r\nX.Tag: b\r\n" + BODY,
    "slash in a name": OK + b"X/Tag: a\r\n" + BODY,
    "no colon": OK + b"X-Tag\r\n" + BODY,
    "130 lines": OK + b"".join(b"X-%d: a\r\n" % number for number in range(130)) + BODY,
    "offer of an upgrade": OK + b"Upgrade: h2,h2c\r\nConnection: Upgrade\r\n" + BODY,
    "alternative service": OK + b'Alt-Svc: h3=":443"\r\n' + BODY,
    "proxy challenge": OK + b"Proxy-Authenticate: Basic\r\n" + BODY,
}
# The gateway answers these with 502, and the outcome is unknown.
MALFORMED = [
    "two spaces before the status",
    "chunks in HTTP/1.0",
    "control character in a value",
    "slash in a name",
    "no colon",
]
# docs/reference/servers.md lists these.
DIFFERENCES = {
    **{case: {"status"} for case in MALFORMED},
    "UTF-8 reason": {"reason"},
    "offer of an upgrade": {"upgrade"},
    "proxy challenge": {"proxy-authenticate"},
}


class Script(socketserver.ThreadingTCPServer):
    """Sends the response that `X-Case` names, and closes the connection."""

    name = "script"

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            self.rfile.readline()
            headers = {name.lower(): value for name, value in read_fields(self.rfile)}
            self.rfile.read(int(headers["content-length"]))
            self.server.effects.append(headers["x-effect"])
            self.wfile.write(RESPONSES[headers["x-case"]])

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.port, self.effects = self.server_address[1], []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def ledger(self):
        return collections.Counter(self.effects)

    def stop(self):
        self.shutdown()
        self.server_close()


def test_an_unusual_response_arrives_unaltered(own, lanes, count):
    def expected(case, has_key):
        # As after a 504, the outcome is unknown, and the client is told so.
        if has_key and case == "status 600":
            return {"status"}
        return DIFFERENCES.get(case, set())

    script = own(Script())
    # Each has its own path, so that a failure does not make the gateway refuse the next.
    cases = {
        case: Request("POST", f"/case-{number}", (f"X-Case: {case}",))
        for number, case in enumerate(RESPONSES)
    }
    calls = assert_alike(lanes(script), cases, response_parts, expected)
    tallies = count("response forms", calls, [script], lambda call: True)
    assert all(tally.is_flawless for tally in tallies.values()), tallies


@pytest.mark.parametrize("newline", ["\\r\\n", "\n"], ids=["crlf", "lf"])
def test_a_folded_header_is_delivered_and_replayed(api, proxies, gateway, newline):
    """The API's own nginx writes a value on two lines, as its configuration has it."""
    policy = f"default-src 'self';{newline}    img-src *"
    location = f"proxy_pass http://127.0.0.1:{api.port};"
    location += f'add_header Content-Security-Policy "{policy}";'
    gate, key = gateway(proxies.nginx("newer", f"location / {{ {location} }}")), fresh_key()
    first, retry = gate.post("/orders", key), gate.post("/orders", key)
    assert (first.status, retry.status, retry.is_replay) == (201, 201, True)
    for response in (first, retry):
        value = response.headers["content-security-policy"]
        assert "\n" not in value and value.split() == ["default-src", "'self';", "img-src", "*"]
    assert api.executions[key] == 1
