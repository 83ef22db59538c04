"""A handler sees the same request behind the gateway as behind nginx."""

import gzip

import pytest
from compare import assert_alike, request_parts
from wire import Request

ECHO = Request("POST", "/echo")
FORM = b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n--b--\r\n'
TARGETS = [
    "/echo?",
    "/echo?a=1&a=2&b&=c&d=%zz+%20",
    "/echo?ids[]=1&filter={a}|b^c`d\\e",
    "/echo?next=https://shop.test/a?b=c",
    '/echo?q="a"',
    "/echo?q=<a>",
    "/echo?q=caf\xc3\xa9",
    "/echo?q=caf\xe9",
    "/echo/caf\xc3\xa9",
    "/echo/caf%C3%A9/caf%e9",
    "/echo/a%2Fb%3F%23%25",
    "/echo/a:b@c,d=e+f!$&'()*~",
    "/echo/[a]|b^c",
    '/echo/{a}"b"',
    "/echo/a;v=1/b",
    "/echo//a/",
    "//echo",
    "/echo/./a/../b",
    "/echo/%2e%2e/echo",
    "/echo/a\\b",
    "/.well-known/acme-challenge/a",
    "http://shop.test/echo?a",
    "/echo?" + "a" * 3000,
]
METHODS = ["GET", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "QUERY", "M-SEARCH", "PURGE"]
HEADERS = {
    "repeated": ["X-Tag: b", "Accept: text/plain", "X-Tag: a", "Accept: */*"],
    "two cookie lines": ["Cookie: a=1", "Cookie: b=2; c=3"],
    "same type twice": ["Content-Type: text/plain", "Content-Type: text/plain"],
    "empty value": ["X-Empty:", "Accept:"],
    "white space": ["X-Note: \t a \t b "],
    "UTF-8 value": ["X-Name: Jos\xc3\xa9"],
    "Latin-1 value": ["X-Name: Jos\xe9"],
    "long value": ["Cookie: a=" + "b" * 3000],
    "many lines": [f"X-{number}: a" for number in range(60)],
    "conditions": ['If-Match: "a", W/"b"', "If-Unmodified-Since: Sat, 01 Jan 2000 00:00:00 GMT"],
    "browser": ["Origin: https://app.test", "Sec-Fetch-Mode: cors", "Priority: u=1, i"],
    "tracing": ["X-Request-Id: a", f"Traceparent: 00-{'1' * 32}-{'2' * 16}-01"],
    "method override": ["X-HTTP-Method-Override: DELETE"],
    "offer of h2c": ["Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c"],
    "keep-alive": ["Connection: keep-alive", "Keep-Alive: timeout=5"],
    "expectation": ["Expect: 100-continue"],
    "proxy credentials": ["Proxy-Authorization: Basic YTpi"],
}
CASES = {
    **{target[:40]: Request("POST", target) for target in TARGETS},
    **{method: Request(method, "/echo") for method in METHODS},
    **{name: ECHO.plus(*lines) for name, lines in HEADERS.items()},
    "no length": Request("POST", "/echo", body=None),
    "empty body": Request("POST", "/echo", body=b""),
    "binary body": Request("POST", "/echo", body=bytes(range(256)) * 2000),
    "spaced JSON": Request("POST", "/echo", ("Content-Type: application/json",), b'{ "a":1.0 }'),
    "broken JSON": Request("POST", "/echo", ("Content-Type: application/json",), b'{"a":'),
    "form": Request("POST", "/echo", ("Content-Type: multipart/form-data; boundary=b",), FORM),
    "gzip body": Request("POST", "/echo", ("Content-Encoding: gzip",), gzip.compress(b"{}")),
    "chunks": Request("POST", "/echo", body=[b"a", b"bc"]),
    "chunks of a GET": Request("GET", "/echo", body=[b"a", b"bc"]),
    "trailers": Request("POST", "/echo", ("Trailer: X-Sum",), [b"a"], ("X-Sum: 1",)),
    "HTTP/1.0": Request("POST", "/echo", version="HTTP/1.0"),
    "host with port": Request("POST", "/echo", host="Shop.Test.:8443"),
    "host with underscore": Request("POST", "/echo", host="my_shop"),
    "IPv6 host": Request("POST", "/echo", host="[::1]:8443"),
}
# docs/reference/servers.md lists these.
DIFFERENCES = {
    '/echo?q="a"': {"request line"},
    "/echo?q=<a>": {"request line"},
    "/echo?q=caf\xe9": {"status"},
    "proxy credentials": {"proxy-authorization"},
}


def test_a_request_arrives_unaltered(server, lanes, count):
    def expected(case, has_key):
        # nginx buffers each body, and declares its length. uWSGI reads no other kind.
        if server.name == "uwsgi" and isinstance(CASES[case].body, list) and not has_key:
            return {"body"}
        return DIFFERENCES.get(case, set())

    # Puma never answers a target with a quotation mark.
    cases = {name: it for name, it in CASES.items() if server.name != "puma" or '"' not in name}
    calls = assert_alike(lanes(server), cases, request_parts, expected)
    # The servers themselves refuse some of the cases.
    served = {lane: [it for it in made if it.reply.status == 200] for lane, made in calls.items()}
    tallies = count("request forms", served, [server], lambda call: True)
    assert all(tally.is_flawless for tally in tallies.values()), tallies


@pytest.mark.parametrize("server", ["php"], indirect=True)
def test_php_finds_a_header_by_the_name_that_the_client_wrote(server, lanes):
    """The handler looks for `Authorization` and `X-Dry-Run` in the result of getallheaders()."""
    for lane in lanes(server):
        real = lane.send(Request("POST", "/charges"))
        trial = lane.send(Request("POST", "/charges", ("X-Dry-Run: 1",)))
        assert (real.reply.status, trial.reply.status) == (200, 200), lane
        charges = [server.ledger()[f"{call.effect}:charged"] for call in (real, trial)]
        assert charges == [1, 0], lane
