"""The scenarios that every client must pass, both against a cluster and in memory."""

import uuid
from contextlib import closing

import pytest
from harness import DRIVERS, Driver, digest_form, run_batch

PAID = {"result": "paid"}
DECLINED = {"type": "CardDeclined", "message": "Zoë has no funds", "data": {"code": 51}}


@pytest.fixture(scope="module", params=DRIVERS)
def language(request):
    return request.param


@pytest.fixture(scope="module", params=["cluster", "memory"])
def shared_worker(request, nodes, language):
    with closing(Driver(language, nodes.endpoints if request.param == "cluster" else None)) as it:
        yield it


@pytest.fixture
def worker(cluster, shared_worker):
    return shared_worker


def test_replay(worker, key):
    for n, result in enumerate([None, False, "", {"name": "Zoë 💸", "amounts": [1, 2.5]}]):
        worker.begin(f"{key}-{n}", payload=result)
        assert worker.ask(result) == worker.run(f"{key}-{n}", payload=result) == {"result": result}


def test_changed_payload(worker, key):
    worker.begin(key, payload={"amount": 1, "to": "a"})
    assert worker.ask("paid") == worker.run(key, payload={"to": "a", "amount": 1}) == PAID
    assert worker.run(key, payload={"amount": 2, "to": "a"}) == {"error": "KeyReused"}


def test_oversized_result(worker, key):
    for size in (100_000, 3_000_000):
        worker.begin(f"{key}-{size}")
        assert len(worker.ask("x" * size)["result"]) == size
        assert worker.run(f"{key}-{size}") == {"error": "NotReplayable"}


def test_a_result_that_json_cannot_hold_is_unknown(worker, key):
    worker.begin(key, detailed=True)
    outcome = worker.ask("unrecordable")
    assert outcome["error"] == "Serialization"
    assert "items[0].charge" in outcome["message"]
    assert worker.run(key) == {"error": "Indeterminate"}

    items = [(key + "a", "unrecordable"), (key + "b", "paid")]
    assert run_batch(worker, items)[1] == [{"error": "Serialization"}, PAID]
    assert run_batch(worker, items) == (0, [{"error": "Indeterminate"}, PAID])


def test_a_closed_client_claims_nothing(worker, key):
    outcome = worker.run(key, closed=True, detailed=True)
    assert outcome["error"] == "Unavailable"
    assert "closed" in outcome["message"]
    assert run_batch(worker, [(key, "paid")], closed=True) == (0, [{"error": "Unavailable"}])
    worker.begin(key)
    assert worker.ask("paid") == PAID


def test_failed_work_is_unknown(worker, key):
    worker.begin(key)
    assert worker.ask("fail") == {"error": "Work"}
    assert worker.run(key) == {"error": "Indeterminate"}


def test_batch_items_are_independent(worker, key):
    items = [(key + "a", "paid"), (key + "b", "fail"), (key + "c", "nothing sent"), ("", 1)]
    errors = [{"error": kind} for kind in ("Work", "NothingSent", "Rejected")]
    assert run_batch(worker, items) == (1, [PAID, *errors])
    items = [(key + "a", "changed"), (key + "b", "fail"), (key + "c", "paid")]
    errors = [{"error": "KeyReused"}, {"error": "Indeterminate"}]
    assert run_batch(worker, items) == (1, [*errors, PAID])
    assert run_batch(worker, [(key, "duplicate")] * 3)[0] == 1
    executions, large = run_batch(worker, [(f"{key}-{n}", "x" * 800_000) for n in range(3)])
    assert executions == 3 and all("result" in it for it in large)


def test_keys_and_payloads_are_compared_per_operation(worker, key):
    different = [True, 1, "1", [1], [1, 1], {"a": 1}, {"a": 1, "b": None}, None]
    for n, payload in enumerate(different):
        worker.begin(key, f"jobs-{n}", payload)
        assert worker.ask(n) == worker.run(key, f"jobs-{n}", payload) == {"result": n}
        assert worker.run(key, f"jobs-{n}", different[n - 1]) == {"error": "KeyReused"}
    assert worker.run(key, "jobs-1", 1.0) == {"result": 1}


def test_nothing_sent_releases_the_key(worker, key):
    fence = worker.begin(key)
    assert worker.ask("nothing sent") == {"error": "NothingSent"}
    assert worker.begin(key, payload="corrected") > fence
    assert worker.ask("paid") == PAID


def test_running_key_does_not_run_again(worker, key):
    worker.begin(key)
    # A second execution would print its fence instead.
    assert "error" in worker.ask({"nested": {"operation": "jobs", "key": key, "payload": 1}})


def test_replayed_flag(worker, key):
    worker.begin(key, payload="paid", detailed=True)
    assert worker.ask("paid") == PAID | {"replayed": False}
    assert worker.run(key, payload="paid", detailed=True) == PAID | {"replayed": True}
    outcomes = [PAID | {"replayed": True}, PAID | {"replayed": False}]
    assert run_batch(worker, [(key, "paid"), (key + "2", "paid")], detailed=True) == (1, outcomes)


def test_final_error_is_raised_again(worker, key):
    final = DECLINED | {"error": "Final"}
    worker.begin(key, detailed=True)
    assert worker.ask({"final": DECLINED}) == final | {"replayed": False}
    assert worker.run(key, detailed=True) == final | {"replayed": True}
    assert worker.run(key, payload=2) == {"error": "KeyReused"}
    items = [(key + "a", {"final": DECLINED}), (key + "b", "paid")]
    for replayed in (False, True):
        outcomes = [it | {"replayed": replayed} for it in (final, PAID)]
        assert run_batch(worker, items, detailed=True) == (int(not replayed), outcomes)


def test_oversized_final_error_keeps_its_type(worker, key):
    for size in (100_000, 3_000_000):
        worker.begin(f"{key}-{size}")
        large = {"type": "Large", "message": "é" * 300, "data": "x" * size}
        assert worker.ask({"final": large}) == {"error": "Final"}
        expected = large | {"message": "é" * 256, "data": None, "error": "Final", "replayed": True}
        assert worker.run(f"{key}-{size}", detailed=True) == expected


def test_inner_outcome_says_nothing_about_the_outer_work(worker, key):
    def run_nested(outer, inner):
        worker.begin(outer)
        return worker.ask({"nested": {"operation": "inner", "key": inner, "payload": 1}})

    for n, action in enumerate(["nothing sent", {"final": DECLINED}]):
        assert "fence" in run_nested(f"{key}-{n}", key)
        assert "error" in worker.ask(action)
        assert worker.run(f"{key}-{n}") == {"error": "Indeterminate"}
    assert "error" in run_nested(f"{key}-replay", key)
    assert worker.run(f"{key}-replay") == {"error": "Indeterminate"}


def test_integers_and_uuids_are_the_same_keys_as_their_text(worker, key):
    numbers = [int(key[:12], 16), -int(key[:15], 16), 2**63 - 1 - int(key[:12], 16)]
    text = str(uuid.UUID(key))
    pairs = [*((it, str(it)) for it in numbers), ({"uuid": text.upper()}, text)]
    for given, same in pairs:
        worker.begin(given, payload="paid")
        assert worker.ask("paid") == worker.run(same, payload="paid") == PAID
    assert run_batch(worker, [(given, "paid") for given, _ in pairs]) == (0, [PAID] * len(pairs))


def test_different_keys_never_share_a_record(worker, key):
    texts = ["é", "e\u0301", "É", "e", "?", "%C3%A9", "\\u00e9", "\t", "\0", "💸", "注文" * 200]
    keys = [*(key + it for it in texts), f'["{key}é"]', f'["{key}\\u00e9"]', f"[{key}é"]
    keys += [digest_form(keys[0]), digest_form(digest_form(keys[0]))]
    for n, it in enumerate(keys):
        worker.begin(it, payload=n)
        assert worker.ask(n) == {"result": n}
    items = [(it, n) for n, it in enumerate(keys)]
    results = [{"result": n} for n in range(len(keys))]
    assert run_batch(worker, items) == (0, results)
    assert run_batch(worker, items, "other") == (len(keys), results)


def test_invalid_keys_are_rejected(worker):
    assert [worker.run(it) for it in ("", "  ", "k" * 256)] == [{"error": "Rejected"}] * 3
