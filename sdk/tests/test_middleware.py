"""Sends the same requests through each middleware and the gateway, and compares the responses."""

import json
import socket
import uuid
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from harness import TIMEOUT, WORKER, Driver, http, wait_for

HEADERS = [
    ("content-type", "text/plain"),
    ("location", "/orders/1"),
    ("set-cookie", "a=1"),
    ("set-cookie", "b=2"),
    ("x-kept", "yes"),
]
CREATED = (201, HEADERS, "created")
HUGE = "x" * 1_500_000

# Each step is a request and its expected status. "!" marks the steps that reach the handler.
CASES = {
    "replay": [({}, "201!"), ({}, "201"), ({"body": '{ "a": 1 }'}, "201")],
    "patch": [({"method": "PATCH"}, "201!"), ({"method": "PATCH"}, "201")],
    "empty bodies": [({"body": "", "reply": (204, [], "")}, "204!"), ({"body": ""}, "204")],
    "changed request": [({}, "201!"), ({"body": '{"a":2}'}, "422"), ({"path": "/x?q"}, "422")],
    "body parsed first": [
        ({"path": "/parsed"}, "201!"),
        ({"path": "/parsed"}, "201"),
        ({"path": "/parsed", "body": '{"a":2}'}, "422"),
    ],
    "callers": [({}, "201!"), ({"user": "bob"}, "201!"), ({"user": None}, "401")],
    "no key": [({"key": None, "user": None, "headers": {"idempotency-fence": "9"}}, "201!")] * 2,
    "bad keys": [({"key": '"open'}, "400"), ({"key": "k" * 300}, "400")],
    "other methods": [({"method": "GET", "body": ""}, "201!"), ({"method": "PUT"}, "201!")] * 2,
    "stored error": [({"reply": (500, [], "failed")}, "500!"), ({}, "500")],
    "released error": [({"reply": (429, [], "later")}, "429!"), ({}, "201!")],
    "ambiguous status": [({"reply": (504, [], "")}, "504!"), ({}, "409")],
    "no response": [({"reply": "fail"}, "502!"), ({}, "409")],
    "large response": [({"reply": (201, HEADERS, HUGE[:100_000])}, "201!"), ({}, "409")],
    "huge response": [({"reply": (201, HEADERS, HUGE)}, "201!"), ({}, "409")],
    "huge request": [({"body": HUGE}, "413"), ({"body": HUGE, "key": None}, "201!")],
    "operation rules": [
        ({"path": "/required", "key": None}, "400"),
        ({"path": "/required", "reply": (400, [], "invalid")}, "400!"),
        ({"path": "/required", "body": '{"sent_at":1}'}, "201!"),
        ({"path": "/required", "body": '{"sent_at":2}'}, "201"),
    ],
    "profile": [({"path": "/stripe"}, "201!"), ({"path": "/stripe", "body": "{}"}, "400")],
    "natural key": [
        ({"path": "/natural", "body": '{"id":"KEY"}'}, "201!"),
        ({"path": "/natural", "body": '{"id":"KEY"}', "key": None}, "201"),
    ],
    "key in the body": [
        ({"path": "/field", "key": None}, "201!"),
        ({"path": "/field", "key": None, "body": '{"id":"KEY"}'}, "201!"),
        ({"path": "/field", "key": None, "body": '{"id":"KEY"}'}, "201"),
    ],
    "webhook": [
        ({"path": "/webhook", "headers": {"x-delivery-id": "KEY"}, "reply": reply}, expected)
        for reply, expected in [((500, [], ""), "500!"), (CREATED, "201!"), (CREATED, "201")]
    ],
    "shadow mode": [({"path": "/shadow"}, "201!")] * 2,
}


@pytest.fixture(scope="module", params=["asyncio", "typescript", "rust", "go", "java"])
def language(request):
    return request.param


@pytest.fixture(scope="module")
def app(nodes, language):
    with closing(Driver(language, nodes.endpoints)) as driver:
        yield serve(driver)


def serve(driver, **options):
    driver.port = driver.ask(options)["port"]
    driver.url = f"http://127.0.0.1:{driver.port}"
    return driver


def request(url, key, step):
    user = step.get("user", "alice")
    headers = {
        "content-type": "application/json",
        "authorization": user and f"Bearer {user}",
        "idempotency-key": step.get("key", key),
    } | step.get("headers", {})
    return http.request(
        step.get("method", "POST"),
        url + step.get("path", "/x"),
        headers={name: value.replace("KEY", key) for name, value in headers.items() if value},
        content=step.get("body", '{"a":1}').replace("KEY", key),
    )


def exchange(url, handler, key, step, meanwhile=lambda: None):
    """Returns the response, and what the handler received if it was called."""
    with ThreadPoolExecutor() as pool:
        response = pool.submit(request, url, key, step)
        response.add_done_callback(lambda _: handler.events.put(None))
        if received := handler.events.get(timeout=TIMEOUT):
            meanwhile()
            handler.send(step.get("reply", CREATED))
            assert handler.events.get(timeout=TIMEOUT) is None
    return response.result(), received


def execute(app, key, step, meanwhile=lambda: None):
    """Resends a request until it reaches the handler, for a client with a short timeout."""

    def attempt():
        response, received = exchange(app.url, app, key, step, meanwhile)
        assert received or response.status_code == 503, response.text
        return received and response

    return wait_for(attempt)


def comparable(response):
    """A response without its framing, its times and its free text."""
    ignored = {"date", "server", "connection", "keep-alive", "content-length", "transfer-encoding"}
    headers = sorted(
        (name, "" if name in ("idempotency-expires", "retry-after") else value)
        for name, value in response.headers.multi_items()
        if name not in ignored
    )
    body = response.text
    if "idempotency-problem" in response.headers:
        # The gateway records the size and digest of a large body some time after sending it.
        varying = ("instance", "detail", "bytes_of_response", "digest_of_response")
        body = {name: value for name, value in json.loads(body).items() if name not in varying}
    return response.status_code, headers, body


@pytest.mark.parametrize("case", CASES)
def test_same_responses_as_the_gateway(cluster, upstream, app, case):
    wait_for(lambda: compare(cluster, upstream, app, uuid.uuid4().hex, case))


def compare(cluster, upstream, app, key, case):
    """Returns False if the gateway gave up on a slow shard, which it does within two seconds."""
    for step, expected in CASES[case]:
        response, received = exchange(app.url, app, key, step)
        assert f"{response.status_code}{'!' if received else ''}" == expected, response.text[:500]
        # A webhook has no caller, so the gateway would replay what the middleware stored.
        own_key = key + "2" if case == "webhook" else key
        reference, forwarded = exchange(cluster.gateway, upstream, own_key, step)
        problem = reference.headers.get("idempotency-problem", "")
        if problem.startswith(("shard-unavailable", "key-in-progress")):
            return False
        assert comparable(response) == comparable(reference)
        assert received == forwarded
    return True


# Paths that reach one route of the policy, with each framework.
ROUTED = {
    "asyncio": ["/natural"],
    "typescript": ["/natural/", "/Natural", "/natural"],
    "rust": ["/nested/order"],
    "go": ["/api/natural", "/natural"],
    "java": ["/api/natural", "/api/natural/", "/api//natural;jsessionid=1"],
}


def test_route_is_the_one_that_the_framework_matched(spawn, language, key):
    app = serve(spawn(), root_path="/api")
    steps = [{"path": path, "body": '{"id":"KEY"}', "key": None} for path in ROUTED[language]]
    execute(app, key, steps[0])
    for step in steps:
        response, received = exchange(app.url, app, key, step)
        assert (response.text, received) == ("created", None)


def test_key_from_middleware_that_missed_the_route_is_replayed(cluster, spawn, language, key):
    app, path = serve(spawn(), root_path="/api"), ROUTED[language][0]
    target = {"asyncio": f"/api{path}", "rust": path.removeprefix("/nested")}.get(language, path)
    headers = [("content-type", "application/json"), ("idempotency-key", key)]
    claim = {"caller": "Bearer alice", "attempt": "1", "method": "POST", "target": target}
    claim |= {"headers": headers, "body_base64": b64encode(b'{"id":1}').decode()}
    url = f"{cluster.endpoints[0]}/v1/claims/http"
    handle = wait_for(lambda: http.post(url, json=claim, headers=WORKER).json().get("handle"))
    stored = {"status": 202, "headers": [], "body_base64": ""}
    http.post(f"{url}/complete", json={"handle": handle, "response": stored}, headers=WORKER)
    response, received = exchange(app.url, app, key, {"path": path, "body": '{"id":1}'})
    assert (response.status_code, received) == (202, None)


@pytest.mark.parametrize("path", ["/x", "/money"])
def test_nothing_sent_releases_the_key(cluster, app, key, path):
    assert_retryable(execute(app, key, {"path": path, "reply": "nothing sent"}))
    response, received = exchange(app.url, app, key, {"path": path})
    assert response.text == "created" and received


def test_nothing_sent_without_a_grant_is_marked_retryable(cluster, app, key):
    assert_retryable(execute(app, key, {"key": None, "reply": "nothing sent"}))


def assert_retryable(response):
    headers = [response.headers.get(name) for name in ("retry-after", "idempotency-outcome")]
    assert (response.status_code, headers) == (503, ["1", "retryable"])


def test_concurrent_duplicate(cluster, upstream, app):
    def duplicates(url, handler):
        key, responses = uuid.uuid4().hex, []
        exchange(url, handler, key, {}, lambda: responses.append(request(url, key, {})))
        return [it for it in responses if it.status_code != 503]

    [response] = duplicates(app.url, app)
    [reference] = wait_for(lambda: duplicates(cluster.gateway, upstream))
    assert response.json()["code"] == "key-in-progress"
    assert comparable(response) == comparable(reference)


# The Express handler pipes its response on the last two paths.
@pytest.mark.parametrize("path", ["/x", "/pipe", "/pipeline"])
def test_client_disconnects(cluster, app, key, path):
    with socket.create_connection(("127.0.0.1", app.port)) as client:
        client.sendall(
            f"POST {path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer alice\r\n"
            f"idempotency-key: {key}\r\ncontent-type: application/json\r\n"
            'transfer-encoding: chunked\r\n\r\n7\r\n{"a":1}\r\n0\r\n\r\n'.encode()
        )
        assert app.next() == {"body": '{"a":1}', "fenced": True}
    assert request(app.url, key, {"path": path}).status_code == 409
    app.send(CREATED)
    wait_for(lambda: request(app.url, key, {"path": path}).text == "created")


def test_lost_responses_and_renewal(spawn, proxy, key):
    proxy.loses = lambda path: proxy.paths.count(path) == 1
    app, step = serve(spawn([proxy.url])), {"path": "/renewed"}

    def renewed():
        wait_for(lambda: proxy.paths.count("/http/renew") > 2)

    assert exchange(app.url, app, key, step, renewed)[0].text == "created"
    assert request(app.url, key, step).headers["idempotent-replayed"] == "true"


def test_unreachable_cluster_fails_closed(spawn, proxy, key):
    app = serve(spawn([proxy.url], timeout=4))

    def cut_off():
        proxy.loses = lambda path: True

    response = execute(app, key, {}, cut_off)
    assert (response.status_code, response.json()["code"]) == (504, "outcome-unknown")
    assert "set-cookie" not in response.headers
    response, received = exchange(app.url, app, key + "2", {})
    assert (response.status_code, response.json()["executed"], received) == (503, "no", None)


def test_each_retry_recovers_its_own_unanswered_claim(spawn, proxy, key):
    app = serve(spawn([proxy.url], timeout=2))
    # A cold JVM can use up its timeout before it has sent a claim, which then is never granted.
    execute(app, key, {})
    proxy.grants.clear()
    proxy.loses = lambda path: True
    natural = {"path": "/natural", "body": '{"id":"KEY"}', "key": None}
    requests = [(key + suffix, step) for suffix in "ab" for step in ({}, natural)]

    def all_granted():
        with ThreadPoolExecutor() as pool:
            assert set(pool.map(lambda it: request(app.url, *it).status_code, requests)) == {503}
        return len(proxy.grants) == len(requests)

    wait_for(all_granted)
    proxy.loses = lambda path: False
    for own_key, step in requests:
        execute(app, own_key, step)
