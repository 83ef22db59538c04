"""HAProxy sends its 503 page only if the request never reached the API."""

from functools import partial

import pytest
from harness import free_port, request
from proxies import VERSIONS, assert_held, assert_released, silent_port

pytestmark = VERSIONS
PAGE = "No server is available"
SETTINGS = pytest.mark.parametrize(
    "settings",
    [["retries 0"], [], ["http-reuse always", "option redispatch"]],
    ids=["no-retries", "default", "redispatch"],
)


def test_a_failure_to_connect_releases(proxies, gateway, version):
    with silent_port() as silent:
        for port in [free_port(), silent]:
            # After a connect timeout, HAProxy closes a client's reused connection without a page.
            lines = ["retries 0", "option httpclose", "timeout connect 200ms"]
            haproxy = proxies.haproxy(version, *lines, f"server a 127.0.0.1:{port}")
            assert_released(gateway(haproxy, answers_from="proxy"), "/", 503, PAGE)


def test_the_queue_times_out_only_a_request_that_waits(proxies, gateway, api, version):
    lines = ["retries 0", "timeout queue 100ms", f"server a 127.0.0.1:{api.port} maxconn 1"]
    front = gateway(proxies.haproxy(version, *lines), answers_from="proxy")
    queue = partial(assert_released, front, "/", 503, PAGE)
    assert_held(front, api, "/?sleep=3&drop=close", meanwhile=queue)
    assert api.executions.total() == 1


@SETTINGS
def test_a_server_that_dies_keeps_the_key(proxies, gateway, api, version, settings):
    haproxy = proxies.haproxy(version, *settings, f"server a 127.0.0.1:{api.port}")
    front = gateway(haproxy, answers_from="proxy")
    for drop in ["close", "reset"]:
        assert_held(front, api, f"/?drop={drop}")
        # The next request reuses the connections of this one.
        assert front.post("/", drop).status == 201
        assert_held(front, api, f"/?drop={drop}", body="")
    assert front.post("/", "last").status == 201
    assert_held(front, api, "/?sleep=1&drop=reset", meanwhile=api.stop)


@SETTINGS
def test_a_refused_stream_of_its_server_keeps_the_key(proxies, gateway, api, version, settings):
    inner = proxies.haproxy(version, "retries 0", f"server a 127.0.0.1:{api.port}", bind="proto h2")
    outer = proxies.haproxy(version, *settings, f"server a 127.0.0.1:{inner} proto h2")
    front = gateway(outer, answers_from="proxy")
    assert request(outer).status == 200
    assert_held(front, api, "/?sleep=1&drop=close", meanwhile=api.stop)


def test_a_server_that_is_marked_down_keeps_the_key(proxies, gateway, api, version):
    server = f"server a 127.0.0.1:{api.port} check inter 1s fall 1 on-marked-down shutdown-sessions"
    haproxy = proxies.haproxy(version, "retries 0", "option httpchk GET /", server)
    front = gateway(haproxy, answers_from="proxy")
    assert_held(front, api, "/?sleep=20", meanwhile=partial(setattr, api, "health", 500))
    assert_released(front, "/", 503, PAGE)
