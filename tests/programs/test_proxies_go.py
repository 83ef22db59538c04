"""Caddy and Traefik, whose HTTP client resends some requests by itself."""

from functools import partial

from harness import fresh_key, request
from proxies import assert_held, assert_released, silent_port


def test_caddy_releases_only_before_it_has_connected(proxies, gateway, api):
    front = gateway(proxies.caddy(f"127.0.0.1:{api.port}"), answers_from="proxy")
    assert front.post("/", fresh_key()).status == 201
    assert_held(front, api, "/?sleep=1&drop=reset", body="", meanwhile=api.stop)
    assert_released(front, "/", 502)
    with silent_port() as silent:
        caddy = proxies.caddy(f"127.0.0.1:{silent}", transport="dial_timeout 200ms")
        assert_released(gateway(caddy, answers_from="proxy"), "/", 502)


def test_caddy_lacks_an_upstream_only_for_later_requests(proxies, gateway, api):
    caddy = proxies.caddy(f"127.0.0.1:{api.port}", "health_uri /\nhealth_interval 100ms")
    front = gateway(caddy, answers_from="proxy")
    sicken = partial(setattr, api, "health", 500)
    assert_held(front, api, "/?sleep=2&drop=close", body="", meanwhile=sicken)
    assert_released(front, "/", 503)


def test_traefik_lacks_a_server_only_for_later_requests(proxies, gateway, api):
    check = {"healthCheck": {"path": "/", "interval": "100ms"}}
    front = gateway(proxies.traefik(f"http://127.0.0.1:{api.port}", check), answers_from="proxy")
    sicken = partial(setattr, api, "health", 500)
    assert_held(front, api, "/?sleep=2&drop=close", body="", meanwhile=sicken)
    assert_released(front, "/", 503, "no available server")


def test_neither_resends_to_a_server_that_offers_http2(proxies, gateway, api):
    """Over HTTP/2, HAProxy reports a lost request as refused, and Go resends it if it is empty."""
    server = f"server a 127.0.0.1:{api.port}"
    bind = f"ssl crt {proxies.certificate()} alpn h2,http/1.1"
    url = f"https://127.0.0.1:{proxies.haproxy('newer', 'retries 0', server, bind=bind)}"
    caddy = proxies.caddy(url, transport="tls_insecure_skip_verify")
    for port in [caddy, proxies.traefik(url, transport={"insecureSkipVerify": True})]:
        front = gateway(port, answers_from="proxy")
        # HAProxy refuses the stream only if it has reused a connection to the API.
        assert [request(port).status for _ in range(2)] == [200, 200]
        assert_held(front, api, "/?drop=close", body="")
