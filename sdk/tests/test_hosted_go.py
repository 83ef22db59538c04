"""The Go middleware with timeout layers and in AWS Lambda. The application is in go/hosted."""

import os
import subprocess
import uuid
from pathlib import Path

import pytest
from harness import TIMEOUT, wait_for
from host_harness import LEFT_UNKNOWN, PAID_ONCE, SHORT_TIMEOUT_MS

APPLICATION = Path(os.environ["GO_DRIVER"]).with_name("go-hosted")
CANCELS = {"CANCELS_CALLS": "1"}
on_demand = pytest.mark.on_demand


def test_late_success_is_stored_behind_gins_timeout(start_host):
    assert start_host([APPLICATION, "gin-outside"]).timeout(has_layer=True) == PAID_ONCE


def test_gin_handler_that_gives_up_in_silence_has_not_succeeded(start_host):
    host = start_host([APPLICATION, "gin-deadline"], env=CANCELS)
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN


def test_close_waits_for_a_handler_that_has_outlived_its_response(start_host):
    host = start_host([APPLICATION, "timeout-handler-outside"])
    host.start(SHORT_TIMEOUT_MS)
    key = uuid.uuid4().hex
    with host.provider.holding(key):
        # On a busy machine, the layer may give up before the handler has begun.
        wait_for(lambda: host.pay(key).status_code and host.provider.effects[key])
        host.process.terminate()
        with pytest.raises(subprocess.TimeoutExpired):
            host.process.wait(0.5)
    assert host.process.wait(TIMEOUT) == 0
    host.start()
    assert host.counts(key) == PAID_ONCE


@on_demand
@pytest.mark.parametrize(
    ("name", "path", "after_timeout"),
    [
        ("timeout-handler-outside", "/pay", PAID_ONCE),
        ("timeout-handler-inside", "/pay", LEFT_UNKNOWN),
        ("gin-outside", "/pay", PAID_ONCE),
        ("gin-wrapped", "/pay", PAID_ONCE),
        ("gin-inside", "/money", LEFT_UNKNOWN),
        ("chi-outside", "/pay", PAID_ONCE),
        ("chi-inside", "/pay", PAID_ONCE),
        ("echo-outside", "/pay", PAID_ONCE),
        ("echo-inside", "/pay", PAID_ONCE),
        ("lambda", "/pay", PAID_ONCE),
    ],
)
def test_host_pays_once(start_host, name, path, after_timeout):
    host = start_host([APPLICATION, name], path=path)
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    assert host.timeout(has_layer=name != "lambda") == after_timeout


@on_demand
@pytest.mark.parametrize(
    "name",
    [
        "timeout-handler-outside",
        "gin-outside",
        "chi-outside",
        "chi-inside",
        "echo-outside",
        "echo-inside",
    ],
)
def test_call_that_a_timeout_cancels_is_not_repeated(start_host, name):
    assert start_host([APPLICATION, name], env=CANCELS).timeout(has_layer=True) == LEFT_UNKNOWN


@on_demand
def test_gins_timeout_inside_is_unknown_by_default(start_host):
    assert start_host([APPLICATION, "gin-inside"]).timeout(has_layer=True) == LEFT_UNKNOWN
