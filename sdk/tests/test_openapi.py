"""Checks real responses against /openapi.json."""

import base64
import json
import socket

import pytest
import schemathesis
from harness import ADMIN, EXHAUSTIVE, HERE, TIMEOUT, WORKER, Cluster, http, wait_for
from hypothesis import HealthCheck, Phase, given, settings
from jsonschema_rs import Draft202012Validator
from schemathesis.specs.openapi import checks

CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
# Generated input must not reconfigure the cluster or give it addresses to connect to.
NOT_GENERATED = ("POST /v1/admin/cluster", "POST /v1/admin/policy")


class Api:
    def __init__(self, url):
        self.url, self.succeeded = url, set()
        self.document = http.get(f"{url}/openapi.json").json()
        self.schema = schemathesis.openapi.from_dict(self.document)
        self.operations = {it.ok().label: it.ok() for it in self.schema.get_all_operations()}

    def send(self, case, headers=None):
        headers = headers or (ADMIN if "/admin/" in case.path else WORKER)
        response = case.call(base_url=self.url, headers=headers, timeout=TIMEOUT)
        case.validate_response(response, checks=CHECKS)
        assert response.status_code != 500, response.text
        return response

    def get(self, path, **query):
        return self.expect(self.operations[f"GET /v1/{path}"].Case(query=query))

    def post(self, path, status=200, **body):
        operation = self.operations[f"POST /v1/{path}"]
        schema = operation.definition.raw["requestBody"]["content"]["application/json"]["schema"]
        Draft202012Validator(schema | {"components": self.document["components"]}).validate(body)
        return self.expect(operation.Case(body=body, media_type="application/json"), status)

    def post_until_accepted(self, path, **body):
        operation = self.operations[f"POST /v1/{path}"]
        wait_for(lambda: self.send(operation.Case(body=body)).status_code == 200)
        self.succeeded.add(operation.label)

    def expect(self, case, status=200):
        [response] = wait_for(lambda: [it for it in [self.send(case)] if it.status_code != 503])
        assert response.status_code == status, response.text
        if status < 300:
            self.succeeded.add(case.operation.label)
        return response.json()

    def claim(self, key, operation="jobs", **fields):
        name = {"operation": operation, "key": key}
        grant = self.post("claims", 201, **name, attempt="1", payload=1, **fields)
        return name | {"fence": grant["fence"], "token": grant["token"]}


@pytest.fixture
def api(nodes, tmp_path, upstream):
    """A cluster of its own, because these tests change it."""
    nodes.kill(*nodes.nodes)
    cluster = Cluster(tmp_path, upstream.url)
    try:
        cluster.start()
        yield Api(cluster.endpoints[0])
    finally:
        cluster.kill(*cluster.nodes)


def test_generated_requests(api):
    assert api.document["openapi"].startswith("3.1.")
    api.schema.validate()
    bounded = settings(
        max_examples=15 if EXHAUSTIVE else 4,
        derandomize=True,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    for label, operation in api.operations.items():
        assert api.send(operation.Case(), {"authorization": "Bearer wrong"}).status_code == 401
        if not label.startswith(NOT_GENERATED):

            @bounded
            @given(operation.as_strategy())
            def check(case):
                api.send(case)

            check()


def test_successful_responses(api):
    """Generated requests rarely name a real grant or record, so each operation gets a valid one."""
    for calls in (claims, middleware, records, console, administration):
        calls(api)
    # These succeed only after a restore and with a fourth running node.
    impossible = {f"POST /v1/admin/cluster/{name}" for name in ("end-quarantine", "move-shard")}
    assert api.operations.keys() - api.succeeded == impossible


def claims(api):
    grant, name = api.claim("a"), {"operation": "jobs", "key": "a"}
    api.get("claims", **name)
    api.post("claims", 409, **name, attempt="2", payload=1)
    api.post("claims/renew", **grant, lease="1m")
    api.post("claims/batch/renew", items=[grant | {"lease": "1m"}])
    api.post("claims/complete", **grant, json=None)
    api.post("claims/batch/complete", items=[grant | {"json": None}, grant | {"json": 1}])
    api.post("claims/revise", **name, response={"status": 200, "headers": [["location", "/a"]]})
    api.get("claims", **name)
    retry = name | {"attempt": "2", "payload": 1}
    api.post("claims", **retry)
    api.post("claims/batch", items=[retry, retry | {"payload": 2}, *[retry | {"key": "b"}] * 2])
    api.post("claims/release", **api.claim("c"))


def middleware(api):
    request = dict(caller="ada", method="POST", target="/x", body_base64="")
    api.post("claims/http", **request, attempt="1", headers=[])
    request["headers"] = [["idempotency-key", "a"]]
    handle = api.post("claims/http", 201, **request, attempt="1")["handle"]
    api.post("claims/http/renew", handle=handle, lease="1m")
    api.post("claims/http/release", handle=handle)
    handle = api.post("claims/http", 201, **request, attempt="2")["handle"]
    api.post("claims/http/complete", handle=handle, response={"status": 200, "headers": []})
    api.post("claims/http", **request, attempt="3")
    api.get("admin/record", tenant="dev", credential="caller:ada", operation="POST /x", key="a")


def records(api):
    api.post("claims/unknown", **api.claim("d"))
    [record] = wait_for(lambda: api.get("admin/records")["records"])
    decision = {"record": record["record"], "fence": record["fence"], "reason": "checked"}
    response = {"status": 200, "json": {}}
    resolved = api.post("admin/records/resolve", **decision, verdict="completed", response=response)
    api.get("admin/record", record=record["record"])
    api.post("admin/records/forget", **decision | {"fence": resolved["fence"]})
    name = dict(tenant="dev", credential="dev", operation="short", key="e")
    api.post("admin/records/import", **name, payload=1, response=response)
    api.post("admin/records/erase", tenant="dev", reason="requested", dry_run=True)
    step = {"next": None}
    while "erasure" not in step:
        step = api.post("admin/records/erase", tenant="gone", reason="asked", after=step["next"])
    api.get("admin/records/erasure", id=step["erasure"])


def console(api):
    api.post("claims/unknown", **api.claim("f", "approved"))
    [record] = wait_for(lambda: api.get("admin/records", operation="approved")["records"])
    decision = {"record": record["record"], "reason": "checked"}
    api.post("admin/records/resolve", 202, **decision, fence=record["fence"], verdict="released")
    api.get("admin/record", record=record["record"])
    api.post("admin/records/reject", **decision)
    for path in ("whoami", "operations", "cluster/replicas", "audit", "policy/advice"):
        api.get(f"admin/{path}")
    wait_for(lambda: api.get("admin/stats")["samples"])


def repairs(api: Api) -> None:
    steps = [{"name": "a", "state": "open", "start": "1"}]
    report = base64.urlsafe_b64encode(json.dumps({"steps": steps}).encode()).decode().rstrip("=")
    grant = api.claim("h", "journaled", journal_database="a")
    api.post("claims/unknown", **grant, journal=f'blocked; database="a"; report="{report}"')
    [record] = wait_for(lambda: api.get("admin/records", operation="journaled")["records"])
    assert api.get("admin/records/steps")["groups"]
    named = {"record": record["record"], "reason": "checked"}
    api.post("admin/records/resume", **named)
    api.post("admin/records/pause", **named)
    finding = dict(step="a", start="1", verdict="happened", result_json="1")
    api.post("admin/records/decide", **named, **finding, fence=record["fence"])
    api.get("admin/record", record=record["record"])
    api.post("admin/records/accept-database", operation="journaled", database="a1", reason="moved")


def administration(api):
    api.get("admin/policy")
    passthrough = '[auth.passthrough]\ntenant = "app"\ncredentials = "stable"\n'
    reconciled = f"""
        [[operation]]
        name = "reconciled"
        match = "POST /reconciled"
        forward.key = "derived"
        reconcile.url = "{api.url}/healthz?key={{upstream_key}}"
        reconcile.found."/status" = "paid"
        reconcile.response.status = 201
        [[operation]]
        name = "journaled"
        match = "POST /journaled"
        on_unknown = "resume"
        journal = "always"
    """
    api.post("admin/policy", policy=(HERE / "policy.toml").read_text() + passthrough + reconciled)
    api.post("claims/unknown", **api.claim("g", "reconciled"))
    [record] = wait_for(lambda: api.get("admin/records", operation="reconciled")["records"])
    api.post("admin/records/lookup", record=record["record"])
    repairs(api)
    api.get("admin/policy/history")
    api.post_until_accepted("admin/policy/abandon", id=1)
    api.post_until_accepted("admin/credential", headers={"authorization": "Token a"})
    api.get("admin/cluster/digest", shard=0)
    api.get("admin/cluster/safe-to-stop")
    api.get("admin/cluster")
    # A transfer conflicts with one that the cluster has started itself.
    api.post_until_accepted("admin/cluster/transfer", shard=0, to=1)
    api.post_until_accepted("admin/cluster/drain", id=2)
    api.post_until_accepted("admin/cluster/undrain", id=2)
    api.post_until_accepted("admin/cluster/set-dead-after", dead_after_ms=600_000)
    api.post("admin/cluster/reshard", 400, shards=2, home="nowhere")
    api.post_until_accepted("admin/cluster/reshard", shards=2)
    api.post("admin/cluster/accept-clock", reason="checked")
    api.post("admin/cluster/end-quarantine", 409, reason="checked")
    api.post("admin/cluster/move-shard", 404, shard=99, to=2, **{"from": 1})
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        api.post("admin/cluster/add-node", id=4, addr=address, region="r0")
        api.post("admin/cluster/set-address", id=4, addr=address)
        api.post_until_accepted("admin/cluster/remove-node", id=4)
