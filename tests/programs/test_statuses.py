"""The 503, 429 and 307 that frameworks send after a handler's work do not let it run again."""

import subprocess

import pytest
from harness import MONEY, TENANT, TIMEOUT, TOOLS, free_port, fresh_key, install

ACCOUNT = TENANT + '[defaults]\nscope = "account"\n'


def command(framework, port):
    if framework == "spring":
        arguments = install("rpc-java") / "spring_async/arguments"
        options = [f"--server.port={port}", "--server.address=127.0.0.1"]
        options += ["--spring.mvc.async.request-timeout=1s"]
        return ["java", f"@{arguments}", "shop.Shop", *options]

    apps = install("statuses")
    if framework == "go":
        return [apps / "timeout", port]
    if framework == "fastapi":
        return [TOOLS / "fastapi/bin/uvicorn", "--app-dir", apps, "--port", port, "shop:app"]
    if framework == "next":
        options = ["--hostname", "127.0.0.1", "--port", port]
        return [apps / "node_modules/.bin/next", "start", apps / "next", *options]
    return ["node", apps / "server.mjs", framework, port]


class Shop:
    """An application behind a gateway, and one key."""

    def __init__(self, server, gateway):
        self.server, self.gateway, self.key = server, gateway, fresh_key()

    def post(self, path):
        return self.gateway.post(path, self.key)

    def fetch(self, path):
        """Makes one call through the fetch wrapper, which retries and follows redirects."""
        url = f"http://127.0.0.1:{self.gateway.port}{path}"
        client = ["node", install("statuses") / "client.mjs", url, self.key]
        return subprocess.check_output(client, text=True, timeout=TIMEOUT).strip()

    def charges(self):
        return self.server.output().count(f"charged {self.key}")


@pytest.fixture
def shop_of(start, gateway):
    def start_shop(framework, policy):
        port = free_port()
        server = start(command(framework, port), port, {"NEXT_TELEMETRY_DISABLED": "1"})
        return Shop(server, gateway(port, policy))

    return start_shop


@pytest.mark.parametrize("framework", ["go", "express", "hapi", "spring"])
def test_timeout_of_one_second_blocks_the_key(shop_of, framework):
    shop = shop_of(framework, TENANT)
    codes = [shop.post("/slow").code for _ in range(2)]
    assert (shop.charges(), codes) == (1, ["outcome-unknown", "outcome-indeterminate"])


@pytest.mark.parametrize("framework", ["express", "fastify", "koa"])
def test_429_of_a_provider_does_not_repeat_a_payment(shop_of, framework):
    shop = shop_of(framework, MONEY)
    result = shop.fetch("/mail")
    assert (shop.charges(), result) == (1, "OutcomeUnknownError")


def test_payment_gets_through_a_rate_limiter(shop_of):
    shop = shop_of("express", MONEY)
    assert shop.gateway.post("/limited", fresh_key()).status == 201
    assert shop.post("/limited").status == 429
    assert (shop.fetch("/limited"), shop.charges()) == ("201", 1)


@pytest.mark.parametrize("policy", [TENANT, ACCOUNT], ids=["route", "account"])
@pytest.mark.parametrize("framework", ["fastapi", "next"])
def test_307_of_a_handler_is_replayed_and_followed(shop_of, framework, policy):
    shop = shop_of(framework, policy)
    # The router first redirects to the path without the slash.
    assert shop.post("/pay/").status in (307, 308)
    assert shop.post("/pay").status == 307
    results = [shop.fetch("/pay") for _ in range(2)]
    assert (shop.charges(), results) == (1, ["200", "200"])
