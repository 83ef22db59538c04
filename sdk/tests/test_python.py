"""What only the Python package has, and the example."""

import asyncio
import multiprocessing
import subprocess
import sys
import threading

import oncegate
import pytest
from harness import HERE, TIMEOUT, wait_for
from oncegate.asgi import IdempotencyMiddleware
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.testclient import TestClient


@pytest.fixture
def client(cluster):
    with oncegate.Client(cluster.endpoints, api_key="dev") as client:
        yield client


def test_decorator(client, key):
    threads = []

    @client.idempotent("jobs", key=lambda order, amount: order, lease=30)
    def pay(order, amount=5):
        threads.append(threading.current_thread())
        return amount, oncegate.current_grant().attempt_no

    assert pay(key) == pay(amount=5, order=key) == [5, 1]
    assert threads == [threading.current_thread()]
    with pytest.raises(oncegate.KeyReusedError) as reused:
        pay(key, 6)
    assert reused.value.problem["differs"] == ["/amount"]


def test_async_decorator(cluster, key):
    async def main():
        async with oncegate.AsyncClient(cluster.endpoints, api_key="dev") as client:

            @client.idempotent("jobs", key=lambda _: key, payload=lambda _: None)
            async def pay(delivery):
                return delivery, oncegate.current_grant().attempt_no

            assert await pay("first") == await pay("second") == ["first", 1]

    asyncio.run(main())


def test_async_client_outlives_its_event_loops(cluster, key):
    client = oncegate.AsyncClient(cluster.endpoints, api_key="dev")
    for n in range(4):
        job = client.run("jobs", f"{key}-{n}", n, lambda grant, n=n: asyncio.sleep(0, n))
        assert asyncio.run(job) == n
    asyncio.run(client.aclose())


def test_middleware_around_starlettes_error_page(cluster, client, key):
    """`TestClient` also starts an event loop for each request."""

    def refuse(grant=None):
        raise oncegate.NothingSent

    def handle(request):
        return PlainTextResponse(steps.pop(0)())

    def post(key):
        return http.post("/", headers={"idempotency-key": key}).status_code

    steps = [refuse, lambda: "paid", lambda: client.run("inner", key, 1, refuse)]
    app = Starlette()
    app.add_route("/", handle, methods=["POST"])
    shared = oncegate.AsyncClient(cluster.endpoints, api_key="dev")
    wrapped = IdempotencyMiddleware(app, shared, caller=lambda scope: "alice")
    http = TestClient(wrapped, raise_server_exceptions=False)
    assert [post(key) for _ in range(3)] == [503, 200, 200]
    assert [post(key + "2") for _ in range(2)] == [500, 500]
    assert not steps
    asyncio.run(shared.aclose())


def test_cancelled_claim_is_released(client, proxy, key):
    is_granted, is_cancelled = threading.Event(), threading.Event()
    proxy.loses = lambda path: is_granted.set() or not is_cancelled.wait(TIMEOUT)

    async def main():
        async with oncegate.AsyncClient(proxy.url, api_key="dev", request_timeout=30) as other:
            task = asyncio.create_task(other.run("jobs", key, 1, asyncio.sleep))
            await asyncio.to_thread(is_granted.wait)
            task.cancel()
            await asyncio.wait([task])
            is_cancelled.set()

    asyncio.run(main())
    assert client.run("jobs", key, 1, lambda grant: "ran") == "ran"


def test_nothing_sent_releases_only_the_innermost_key(client, key):
    def refuse(grant):
        raise oncegate.NothingSent

    with pytest.raises(oncegate.NothingSent):
        client.run("outer", key, 1, lambda grant: client.run("inner", key, 1, refuse))
    assert client.run("inner", key, 1, lambda grant: "ran") == "ran"
    with pytest.raises(oncegate.IndeterminateError):
        client.run("outer", key, 1, lambda grant: "again")


def test_interrupted_batch_releases_items_that_did_not_start(client, key):
    items = [(f"{key}-{n}", n) for n in range(5)]
    with pytest.raises(SystemExit):
        client.run_batch("jobs", items, lambda grant, n: sys.exit())
    assert client.run_batch("jobs", items, lambda grant, n: "ran").count("ran") == 4


def test_forked_child_uses_the_parents_client(client, key):
    client.run("parent", key, 1, lambda grant: None)
    args = ("child", key, 1, lambda grant: "child")
    child = multiprocessing.get_context("fork").Process(target=client.run, args=args, daemon=True)
    child.start()
    wait_for(lambda: child.exitcode == 0)
    assert client.run("child", key, 1, lambda grant: "parent") == "child"


def test_queue_worker_example(cluster):
    demo = [sys.executable, HERE.parent / "examples/queue-worker/demo.py", *cluster.endpoints]
    output = subprocess.check_output(demo, text=True, timeout=TIMEOUT)
    assert "B: the database rejected fence" in output
    assert output.endswith("balance: 1200, queued messages: 0\n")
