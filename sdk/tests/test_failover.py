"""The scenarios of every client that need three nodes."""

from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest
from harness import DRIVERS, Cluster, Driver, Upstream, run_batch, wait_for

pytestmark = pytest.mark.parametrize("language", DRIVERS)

Spawn = Callable[..., Driver]
PAID = {"result": "paid"}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, upstream: Upstream) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("failover"), upstream.url)
    yield cluster
    cluster.kill(*cluster.nodes)


@pytest.mark.sampled
def test_race(cluster: Cluster, spawn: Spawn, key: str) -> None:
    workers = [spawn([endpoint]) for endpoint in cluster.endpoints]
    for n in range(10):
        for worker in workers:
            worker.send({"operation": "jobs", "key": f"{key}-{n}", "payload": 1})
        [winner] = [worker for worker in workers if worker.next() != {"error": "InProgress"}]
        assert winner.ask("paid") == PAID
        assert [worker.run(f"{key}-{n}") for worker in workers] == [PAID] * 3


@pytest.mark.sampled
def test_frozen_majority_strands_no_job(cluster: Cluster, spawn: Spawn, key: str) -> None:
    worker, items = spawn(timeout=6), [(f"{key}-{n}", "paid") for n in range(40)]
    wait_for(lambda: run_batch(worker, [(key, "paid")])[1] == [PAID])
    with cluster.frozen(1, 2):
        assert run_batch(worker, items, "short") == (0, [{"error": "Unavailable"}] * 40)
        # Only the cluster is left to release the keys.
        worker.close()
    successor = spawn()
    with suppress(TimeoutError):
        wait_for(lambda: run_batch(successor, items, "short")[1] == [PAID] * 40)
    records = [cluster.record("short", key) for key, _ in items]
    assert not [it for it in records if it.get("state") in ("indeterminate", "claimed")]
    assert run_batch(successor, items, "short") == (0, [PAID] * 40)


def test_node_killed(cluster: Cluster, spawn: Spawn, key: str) -> None:
    worker = spawn()
    worker.begin(key)
    cluster.kill(0)
    assert worker.ask("paid") == spawn().run(key) == PAID
