"""The 503, 429 and 307 that frameworks send after a handler's work do not let it run again."""

import subprocess
import textwrap
import time

import pytest
from harness import (
    MONEY,
    TENANT,
    TIMEOUT,
    TOOLS,
    documented,
    free_port,
    fresh_key,
    install,
)

GUIDE = "start/policy.md"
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
    if framework == "go-capture":
        return [apps / "capture", port]
    if framework == "drf":
        return [TOOLS / "django/bin/python", apps / "throttled.py", port]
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
    def start_shop(framework, policy, **env):
        port = free_port()
        server = start(command(framework, port), port, {"NEXT_TELEMETRY_DISABLED": "1"} | env)
        return Shop(server, gateway(port, policy))

    return start_shop


@pytest.mark.parametrize("framework", ["go", "express", "hapi", "spring"])
def test_timeout_of_one_second_blocks_the_key(shop_of, framework):
    shop = shop_of(framework, TENANT)
    codes = [shop.post("/slow").code for _ in range(2)]
    assert (shop.charges(), codes) == (1, ["outcome-unknown", "outcome-indeterminate"])


@pytest.mark.parametrize("path", ["/mail", "/summary"])
@pytest.mark.parametrize("framework", ["express", "fastify", "koa"])
def test_429_of_a_provider_does_not_repeat_a_payment(shop_of, framework, path):
    shop = shop_of(framework, MONEY)
    result = shop.fetch(path)
    assert (shop.charges(), result) == (1, "OutcomeUnknownError")


@pytest.fixture(params=["express", "drf"])
def limited_shop(request, shop_of, tmp_path):
    """Has the guide's lines, with a limit of one request in two seconds."""
    if request.param == "drf":
        method = textwrap.indent(documented(GUIDE, "python")[0], "    ")
        (tmp_path / "marking.py").write_text(f"class Marking:\n{method}")
        return shop_of("drf", MONEY, PYTHONPATH=str(tmp_path))
    lines = documented(GUIDE, "js")[0].replace("limit: 100", "limit: 1, windowMs: 2000")
    return shop_of("express", MONEY, LIMITER=lines)


def test_payment_gets_through_the_guides_rate_limiter(limited_shop):
    shop = limited_shop
    assert shop.gateway.post("/limited", fresh_key()).status == 201
    assert shop.post("/limited").status == 429
    assert (shop.fetch("/limited"), shop.charges()) == ("201", 1)


def test_429_of_the_last_admitted_request_does_not_repeat_it(limited_shop):
    result = limited_shop.fetch("/limited/mail")
    assert (limited_shop.charges(), result) == (1, "OutcomeUnknownError")


def test_payment_gets_through_the_guides_nginx_limiter(proxies, api, gateway):
    variable, header = documented(GUIDE, "nginx")[0].splitlines()
    zone = f"limit_req_zone $server_port zone=all:1m rate=20r/m;\n{variable}\n"
    location = f"limit_req zone=all; proxy_pass http://127.0.0.1:{api.port};\n{header}\n"
    port = proxies.nginx("system", f"location / {{ {location} }}", block=zone)
    front, key = gateway(port, answers_from="proxy"), fresh_key()

    assert front.post("/pay?status=429", fresh_key()).code == "outcome-unknown"
    refused = front.post("/pay", key)
    assert (refused.status, refused.code) == (503, "")
    front.wait_for(lambda: front.post("/pay", key).status == 201)
    assert api.executions[key] == 1


def test_probe_does_not_reach_a_handler_that_ignores_the_method(shop_of):
    shop = shop_of("go-capture", MONEY)
    assert shop.gateway.post("/capture/1", fresh_key()).code == "outcome-unknown"
    assert shop.post("/capture/2").status == 200
    assert shop.server.output().count("captured 2") == 1


def test_first_trial_ends_the_refusals_behind_a_proxy_that_routes_by_header(proxies, api, gateway):
    lines = ["use_backend shop if { req.hdr(authorization) -m found }", "backend shop"]
    port = proxies.haproxy("system", *lines, f"server api 127.0.0.1:{api.port}")
    front = gateway(port, answers_from="proxy")
    assert front.post("/pay?status=503", fresh_key()).code == "outcome-unknown"
    time.sleep(1)
    assert [front.post("/pay", fresh_key()).status for _ in range(3)] == [201] * 3


@pytest.mark.parametrize("policy", [TENANT, ACCOUNT], ids=["route", "account"])
@pytest.mark.parametrize("framework", ["fastapi", "next"])
def test_307_of_a_handler_is_replayed_and_followed(shop_of, framework, policy):
    shop = shop_of(framework, policy)
    # The router first redirects to the path without the slash.
    assert shop.post("/pay/").status in (307, 308)
    assert shop.post("/pay").status == 307
    results = [shop.fetch("/pay") for _ in range(2)]
    assert (shop.charges(), results) == (1, ["200", "200"])
