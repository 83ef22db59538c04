"""Spring Boot's timeouts, virtual threads and Hibernate. The applications are in java/hosted."""

import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from databases import Servers
from harness import TIMEOUT, Cluster, http, wait_for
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


def virtual(*settings):
    java = Path(os.environ["ONCEGATE_TOOLS"]) / "java-21/bin/java"
    return spring("--style=virtual", "--spring.threads.virtual.enabled=true", *settings, java=java)


def test_virtual_threads(start_host):
    host = start_host(virtual())
    assert host.retry() == host.another_body() == host.timeout() == host.shutdown() == PAID_ONCE


def test_close_waits_if_the_server_does_not(start_host, key):
    host = start_host(virtual("--server.shutdown=immediate"))
    host.start()
    with host.provider.holding(key):
        host.pay_and_leave(key)
        host.process.terminate()
        # Tomcat itself waits for 2 seconds.
        with pytest.raises(subprocess.TimeoutExpired):
            host.process.wait(5)
    host.process.wait(TIMEOUT)
    host.close()
    host.start()
    assert host.counts(key) == PAID_ONCE


@pytest.mark.parametrize(
    ("settings", "path"), [(ASYNC, "/pay"), (["--style=or-timeout"], "/money")], ids=["own", "or"]
)
def test_async_timeout_leaves_the_outcome_unknown(start_host, settings, path):
    host = start_host(spring(*settings), path=path)
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN


def test_transaction_around_the_filter_is_refused_before_the_handler(start_host, key):
    host = start_host(spring("--style=late-failure", "--outer-transaction=on"))
    host.start()
    assert [host.pay(key).status_code for _ in range(2)] == [500, 500]
    assert host.provider.effects[key] == 0


def test_late_failure_is_logged(start_host, tmp_path, key):
    log = tmp_path / "log"
    with log.open("w") as output:
        host = start_host(spring("--style=late-failure"), stdout=output)
        host.start()
        with suppress(httpx.TransportError):  # The container aborts the response.
            host.pay(key)
    wait_for(lambda: f"the key {key} failed after its outcome was reported" in log.read_text())


def test_lazy_hibernate_list_in_a_result_credits_once(databases: Servers) -> None:
    url = databases.create("postgresql").replace("test@", "")
    command = ["java", f"@{ARGUMENTS.with_name('arguments-credits')}", f"jdbc:{url}"]
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT)
    assert re.findall("^credits: (.*)", output, re.MULTILINE) == ["1"]
    deliveries = re.findall("^delivery: (.*)", output, re.MULTILINE)
    assert deliveries == ["Serialization", "Indeterminate", "Indeterminate"]


def test_or_timeout_is_unknown_by_default(start_host):
    assert start_host(spring("--style=or-timeout")).timeout(has_layer=True) == LEFT_UNKNOWN


def test_async_timeout_behind_the_gateway_is_unknown_by_default(start_host, tmp_path):
    host = start_host(spring(*ASYNC, "--middleware=false"))
    gateway = Cluster(tmp_path, host.url, 1)

    def pay(key):
        headers = {"authorization": "Bearer alice", "idempotency-key": key}
        return http.post(gateway.gateway + host.path, json={"id": key}, headers=headers)

    host.pay = pay
    try:
        gateway.start()
        assert host.timeout(has_layer=True) == LEFT_UNKNOWN
        host.path = "/money"
        assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    finally:
        gateway.kill(*gateway.nodes)
