"""Spring Boot's timeouts and virtual threads. The application is in java/hosted."""

import os
from pathlib import Path

import pytest
from harness import Cluster, http
from host_harness import LEFT_UNKNOWN, PAID_ONCE

ARGUMENTS = Path(os.environ["JAVA_DRIVER"]).with_name("arguments-hosted")
SETTINGS = [
    "--server.address=127.0.0.1",
    "--server.port={port}",
    "--logging.level.root=warn",
    "--spring.main.banner-mode=off",
]
# This replaces the container's default of 30 seconds.
ASYNC = ["--style=async", "--spring.mvc.async.request-timeout=${TIMEOUT_MS}"]
pytestmark = pytest.mark.on_demand


def spring(*settings, java="java"):
    return [java, f"@{ARGUMENTS}", *SETTINGS, *settings]


def test_virtual_threads(start_host):
    java = Path(os.environ["ONCEGATE_TOOLS"]) / "java-21/bin/java"
    host = start_host(spring("--style=virtual", "--spring.threads.virtual.enabled=true", java=java))
    assert host.retry() == host.another_body() == host.timeout() == host.shutdown() == PAID_ONCE


def test_close_waits_if_the_server_does_not(start_host):
    settings = ["--style=virtual", "--spring.threads.virtual.enabled=true"]
    java = Path(os.environ["ONCEGATE_TOOLS"]) / "java-21/bin/java"
    host = start_host(spring(*settings, "--server.shutdown=immediate", java=java))
    assert host.shutdown() == PAID_ONCE


@pytest.mark.parametrize(
    ("settings", "path"), [(ASYNC, "/pay"), (["--style=or-timeout"], "/money")], ids=["own", "or"]
)
def test_async_timeout_leaves_the_outcome_unknown(start_host, settings, path):
    host = start_host(spring(*settings), path=path)
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN


def test_or_timeout_needs_the_line_of_policy(start_host):
    assert start_host(spring("--style=or-timeout")).timeout(has_layer=True).effects == 2


def test_async_timeout_behind_the_gateway_needs_the_line_of_policy(start_host, tmp_path):
    host = start_host(spring(*ASYNC, "--middleware=false"))
    gateway = Cluster(tmp_path, host.url, 1)

    def pay(key):
        headers = {"authorization": "Bearer alice", "idempotency-key": key}
        return http.post(gateway.gateway + host.path, json={"id": key}, headers=headers)

    host.pay = pay
    try:
        gateway.start()
        assert host.timeout(has_layer=True).effects == 2
        host.path = "/money"
        assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    finally:
        gateway.kill(*gateway.nodes)
