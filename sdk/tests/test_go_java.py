"""How the Go and Java middleware meet their frameworks, and how a Java batch ends."""

import re
import uuid
from contextlib import closing
from signal import SIGTERM
from urllib.parse import quote

import pytest
from harness import HERE, Driver, run_batch, wait_for
from test_middleware import exchange, serve

FORM = {"content-type": "application/x-www-form-urlencoded"}
both = pytest.mark.parametrize("language", ["go", "java"], scope="module")
java = pytest.mark.parametrize("language", ["java"], scope="module")


@pytest.fixture(scope="module")
def shared_app(nodes, language):
    with closing(Driver(language, nodes.endpoints)) as driver:
        yield serve(driver)


@pytest.fixture
def send(cluster, shared_app, key):
    """Returns the response to a request, and the body that the handler saw if it was called."""

    def send(**step):
        response, received = exchange(shared_app.url, shared_app, key, step)
        return response, received and received["body"]

    return send


def summary(exchanged):
    return exchanged[0].status_code, exchanged[1]


@both
@pytest.mark.parametrize("path", ["/form", "/form/parsed"])
def test_forms_reach_the_handler_and_are_compared(send, path):
    results = [summary(send(path=path, headers=FORM, body=f"amount={n}")) for n in (1, 1, 999)]
    assert results == [(201, "1"), (201, None), (422, None)]


@java
@pytest.mark.parametrize(("method", "path"), [("PATCH", "/form/spring"), ("POST", "/form/jetty")])
def test_forms_that_default_to_utf8(send, method, path):
    bodies = [f"flag&amount={quote(amount)}" for amount in ("1€", "1€", "1₹")]
    results = [summary(send(method=method, path=path, headers=FORM, body=it)) for it in bodies]
    assert results == [(201, "1€"), (201, None), (422, None)]


@both
@pytest.mark.parametrize("method", ["POST", "PATCH"])
@pytest.mark.parametrize("headers", [{}, FORM], ids=["json", "form"])
def test_body_that_was_already_read_fails_closed(send, method, headers):
    assert summary(send(path="/consumed", method=method, headers=headers)) == (500, None)


@both
def test_needless_escapes_do_not_bypass_a_route(send):
    for path, body in [("/natural%3Apay", True), ("/natural:pay", False)]:
        response, received = send(path=path, body='{"id":"KEY"}', key=None)
        assert (response.text, bool(received)) == ("created", body)


@java
def test_multipart_forms_reach_the_handler_and_are_compared(send):
    def upload(amount):
        boundary = uuid.uuid4().hex
        part = f'content-disposition: form-data; name="amount"\r\n\r\n{amount}'
        headers = {"content-type": f"multipart/form-data; boundary={boundary}"}
        body = f"--{boundary}\r\n{part}\r\n--{boundary}--\r\n"
        return summary(send(path="/form", headers=headers, body=body))

    assert [upload(n) for n in (1, 1, 999)] == [(201, "1"), (201, None), (422, None)]


@java
@pytest.mark.parametrize(
    "path", ["/writer", "/forward", "/async/complete", "/async/dispatch", "/async/unmapped"]
)
def test_each_way_to_respond_is_stored(send, path):
    for body in ('{"a":1}', None):
        response, received = send(path=path)
        assert (response.status_code, response.text, received) == (201, "created", body)
        assert response.headers["location"] == "/orders/1"


@java
@pytest.mark.parametrize(("path", "status"), [("/redirect", 302), ("/error", 402)])
def test_redirects_and_errors_are_stored(send, path, status):
    step = {"path": path, "reply": (402, [], "/declined")}
    (first, _), (replay, received) = send(**step), send(**step)
    assert (first.status_code, replay.status_code, received) == (status, status, None)
    assert "declined" in first.headers.get("location", first.text)
    assert replay.headers.get("location") == first.headers.get("location")


@java
def test_async_failures_decide_the_key(send):
    replies = ["nothing sent", "fail", "fail"]
    statuses = [send(path="/async/dispatch", reply=it)[0].status_code for it in replies]
    assert statuses == [503, 502, 409]
    # Without the ASYNC dispatcher type, the container sees the failure first.
    assert send(path="/async/unmapped", reply="fail")[0].status_code == 500
    wait_for(lambda: send(path="/async/unmapped")[0].json()["code"] == "outcome-indeterminate")


@java
def test_async_timeout_leaves_the_outcome_unknown(send):
    codes = [send(path="/async/timeout")[0].json()["code"] for _ in range(2)]
    assert codes == ["outcome-unknown", "outcome-indeterminate"]


@java
def test_headers_of_outer_filters_are_not_stored(send):
    (first, _), (replay, received) = send(path="/outer"), send(path="/outer")
    assert first.headers["vary"] != replay.headers["vary"] and not received


def test_java_batch_releases_waiting_items_at_shutdown(cluster, key):
    items = [(f"{key}-{n}", {"block_ms": 200} if n else "ask") for n in range(5)]
    with closing(Driver("java", cluster.endpoints)) as worker:
        assert "fence" in worker.ask({"operation": "jobs", "items": items})
        for waiting, _ in items:
            cluster.wait_state("jobs", waiting, "claimed")
        worker.process.send_signal(SIGTERM)
        assert worker.process.wait() == 128 + SIGTERM
    with closing(Driver("java", cluster.endpoints)) as successor:
        assert run_batch(successor, items[1:])[0] == 4


@pytest.mark.parametrize(
    ("library", "test", "pattern"),
    [
        ("go", "readme_test.go", r"```go\n(policy := .*?)```"),
        ("java", "src/test/java/oncegate/ReadmeTest.java", r"Operation<Receipt> payouts =.*?;"),
    ],
)
def test_the_readme_shows_the_tested_rules_for_errors(library, test, pattern):
    folder = HERE.parent / library
    shown = re.findall(pattern, (folder / "README.md").read_text(), re.DOTALL)[0]
    assert " ".join(shown.split()) in " ".join((folder / test).read_text().split())
