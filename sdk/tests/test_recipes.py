"""Runs the queue recipes with their real workers on Redis."""

import json
import os
import re
import subprocess
import sys
import time
import tomllib
from collections import Counter
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import celery
import oncegate
import pytest
import redis
from harness import APP, HERE, TIMEOUT, Cluster, Server, free_ports, wait_for

QUEUES = HERE.parent / "examples/queues"

# Each transfer's amount selects the provider's responses.
PAID, DECLINED, LIMITED, CRASHED, INVALID = AMOUNTS = range(5)
RESPONSES = {
    PAID: [(200, [], "paid")],
    DECLINED: [(402, [], "no funds")],
    LIMITED: [(429, [], ""), (200, [], "paid")],
    CRASHED: ["fail", (503, [], ""), (200, [], "paid")],
    INVALID: [(400, [], "no such account")],
}
CALLS = {amount: len(responses) for amount, responses in RESPONSES.items()}


class Provider(Server):
    def __init__(self):
        self.calls = Counter()
        self.keys = set()
        self.before_response = lambda: None
        super().__init__()

    def respond(self, request, body):
        amount = json.loads(body)["amount"]
        self.calls[amount] += 1
        self.keys.add(request.headers["idempotency-key"])
        self.before_response()
        return RESPONSES[amount][min(self.calls[amount], CALLS[amount]) - 1]


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(TIMEOUT)
            finally:
                process.kill()


@pytest.fixture
def provider():
    with closing(Provider()) as server:
        yield server


@pytest.fixture
def env(cluster, provider, databases, tmp_path):
    port = str(next(free_ports()))
    url = f"redis://127.0.0.1:{port}"

    def is_up():
        try:
            return redis.Redis.from_url(url).ping()
        except redis.ConnectionError:
            return False

    with running("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", cwd=tmp_path):
        wait_for(is_up)
        yield os.environ | {
            "DATABASE_URL": databases.create("postgresql"),
            "REDIS_URL": url,
            "PROVIDER_URL": provider.url,
            "ONCEGATE_URLS": ",".join(cluster.endpoints),
            "ONCEGATE_API_KEY": "dev",
        }


@pytest.fixture
def transfers(key):
    """Each transfer twice in a row, so that the copies overlap."""
    return [{"id": int(key[:12], 16) + it, "amount": it} for it in AMOUNTS for _ in range(2)]


def test_celery(env, provider, transfers):
    app = celery.Celery(broker=env["REDIS_URL"], backend=env["REDIS_URL"])

    def run(transfers):
        sent = [app.send_task("celery_tasks.transfer", (*it.values(),)) for it in transfers]
        results = [it.get(TIMEOUT, propagate=False) for it in sent]
        return [it if isinstance(it, str) else type(it).__name__ for it in results]

    worker = "-m celery --app celery_tasks worker --concurrency 2 --without-mingle"
    with app, running(sys.executable, *worker.split(), cwd=QUEUES, env=env):
        outcomes = run(transfers)
        assert outcomes == ["paid"] * 2 + ["Declined"] * 2 + ["paid"] * 4 + ["Declined"] * 2
        assert run([transfers[0] | {"amount": DECLINED}]) == ["KeyReusedError"]
    assert (provider.calls, len(provider.keys)) == (CALLS, len(AMOUNTS))


def add_bullmq_jobs(env, transfers):
    producer = """
        const queue = new (require("bullmq").Queue)("transfers", {
            connection: { url: process.env.REDIS_URL },
        });
        const jobs = JSON.parse(process.argv[1]);
        queue.addBulk(jobs.map((data) => ({ name: "transfer", data, opts: { attempts: 3 } })))
            .then(() => queue.close());
    """
    command = ["node", "--input-type=commonjs", "--eval", producer, json.dumps(transfers)]
    subprocess.run(command, cwd=APP, env=env, check=True, timeout=TIMEOUT)


def test_bullmq_drains_on_sigterm(env, provider, key):
    add_bullmq_jobs(env, [{"id": key, "amount": PAID}])
    with running("node", "bullmq-worker.js", cwd=APP, env=env) as worker:
        provider.before_response = worker.terminate
        assert worker.wait(TIMEOUT) == 0
    assert redis.Redis.from_url(env["REDIS_URL"]).zcard("bull:transfers:completed") == 1


def test_bullmq(env, provider, transfers):
    add_bullmq_jobs(env, transfers)
    store = redis.Redis.from_url(env["REDIS_URL"], decode_responses=True)

    def finished(state):
        return sorted(map(int, store.zrange(f"bull:transfers:{state}", 0, -1)))

    with running("node", "bullmq-worker.js", cwd=APP, env=env) as worker:
        wait_for(lambda: len(finished("completed") + finished("failed")) == len(transfers))
    assert worker.returncode == 0
    results = [store.hget(f"bull:transfers:{n}", "returnvalue") for n in finished("completed")]
    assert (finished("completed"), results) == ([1, 2, 5, 6, 7, 8], ['"paid"'] * 6)
    reasons = [store.hget(f"bull:transfers:{n}", "failedReason") for n in finished("failed")]
    assert [it.split(":")[0] for it in reasons] == ["no funds"] * 2 + ["no such account"] * 2
    assert (provider.calls, len(provider.keys)) == (CALLS, len(AMOUNTS))


def test_bullmq_jobs_and_pg_rows_are_typescript_results(env):
    command = ["node", "--test-reporter=spec", "library-result-checks.js"]
    subprocess.run(command, cwd=APP, env=env, check=True, timeout=TIMEOUT)


def test_batch_consumer(env, provider, transfers):
    store = redis.Redis.from_url(env["REDIS_URL"], decode_responses=True)
    invalid = ["{", '{"id": 1.5, "amount": 0}', '{"id": "", "amount": 0}']
    for body in [*map(json.dumps, transfers), *invalid]:
        store.xadd("transfers", {"body": body})

    def dead():
        return sorted(fields["body"] for _, fields in store.xrange("transfers:dead"))

    with running(sys.executable, "batch_consumer.py", cwd=QUEUES, env=env):
        wait_for(lambda: len(dead()) >= 3 and not store.xpending("transfers", "workers")["pending"])
    assert dead() == sorted(invalid)
    assert (provider.calls, len(provider.keys)) == (CALLS, len(AMOUNTS))


def test_batch_consumer_drains_on_sigterm(env, provider, key):
    store = redis.Redis.from_url(env["REDIS_URL"])
    for number in range(15):
        store.xadd("transfers", {"body": json.dumps({"id": f"{key}-{number}", "amount": PAID})})

    with running(sys.executable, "batch_consumer.py", cwd=QUEUES, env=env) as consumer:
        provider.before_response = consumer.terminate
        assert consumer.wait(TIMEOUT) == 0
    assert (provider.calls[PAID], store.xpending("transfers", "workers")["pending"]) == (10, 0)
    assert not store.xlen("transfers:dead")


def test_batch_consumer_passes_failing_transfers(env, provider, key, monkeypatch):
    """Each batch of failures outlasts the delay of a redelivery, so one is always due."""

    def respond(request, body):
        amount = json.loads(body)["amount"]
        if amount != CRASHED:
            return Provider.respond(provider, request, body)
        time.sleep(0.11)
        return 503, [], ""

    monkeypatch.setattr(provider, "respond", respond)
    store = redis.Redis.from_url(env["REDIS_URL"])
    for number, amount in enumerate([CRASHED] * 10 + [LIMITED] + [PAID] * 5):
        store.xadd("transfers", {"body": json.dumps({"id": f"{key}-{number}", "amount": amount})})

    with running(sys.executable, "batch_consumer.py", cwd=QUEUES, env=env):
        wait_for(lambda: provider.calls == {LIMITED: 2, PAID: 5})


@pytest.mark.parametrize(
    "path",
    ["docs/journal/queues.md", "docs/guides/workers.md", "sdk/examples/queue-worker/policy.toml"],
)
def test_policy_of_a_recipe_outlasts_its_broker(path):
    text = (HERE.parents[1] / path).read_text()
    policies = re.findall("```toml\n(.*?)```", text, re.DOTALL) or [text]
    operations = [it for policy in policies for it in tomllib.loads(policy)["operation"]]
    [paying] = [it for it in operations if it["name"] in ("transfers", "payouts")]
    assert paying["money"] and int(paying["retention"].removesuffix("d")) >= 30


def test_operator_passes_a_stuck_message(
    cluster: Cluster, env: dict[str, str], provider: Provider, key: str, tmp_path: Path
) -> None:
    """The provider's first response to this transfer leaves it unfinished."""
    body = json.dumps({"id": key, "amount": LIMITED})
    program = f"import batch_consumer; print(*batch_consumer.process([{body!r}]))"

    def deliver() -> str:
        command = [sys.executable, "-c", program]
        output = subprocess.check_output(command, cwd=QUEUES, env=env, timeout=TIMEOUT, text=True)
        return output.strip()

    assert deliver() == "redeliver"

    def records(*arguments: str) -> str:
        command = [os.environ["ONCEGATE_BINARY"], "records", *arguments]
        access = {"ONCEGATE_API": cluster.endpoints[0], "ONCEGATE_TOKEN": "dev-admin"}
        return subprocess.check_output(command, env=access, timeout=TIMEOUT, text=True)

    record = json.loads(records("show", key, "--json"))
    result = tmp_path / "result.json"
    result.write_text('{"status":200,"json":"refused"}')
    target = [f"--record={record['record']}", f"--fence={record['fence']}"]
    records("resolve", *target, f"--completed={result}", "--reason=the account is closed")
    assert (deliver(), provider.calls[LIMITED]) == ("acknowledge", 1)


def test_a_worker_cannot_succeed_past_its_open_journal(cluster, journal, key):
    def interrupted(grant):
        journal.begin(grant).call("transfer", int)

    with oncegate.Client(cluster.endpoints, "dev") as client:
        with pytest.raises(ValueError):
            client.run("transfers", key, 1, interrupted, journal=journal)
        with pytest.raises(oncegate.OncegateError):
            client.run("transfers", key, 1, lambda _: "already paid", journal=journal)
    assert cluster.record("transfers", key)["state"] == "indeterminate"


def test_regrouped_webhook_batches(cluster, key):
    guide = (HERE.parents[1] / "docs/guides/webhooks.md").read_text()
    calls = Counter()

    def handle(event):
        calls[event["name"]] += 1
        if event["name"] == "b" and calls["b"] == 1:
            raise oncegate.NothingSent("the database is down")

    with oncegate.Client(cluster.endpoints, "dev") as client:
        recipe = {"client": client, "handle": handle}
        exec(guide.split("```python\n")[1].split("```")[0], recipe)
        batches = [[{"sg_event_id": key + it, "name": it} for it in of] for of in ("ab", "cbac")]
        assert list(map(recipe["receive"], batches)) == [503, 200]
    assert calls == {"a": 1, "b": 2, "c": 1}


def test_mollie_refund_is_handled_after_its_payment(cluster: Cluster, key: str) -> None:
    guide = (HERE.parents[1] / "docs/guides/webhooks.md").read_text().split("## Mollie")[1]
    handled: list[str] = []
    paid = {"id": f"tr_{key}", "status": "paid"}
    refunded = {**paid, "_embedded": {"refunds": [{"id": f"re_{key}", "status": "refunded"}]}}
    with oncegate.Client(cluster.endpoints, "dev") as client:
        recipe: dict[str, Any] = {"client": client, "handle": lambda it: handled.append(it["id"])}
        exec(guide.split("```python\n")[1].split("```")[0], recipe)
        assert list(map(recipe["receive"], [paid, paid, refunded, refunded])) == [200] * 4
    assert handled == [f"tr_{key}", f"re_{key}"]
