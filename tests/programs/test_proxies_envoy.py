"""Envoy's errors release a key only if the request never reached the API."""

from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial

import pytest
from harness import free_port, request
from proxies import assert_held, assert_released, envoy_cluster, silent_port

MANAGERS = pytest.mark.parametrize(
    "manager", [{}, {"proxy_status_config": {}}], ids=["plain", "proxy-status"]
)


@MANAGERS
def test_a_failure_to_connect_releases(proxies, gateway, manager):
    with silent_port() as silent:
        clusters = {
            "down": envoy_cluster(free_port()),
            "silent": envoy_cluster(silent, connect_timeout="0.2s"),
        }
        front = gateway(proxies.envoy(clusters, manager), answers_from="proxy")
        assert_released(front, "/down", 503, "remote connection failure")
        assert_released(front, "/silent", 503, "connection timeout")


@MANAGERS
@pytest.mark.parametrize(
    "limits", [{"max_requests": 1}, {"max_connections": 1, "max_pending_requests": 1}], ids=str
)
def test_overflow_refuses_only_a_request_that_waits(proxies, gateway, api, manager, limits):
    cluster = envoy_cluster(api.port, circuit_breakers={"thresholds": [limits]})
    envoy = proxies.envoy({"api": cluster}, manager)
    front = gateway(envoy, answers_from="proxy")

    def overflow():
        # Of two further requests, at most one finds a place in the queue.
        with ThreadPoolExecutor(2) as pool:
            others = [pool.submit(request, envoy, path="/api") for _ in range(2)]
            assert next(as_completed(others)).result().status == 503
            assert_released(front, "/api", 503, "reset reason: overflow")

    assert_held(front, api, "/api?sleep=3&drop=reset", meanwhile=overflow)
    assert api.executions.total() == 1


@MANAGERS
def test_a_failure_after_the_effect_keeps_the_key(proxies, gateway, api, manager):
    cluster = envoy_cluster(api.port, connect_timeout="0.2s", per_connection_buffer_limit_bytes=64)
    front = gateway(proxies.envoy({"api": cluster}, manager), answers_from="proxy")
    too_many_headers = "&".join(["header=a:b"] * 150)
    for query in ["drop=close", "drop=reset", "sleep=0.5&drop=reset", too_many_headers]:
        assert_held(front, api, f"/api?{query}")


@MANAGERS
def test_a_retry_that_is_not_made_keeps_the_key(proxies, gateway, api, manager):
    """Envoy adds `error=connection_limit_reached` to the API's response if it may not retry."""
    cluster = envoy_cluster(api.port, circuit_breakers={"thresholds": [{"max_retries": 0}]})
    envoy = proxies.envoy({"api": cluster}, manager, {"retry_policy": {"retry_on": "5xx"}})
    front = gateway(envoy, answers_from="proxy")
    for status in [500, 503]:
        assert_held(front, api, f"/api?status={status}")


def test_no_healthy_upstream_concerns_only_later_requests(proxies, gateway, api):
    check = {"timeout": "5s", "interval": "0.1s", "no_traffic_interval": "0.1s"}
    check |= {"unhealthy_threshold": 1, "healthy_threshold": 1, "http_health_check": {"path": "/"}}
    cluster = envoy_cluster(
        api.port,
        health_checks=[check],
        close_connections_on_host_health_failure=True,
        common_lb_config={"healthy_panic_threshold": {"value": 0}},
    )
    envoy = proxies.envoy({"api": cluster})
    # A gateway that has just blocked a key refuses new ones itself, so this needs two.
    first, later = (gateway(envoy, answers_from="proxy") for _ in range(2))
    sicken = partial(setattr, api, "health", 503)
    assert_held(first, api, "/api?sleep=2&drop=close", meanwhile=sicken)
    assert_released(later, "/api", 503, "no healthy upstream")


def test_drop_overload_precedes_the_effect(proxies, gateway, api):
    # At 100%, Envoy has another text.
    share = {"numerator": 999_999, "denominator": "MILLION"}
    policy = {"drop_overloads": [{"category": "all", "drop_percentage": share}]}
    envoy = proxies.envoy({"api": envoy_cluster(api.port, policy=policy)})
    assert_released(gateway(envoy, answers_from="proxy"), "/api", 503, "drop overload")
    assert not api.executions
