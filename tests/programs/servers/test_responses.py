"""A client gets the same response through the gateway as through nginx."""

import gzip

from catalog import FILE
from compare import assert_alike, response_parts
from wire import Request, exchange

ORIGIN = "https://app.test"
ALLOWED = [f"Access-Control-Allow-Origin: {ORIGIN}", "Access-Control-Allow-Credentials: true"]


def respond(status, *headers, method="POST", body=b"hello", **more):
    """A request that asks for this response."""
    lines = "|".join(headers or ["Content-Type: text/plain"])
    asked = (f"X-Status: {status}", f"X-Headers: {lines}")
    return Request(method, "/respond", asked, body, **more)


def fetch(*headers, method="GET"):
    return Request(method, "/file.txt", headers, None)


STATUSES = [200, 202, 207, 299, 400, 403, 404, 408, 409, 413, 418, 422, 500, 501, 502, 503, 504]
CASES = {
    **{str(status): respond(status) for status in STATUSES},
    **{str(status): respond(status, "Location: /a?b") for status in (201, 301, 302, 303, 307)},
    **{str(status): respond(status, body=b"") for status in (204, 205, 304)},
    "401": respond(401, 'WWW-Authenticate: Basic realm="a"', "WWW-Authenticate: Bearer"),
    "429": respond(429, "Retry-After: 7"),
    "other host": respond(302, "Location: https://pay.test/a%2Fb#c"),
    "cookies": respond(200, "Set-Cookie: b=1; Path=/", "X-Tag: a", "Set-Cookie: a=2", "X-Tag: b"),
    "links": respond(200, "Link: </b>; rel=next", "Link: </a>; rel=prev", "Vary: A", "Vary: B"),
    "caching": respond(200, "Cache-Control: no-store", "Age: 1", "Expires: 0", "Pragma: no-cache"),
    "gzip": respond(200, "Content-Encoding: gzip", body=gzip.compress(FILE)),
    "offer of gzip": respond(200, body=FILE).plus("Accept-Encoding: gzip"),
    "large": respond(200, body=FILE * 100),
    "empty": respond(200, body=b""),
    "HEAD": respond(200, method="HEAD", body=None),
    "HTTP/1.0": respond(200, body=FILE * 10, version="HTTP/1.0"),
    "HTTP/1.0, unknown length": Request("POST", "/trailers", version="HTTP/1.0"),
}


def assert_once(tallies):
    assert all(tally.is_flawless for tally in tallies.values()), tallies


def nothing(case, has_key):
    return set()


def test_a_response_arrives_unaltered(server, lanes, count):
    def expected(case, has_key):
        # docs/concepts/replay.md: these leave the outcome unknown, and the client is told so.
        if has_key and case in ("408", "501", "502", "504"):
            return {"status", "reason", "body", "content-type", "cache-control", "x-powered-by"}
        # The gateway asks for no compression, so that any client can read the replay.
        if has_key and case == "offer of gzip" and server.name == "php":
            return {"content-encoding", "body"}
        return set()

    calls = assert_alike(lanes(server), CASES, response_parts, expected)
    assert_once(count("response forms", calls, [server], lambda call: True))


def test_cors(server, lanes, count):
    via = lanes(server)
    allow = ["Access-Control-Allow-Methods: PATCH", "Access-Control-Allow-Headers: X-Tag"]
    asks = ["Access-Control-Request-Method: PATCH", "Access-Control-Request-Headers: x-tag"]
    exposed = "Access-Control-Expose-Headers: X-Total"
    cases = {
        "preflight": respond(204, *ALLOWED, *allow, method="OPTIONS", body=None).plus(*asks),
        "refused preflight": respond(403, method="OPTIONS", body=None).plus(*asks),
        "write": respond(201, *ALLOWED, exposed, "Vary: Origin", method="PATCH"),
    }
    cases = {name: request.plus(f"Origin: {ORIGIN}") for name, request in cases.items()}

    def expected(case, has_key):
        # The gateway exposes its own headers too.
        return {"access-control-expose-headers"} if has_key and case == "write" else set()

    calls = assert_alike(via, cases, response_parts, expected)
    write = calls[via.gateway_key][-1]
    for reply in (write.reply, write.retry()):
        assert reply.header("access-control-allow-origin") == ORIGIN
        assert "X-Total" in reply.header("access-control-expose-headers")
    # A browser sends its preflight without credentials.
    assert exchange(via.gateway.port, cases["preflight"].plus("X-Effect: none")).status == 204
    assert_once(count("CORS", calls, [server], lambda call: True))


def test_conditional_and_range_requests(server, lanes, count):
    via = lanes(server)
    whole = via.nginx.send(fetch()).reply
    tag, date = whole.header("etag"), whole.header("last-modified")
    reads = {
        "whole": fetch(),
        "HEAD": fetch(method="HEAD"),
        "same tag": fetch(f"If-None-Match: {tag}"),
        "other tag": fetch('If-None-Match: "other"'),
        "same date": fetch(f"If-Modified-Since: {date}"),
        "failed condition": fetch('If-Match: "other"'),
        "range": fetch("Range: bytes=5-9"),
        "range of the same tag": fetch("Range: bytes=-5", f"If-Range: {tag}"),
        "range past the end": fetch("Range: bytes=99999-"),
        "offer of gzip": fetch("Accept-Encoding: gzip"),
    }
    calls = assert_alike(via, reads, response_parts, nothing)
    statuses = dict(zip(reads, (it.reply.status for it in calls[via.gateway]), strict=True))
    assert (whole.body, statuses["same tag"], statuses["range"]) == (FILE, 304, 206)

    writes = {
        "update": respond(200, 'ETag: "2"', method="PATCH").plus('If-Match: "1"'),
        "conflict": respond(412, 'ETag: "2"', method="PATCH").plus('If-Match: "1"'),
    }
    calls = assert_alike(via, writes, response_parts, nothing)
    for call in calls[via.gateway_key]:
        retry = call.retry()
        assert (retry.status, retry.header("etag")) == (call.reply.status, '"2"')
    assert_once(count("conditional writes", calls, [server], lambda call: True))


def test_trailers(server, lanes, count):
    """nginx drops trailers by default. The gateway drops them for a request with a key."""
    via = lanes(server)
    cases = {
        "unasked": Request("POST", "/trailers"),
        "asked": Request("POST", "/trailers", ("TE: trailers", "Connection: TE")),
    }
    calls = assert_alike(via, cases, response_parts, nothing)
    trailers = [(name.lower(), value) for name, value in calls[via.gateway][-1].reply.trailers]
    can_send = server.name in ("express", "go", "tomcat")
    assert trailers == ([("x-checksum", "5")] if can_send else [])
    assert [call.retry().body for call in calls[via.gateway_key]] == [b"hello"] * 2
    assert_once(count("trailers", calls, [server], lambda call: True))
