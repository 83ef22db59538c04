"""Servers that close a connection after a response that did not announce it.

pytest's option -rP shows what uWSGI loses in a cold start.
"""

import os
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import ROOT, TOOLS, free_port, fresh_key, install, request, wait_for

APPS = ROOT / "tests/programs/closing"
CLIENTS = 8
WARM_UP = 64
REQUESTS = 1000
CLEANUP = 0.001


@pytest.fixture(params=["http-1", "http-4", "http-socket-1", "http-socket-4"])
def uwsgi(request, start):
    """`uwsgi(*options, cleanup=0)` starts that listener and number of processes, on a new port."""
    listener, processes = request.param.rsplit("-", 1)

    def start_uwsgi(*options, cleanup=0):
        port = free_port()
        command = [install("uwsgi") / "bin/uwsgi", f"--{listener}", f"127.0.0.1:{port}"]
        command += ["--processes", processes, "--wsgi-file", APPS / "wsgi.py", *options]
        start(command, port, {"CLEANUP_SECONDS": str(cleanup)})
        wait_for(lambda: get(port).status == 200)
        return port

    return start_uwsgi


@pytest.fixture
def uvicorn(start):
    subprocess.run([ROOT / "scripts/ci/test-tools.sh", "fastapi"], check=True)
    port = free_port()
    command = [TOOLS / "fastapi/bin/uvicorn", "--app-dir", APPS, "--port", port, "receipts:app"]
    start(command, port)
    return port


def get(port):
    return request(port, path="/orders")


def failures(send, inputs):
    """The inputs whose request fails, each with its response."""
    with ThreadPoolExecutor(CLIENTS) as clients:
        return {it: got for it, got in zip(inputs, clients.map(send, inputs)) if got.status != 200}


def losses(gate, count):
    """Sends `count` keyed POSTs and as many GETs, and counts the failures and the blocked keys."""
    posts = failures(lambda key: gate.post("/orders", key), [fresh_key() for _ in range(count)])
    gets = failures(lambda _: get(gate.port), range(count))
    lost = Counter(f"POST {it.status} {it.code}" for it in posts.values())
    lost.update(f"GET {it.status} {it.code}" for it in gets.values())
    retries = [gate.post("/orders", key) for key in posts]
    lost.update("blocked keys" for it in retries if it.code == "outcome-indeterminate")
    return dict(lost)


# Without cleanup, the close usually arrives before the connection can be reused.
@pytest.mark.parametrize("cleanup", [0, CLEANUP], ids=["prompt", "delayed"])
def test_uwsgi_loses_nothing_after_a_warm_up(gateway, uwsgi, cleanup):
    gate = gateway(uwsgi(cleanup=cleanup))
    print(f"cold start, {WARM_UP} POSTs and {WARM_UP} GETs: lost {losses(gate, WARM_UP)}")
    lost = losses(gate, REQUESTS)
    assert not lost, f"lost {lost}"


def test_uwsgi_loses_nothing_if_it_announces_the_close(gateway, uwsgi):
    port = uwsgi("--add-header", "Connection: close", cleanup=CLEANUP)
    lost = losses(gateway(port), REQUESTS)
    assert not lost, f"lost {lost}"


def test_the_advice_names_the_remedy_for_a_failed_background_task(gateway, uvicorn):
    gate, key = gateway(uvicorn), fresh_key()
    assert gate.post("/orders", fresh_key()).status == 201
    assert gate.post("/orders", key).status == 502
    assert gate.post("/orders", key).code == "outcome-indeterminate"
    command = [os.environ["ONCEGATE_BINARY"], "policy", "advice"]
    command += ["--api", f"http://127.0.0.1:{gate.api_port}"]
    command += ["--token-file", gate.log.parent / f"data-{gate.port}/admin.token"]
    wait_for(lambda: "upstream_idle_timeout" in subprocess.check_output(command, text=True), 20)


def test_a_failed_background_task_blocks_no_key_without_reuse(gateway, uvicorn):
    gate = gateway(uvicorn, upstream_idle_timeout="0s")
    keys = [fresh_key() for _ in range(5)]
    assert [gate.post("/orders", key).status for key in keys] == [201] * len(keys)
    assert all(gate.post("/orders", key).is_replay for key in keys)
