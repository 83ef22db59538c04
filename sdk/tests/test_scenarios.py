"""The scenarios that every client must pass against a cluster."""

import json
import socket
from base64 import b64decode, b64encode
from contextlib import closing
from datetime import datetime, timedelta
from signal import SIGCONT, SIGSTOP, SIGTERM

import pytest
from harness import DRIVERS, WORKER, LossyProxy, digest_form, http, run_batch, wait_for

pytestmark = pytest.mark.parametrize("language", DRIVERS)

PAID = {"result": "paid"}
DECLINED = {"type": "CardDeclined", "message": "Zoë has no funds", "data": {"code": 51}}
ERROR_HEADERS = [["content-type", "application/vnd.oncegate.error+json-seq"]]


def test_lost_response(spawn, proxy, key):
    proxy.loses = lambda path: proxy.paths.count(path) == 1
    worker = spawn([proxy.url])
    worker.begin(key)
    assert worker.ask("nothing sent") == {"error": "NothingSent"}
    worker.begin(key)
    assert worker.ask("paid") == worker.run(key) == PAID
    assert all(proxy.paths.count(path) > 1 for path in ("", "/release", "/complete"))


def test_grant_that_never_arrived_is_released_by_the_next_run(cluster, spawn, proxy, key):
    proxy.loses = lambda path: True
    worker = spawn([proxy.url], timeout=3)

    def expired_record():
        assert worker.run(key, "short") == {"error": "Unavailable"}
        record = cluster.record("short", key)
        return record.get("state") == "indeterminate" and record

    expired = wait_for(expired_record)
    proxy.loses = lambda path: False
    assert wait_for(lambda: worker.run(key, "short").get("fence")) > expired["fence"]


def test_grant_that_never_arrived_is_released_in_the_background(cluster, spawn, proxy, key):
    proxy.loses = lambda path: True
    worker = spawn([proxy.url], timeout=3)
    wait_for(lambda: worker.run(key) == {"error": "Unavailable"} and proxy.grants)
    proxy.loses = lambda path: False
    successor = spawn()
    wait_for(lambda: "fence" in successor.run(key))


def test_release_is_retried_in_the_background(spawn, proxy, key):
    worker = spawn([proxy.url], timeout=3)
    wait_for(lambda: "fence" in worker.run(key))
    proxy.drops = lambda path: True
    assert worker.ask("nothing sent") == {"error": "NothingSent"}
    proxy.drops = lambda path: False
    successor = spawn()
    wait_for(lambda: "fence" in successor.run(key))


def test_silent_endpoint(cluster, spawn, key):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        worker = spawn([f"http://127.0.0.1:{silent.getsockname()[1]}", *cluster.endpoints])
        worker.begin(key)
        assert worker.ask("paid") == PAID


def test_worker_killed(cluster, spawn, key):
    first, second, successor = spawn(), spawn(), spawn()
    first.begin(key, "short")
    fence = second.begin(key, "payouts")
    first.close()
    second.close()
    cluster.wait_state("short", key, "indeterminate")
    assert successor.run(key, "short") == {"error": "Indeterminate"}
    cluster.wait_state("payouts", key, "claimable")
    assert successor.begin(key, "payouts") > fence
    assert successor.ask("paid") == PAID


def test_worker_paused_past_its_lease(cluster, spawn, key):
    late, overtaken, successor = spawn(), spawn(), spawn()
    late.begin(key, "short")
    fence = overtaken.begin(key, "payouts")
    for worker in (late, overtaken):
        worker.process.send_signal(SIGSTOP)
    cluster.wait_state("short", key, "indeterminate")
    cluster.wait_state("payouts", key, "claimable")
    assert successor.begin(key, "payouts") > fence
    assert successor.ask("paid") == PAID
    for worker in (late, overtaken):
        worker.send("report")
        worker.process.send_signal(SIGCONT)
        assert worker.next()["lost"]
    assert late.ask("paid") == late.run(key, "short") == PAID
    assert overtaken.ask("paid again") == {"error": "LeaseLost"}
    assert overtaken.run(key, "payouts") == PAID


def test_renewal(cluster, spawn, key):
    single, batch = spawn(), spawn()
    single.begin(key, "renewed")
    assert "fence" in batch.ask({"operation": "renewed", "items": [[key + "2", "ask"]]})

    def held(key):
        record, time = cluster.wait_state("renewed", key, "claimed"), datetime.fromisoformat
        return time(record["lease_until"]) - time(record["granted_at"])

    # By this renewal, the first lease would have been reported as lost.
    wait_for(lambda: min(held(key), held(key + "2")) > timedelta(seconds=12 + 12 - 1.25))
    assert not single.ask("report")["lost"]
    assert not batch.ask("report")["lost"]


def test_worker_cut_off(spawn, proxy, key):
    worker = spawn([proxy.url], timeout=5)
    wait_for(lambda: "fence" in worker.run(key, "short"))
    proxy.loses = lambda path: True
    assert worker.ask("await loss")["lost"]
    assert worker.ask("paid") == {"error": "NotRecorded"}


def test_invalid_calls(spawn, key):
    assert spawn(api_key="wrong").run(key) == {"error": "Rejected"}
    worker = spawn()
    assert worker.run("") == worker.run(key, payload="x" * 3_000_000) == {"error": "Rejected"}


def test_refused_connection_is_named(spawn, key):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        assert address in wait_for_cause(spawn([f"http://{address}"], timeout=2), key, "refused")


def test_private_ca(cluster, spawn, certificates, key):
    with closing(LossyProxy(cluster.endpoints[0], certificates)) as proxy:
        wait_for_cause(spawn([proxy.url], timeout=2), key, "certificat")
        worker = spawn([proxy.url], ca=certificates / "ca.pem")
        worker.begin(key)
        assert worker.ask("paid") == PAID


def wait_for_cause(worker, key, cause):
    """Repeats a call, because a busy machine can use up its short timeout before the first try."""
    for n in range(10):
        outcome = worker.run(f"{key}-{n}", detailed=True)
        assert outcome["error"] == "Unavailable"
        if cause in outcome["message"].lower():
            return outcome["message"]
    pytest.fail(outcome["message"])


def test_keys_are_sent_in_the_shared_encoding(cluster, spawn, key):
    worker, number = spawn(), -int(key[:15], 16)
    sent = [(number, str(number)), (f"{key} %C3%A9\\", f"{key} %C3%A9\\")]
    hashed = [f"{key} Zoë 💸", f"{key}\n", f'["{key}","é"]', digest_form(key)]
    for given, expected in [*sent, *((it, digest_form(it)) for it in hashed)]:
        worker.begin(given)
        assert worker.ask("paid") == PAID
        cluster.wait_state("jobs", expected, "completed")


def test_natural_key_is_sent_unchanged(cluster, spawn, key):
    worker, natural, payload = spawn(), f' ["{key} Zoë"]', {"id": f"{key} Zoë"}
    worker.begin(natural, "POST /natural", payload)
    assert worker.ask({"final": DECLINED}) == {"error": "Final"}
    assert worker.run(natural, "POST /natural", payload) == {"error": "Final"}
    cluster.wait_state("POST /natural", natural, "completed")


def test_final_error_is_stored_in_the_shared_format(cluster, spawn, key):
    worker = spawn()
    worker.begin(key)
    assert worker.ask({"final": DECLINED}) == {"error": "Final"}
    response = cluster.wait_state("jobs", key, "completed")["revisions"][0]["response"]
    assert (response["status"], response["headers"]) == (200, ERROR_HEADERS)
    body = b64decode(response["body_base64"])
    assert (body[:1], body[-1:]) == (b"\x1e", b"\n")
    assert json.loads(body[1:]).items() >= DECLINED.items()


def test_records_of_other_clients_are_replayed(cluster, spawn, key):
    def error(document):
        body = b64encode(b"\x1e%s\n" % json.dumps(document).encode()).decode()
        return {"status": 200, "headers": ERROR_HEADERS, "body_base64": body}

    def post(path, body):
        url = f"{cluster.endpoints[0]}/v1/claims{path}"
        return wait_for(lambda: (it := http.post(url, json=body, headers=WORKER)).is_success and it)

    final = {"error": "Final", "replayed": True}
    short = {"type": "Short", "message": ""}
    records = [
        ({"status": 200, "json": DECLINED}, {"result": DECLINED, "replayed": True}),
        ({"status": 402, "json": "declined"}, {"result": "declined", "replayed": True}),
        (error(DECLINED), final | DECLINED),
        (error(short | {"unknown": 1}), final | short | {"data": None}),
        (error(["not an error"]), {"error": "NotReplayable"}),
    ]
    worker, payload = spawn(), {"to": "Zoë", "amounts": [1, 2.5, None]}
    for n, (response, expected) in enumerate(records):
        name = {"operation": "jobs", "key": f"{key}-{n}"}
        grant = post("", name | {"payload": payload, "attempt": "1"}).json()
        proof = name | {"fence": grant["fence"], "token": grant["token"]}
        post("/complete", proof | {"response": response})
        assert worker.run(name["key"], payload=payload, detailed=True).items() >= expected.items()


def test_batch(spawn, proxy, key):
    proxy.loses = lambda path: proxy.paths.count(path) == 1
    worker = spawn([proxy.url])
    items = [(f"{key}-{n}", n) for n in range(300)]
    results = [{"result": n} for n in range(300)]
    assert run_batch(worker, items) == (300, results)
    assert run_batch(worker, items) == (0, results)
    assert set(proxy.paths) - {"/batch/renew"} == {"/batch", "/batch/complete"}
    assert proxy.paths.count("/batch") < 300
    assert run_batch(worker, []) == (0, [])


@pytest.mark.parametrize(("count", "block_ms"), [(128, 50), (2, 5500)])
def test_blocking_items_start_only_under_a_live_lease(spawn, key, count, block_ms):
    items = [(f"{key}-{n}", {"block_ms": block_ms}) for n in range(count)]
    assert run_batch(spawn(), items, "short") == (count, [{"result": {"lost": False}}] * count)


def test_sigterm_releases_items_that_did_not_start(spawn, language, key):
    if language not in ("python", "typescript"):
        pytest.skip("the application handles signals, and cancels the batch")
    worker, items = spawn(), [(f"{key}-{n}", {"block_ms": 200}) for n in range(20)]
    assert worker.ask({"operation": "jobs", "items": items}) == worker.next() == "executed"
    worker.process.send_signal(SIGTERM)
    finished = 2 + len(list(iter(worker.next, "exited")))
    assert worker.process.wait() == -SIGTERM
    executions, outcomes = run_batch(spawn(), items)
    # Python interrupts the item that is running.
    interrupted = outcomes.count({"error": "Indeterminate"})
    assert interrupted <= 1 and outcomes.count({"result": {"lost": False}}) == 20 - interrupted
    assert finished < 20 and finished + executions in (20 - interrupted, 20)
