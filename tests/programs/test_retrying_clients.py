"""Real clients lose their first response, retry by their own logic, and must get the replay.

Many of them add or change a header in a retry. An anonymous request is replayed only if the gateway
knows each such header.
"""

import json
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from harness import ROOT, TIMEOUT, Api, Gateway, fresh_key, install, request

POLICY = """
[auth.passthrough]
tenant = "app"
from = ["header:X-API-Key"]
credentials = "rotating"
"""
# The SDKs of Stripe and OpenAI also send their dummy key, which this policy does not list.
CALLERS = {"listed": {"X-API-Key": "alice"}, "anonymous": {}}

PYTHON = ["urllib3", "requests", "tenacity", "stripe", "openai", "botocore", "oncegate"]
NODE = ["got", "axios", "ky", "undici", "stripe", "openai", "aws", "oncegate"]
CLIENTS = [
    "curl",
    "go-retryablehttp",
    *(f"python-{name}" for name in PYTHON),
    *(f"node-{name}" for name in NODE),
]


class LossyBalancer(HTTPServer):
    """Relays to the gateway, and replaces the first success with `loss`: "close" or "502"."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            response = request(self.server.gateway, "POST", self.path, self.headers, body)
            self.server.exchanges.append((self.headers, response))
            if response.status != 201 or response.is_replay:
                self.answer(response.status, response.headers.items(), response.body)
            elif self.server.loss == "502":
                self.answer(502, [("content-length", 2)], b"{}")

        def answer(self, status, headers, body):
            self.send_response_only(status)
            for name, value in headers:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    def __init__(self, gateway, loss):
        self.gateway, self.loss, self.exchanges = gateway, loss, []
        super().__init__(("127.0.0.1", 0), self.Handler)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def changed_headers(self):
        """The names of the headers that differ between the first attempt and the last."""
        (first, _), (last, _) = self.exchanges[0], self.exchanges[-1]
        return {name.lower() for name in [*first, *last] if first[name] != last[name]}

    def stop(self):
        self.shutdown()
        self.server_close()


@pytest.fixture(scope="module")
def protected(tmp_path_factory):
    """An API and its gateway, which all tests share."""
    api = Api()
    gateway = Gateway(tmp_path_factory.mktemp("gateway"), api.port, POLICY)
    try:
        gateway.wait_until_ready()
        yield api, gateway
    finally:
        gateway.stop()
        api.stop()


def command(client, origin, headers):
    if client == "curl":
        lines = [f"-H{name}: {value}" for name, value in headers.items()]
        retry = ["--retry", "3", "--retry-all-errors", "--fail"]
        return ["curl", "-sS", *retry, *lines, "--json", "{}", f"{origin}/orders"]
    home = install("retrying")
    language, name = client.split("-")
    programs = {
        "python": [home / "bin/python", home / "clients.py", name],
        "node": ["node", home / "clients.mjs", name],
        "go": [home / name],
    }
    return [*programs[language], origin, json.dumps(headers)]


@pytest.mark.parametrize("caller", CALLERS)
@pytest.mark.parametrize("loss", ["close", "502"])
@pytest.mark.parametrize("client", CLIENTS)
def test_client_that_loses_its_response_gets_the_replay(
    protected, own, tmp_path, client, loss, caller
):
    api, gateway = protected
    balancer = own(LossyBalancer(gateway.port, loss))
    origin = f"http://127.0.0.1:{balancer.server_port}"
    headers = CALLERS[caller] | {"Idempotency-Key": fresh_key()}
    # No proxy, profile or credential of this machine may reach an SDK.
    env = {"PATH": os.environ["PATH"], "HOME": tmp_path, "PYTHONPATH": ROOT / "sdk/python/src"}
    env |= {"AWS_EC2_METADATA_DISABLED": "true", "PYTHONDONTWRITEBYTECODE": "1"}
    earlier = api.executions.total()

    words = command(client, origin, headers)
    result = subprocess.run(
        words, check=False, env=env, capture_output=True, text=True, timeout=TIMEOUT
    )

    assert balancer.exchanges, result.stderr
    print("changed between attempts:", client, sorted(balancer.changed_headers()))
    _, last = balancer.exchanges[-1]
    assert last.is_replay, (last.text, result.stderr)
    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout) == {"execution": 1}
    assert api.executions.total() == earlier + 1
