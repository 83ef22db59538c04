"""Runs the queue recipes with their real workers on Redis."""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import closing, contextmanager
from typing import Any

import celery
import oncegate
import pytest
import redis
from harness import APP, HERE, TIMEOUT, Cluster, Server, free_ports, wait_for

QUEUES = HERE.parent / "examples/queues"

# Each transfer's amount selects the provider's responses.
PAID, DECLINED, LIMITED, CRASHED = AMOUNTS = range(4)
RESPONSES = {
    PAID: [(200, [], "paid")],
    DECLINED: [(402, [], "no funds")],
    LIMITED: [(429, [], ""), (200, [], "paid")],
    CRASHED: ["fail"],
}
CALLS = {amount: len(responses) for amount, responses in RESPONSES.items()}


class Provider(Server):
    def __init__(self):
        self.calls = Counter()
        super().__init__()

    def respond(self, request, body):
        amount = json.loads(body)["amount"]
        self.calls[amount] += 1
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
def env(cluster, provider, tmp_path):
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
        assert outcomes[:6] == ["paid", "paid", "Declined", "Declined", "paid", "paid"]
        assert sorted(outcomes[6:]) == ["IndeterminateError", "RemoteProtocolError"]
        assert run([transfers[0] | {"amount": DECLINED}]) == ["KeyReusedError"]
    assert provider.calls == CALLS


def test_bullmq(env, provider, transfers):
    producer = """
        const queue = new (require("bullmq").Queue)("transfers", {
            connection: { url: process.env.REDIS_URL },
        });
        const jobs = JSON.parse(process.argv[1]);
        queue.addBulk(jobs.map((data) => ({ name: "transfer", data, opts: { attempts: 3 } })))
            .then(() => queue.close());
    """
    store = redis.Redis.from_url(env["REDIS_URL"], decode_responses=True)
    command = ["node", "--input-type=commonjs", "--eval", producer, json.dumps(transfers)]
    subprocess.run(command, cwd=APP, env=env, check=True, timeout=TIMEOUT)

    def finished(state):
        return sorted(map(int, store.zrange(f"bull:transfers:{state}", 0, -1)))

    with running("node", "bullmq-worker.js", cwd=APP, env=env) as worker:
        wait_for(lambda: len(finished("completed") + finished("failed")) == len(transfers))
    assert worker.returncode == 0
    results = [store.hget(f"bull:transfers:{n}", "returnvalue") for n in finished("completed")]
    assert (finished("completed"), results) == ([1, 2, 5, 6], ['"paid"'] * 4)
    reasons = [store.hget(f"bull:transfers:{n}", "failedReason") for n in finished("failed")]
    assert [it.split(":")[0] for it in reasons] == ["no funds"] * 2 + ["outcome-indeterminate"] * 2
    assert provider.calls == CALLS


def test_batch_consumer(env, provider, transfers):
    store = redis.Redis.from_url(env["REDIS_URL"], decode_responses=True)
    invalid = ["{", '{"id": 1.5, "amount": 0}', '{"id": "", "amount": 0}']
    for body in [*map(json.dumps, transfers), *invalid]:
        store.xadd("transfers", {"body": body})

    def dead():
        return sorted(fields["body"] for _, fields in store.xrange("transfers:dead"))

    with running(sys.executable, "batch_consumer.py", cwd=QUEUES, env=env):
        wait_for(lambda: len(dead()) >= 5 and not store.xpending("transfers", "workers")["pending"])
    assert dead() == sorted([*map(json.dumps, transfers[6:]), *invalid])
    assert provider.calls == CALLS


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
