"""The TypeScript library in real hosts. Finer assertions are in sdk/typescript/test."""

import subprocess

import pytest
from harness import APP, TIMEOUT
from host_harness import LEFT_UNKNOWN, PAID_ONCE

SHOP = "hosted-shop.js"
DENO = [APP / "deno", "run", "--allow-all", "--no-lock", "--node-modules-dir=manual"]
PLAIN_HOSTS = {
    "serverless-http": ["node", SHOP, "serverless-http"],
    "serverless-http 3": ["node", SHOP, "serverless-http3", "express4"],
    "serverless-express": ["node", SHOP, "@codegenie/serverless-express"],
    "serverless-express with express 4": [
        "node",
        SHOP,
        "@codegenie/serverless-express",
        "express4",
    ],
    "hono": ["node", SHOP, "hono"],
    "cluster": ["node", SHOP, "cluster"],
    "bun": [APP / "bun", "--no-install", SHOP, "plain"],
    "deno": [*DENO, SHOP, "plain"],
}
LAYERS = ["timeout-before", "timeout-after", "timeout-before express4", "socket-timeout", "nest"]


def node(*arguments):
    subprocess.run(
        ["node", "--test-reporter=spec", *arguments], cwd=APP, check=True, timeout=TIMEOUT
    )


def test_a_timeout_layer_and_a_shutdown(start_host):
    host = start_host(["node", SHOP, "timeout-before"], cwd=APP)
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    assert host.shutdown() == PAID_ONCE


def test_adapters_and_pending_claims(cluster):
    node("middleware-checks.js", cluster.endpoints[0])


def test_frameworks_behind_express(cluster):
    node("mounted-checks.js", cluster.endpoints[0])


def test_results_and_failed_providers():
    node("result-checks.js")


def test_bundles(cluster):
    node("bundle-checks.js", cluster.endpoints[0])


@pytest.mark.on_demand
@pytest.mark.parametrize("name", PLAIN_HOSTS)
def test_host(start_host, name):
    quiet = {"DENO_NO_UPDATE_CHECK": "1", "DO_NOT_TRACK": "1"}
    host = start_host(PLAIN_HOSTS[name], cwd=APP, env=quiet)
    assert host.retry() == PAID_ONCE
    assert host.another_body() == PAID_ONCE
    assert host.timeout() == PAID_ONCE
    assert host.shutdown() == PAID_ONCE


@pytest.mark.on_demand
def test_koa_drops_the_body_once_the_client_has_left(start_host):
    host = start_host(["node", SHOP, "koa"], cwd=APP)
    assert host.retry() == host.another_body() == PAID_ONCE
    assert host.shutdown() == LEFT_UNKNOWN
    # The payment may end before the server has noticed the disconnect.
    assert host.timeout() in (PAID_ONCE, LEFT_UNKNOWN)


@pytest.mark.on_demand
@pytest.mark.parametrize("layer", LAYERS)
def test_timeout_layer(start_host, layer):
    host = start_host(["node", SHOP, *layer.split()], cwd=APP)
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    assert host.retry() == PAID_ONCE
    assert host.another_body() == PAID_ONCE
    assert host.shutdown() == PAID_ONCE
