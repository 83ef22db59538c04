"""Samples what an operator would see, once a second."""

import asyncio
import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from .cluster import Cluster

PERIOD_SECONDS = 1


class Sample(NamedTuple):
    at: float
    leaders: str  # The region of each shard's leader, or "?" if its newest term has none.
    terms: int  # The sum over all shards.
    troubled_links: list[Any]  # From every node's status.
    unready: str  # The regions of the nodes that fail /readyz/traffic.
    carried: dict[tuple[str, str], int]


async def sample(cluster: Cluster) -> Sample:
    at = time.monotonic()
    carried = cluster.network.carried()
    views, checks = await asyncio.gather(
        asyncio.gather(*(cluster.admin(node, "cluster", PERIOD_SECONDS) for node in cluster.nodes)),
        asyncio.gather(
            *(cluster.get(node, "/readyz/traffic", PERIOD_SECONDS) for node in cluster.nodes)
        ),
    )

    # Nodes can disagree about a leader, and the newest term is right.
    newest: dict[int, tuple[int, int]] = {}
    troubled = []
    for view in filter(None, views):
        troubled += view.get("network", {}).get("troubled_links", [])
        for shard in view["shards"]:
            known = shard.get("term") or 0, shard["leader"] or 0
            newest[shard["id"]] = max(known, newest.get(shard["id"], known))

    leaders = "".join(cluster.region_of(node) if node else "?" for _, node in newest.values())
    terms = sum(term for term, _ in newest.values())
    results = zip(cluster.nodes, checks, strict=True)
    unready = "".join(cluster.region_of(node) for node, check in results if check.status != 200)
    return Sample(at, leaders, terms, troubled, unready, carried)


@contextmanager
def watching(cluster: Cluster, samples: list[Sample]) -> Iterator[None]:
    async def watch() -> None:
        while True:
            samples.append(await sample(cluster))
            await asyncio.sleep(samples[-1].at + PERIOD_SECONDS - time.monotonic())

    task = asyncio.create_task(watch())
    try:
        yield
    finally:
        # A watch that has failed must not pass for a quiet cluster.
        if not task.cancel():
            task.result()


def leader_changes(samples: list[Sample]) -> list[str]:
    """The region that took over, for each time that a shard's leader changed."""
    changes = []
    for shard in zip(*(each.leaders for each in samples if each.leaders), strict=True):
        known = (region for region in shard if region != "?")
        changes += [after for before, after in itertools.pairwise(known) if before != after]
    return changes
