"""The four counts: second effects, lost effects, failed clients and keys that needed an operator."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from .clients import Payment, pay
from .cluster import Cluster
from .wire import until

REPLAYS_AT_ONCE = 32

# Lists a key once for each time that the API has executed it.
Effects = Callable[[], Iterable[str]]


class Counts(NamedTuple):
    """The keys behind each count."""

    second_effects: set[str]
    lost_effects: set[str]
    failed_clients: set[str]
    keys_that_needed_an_operator: set[str]

    def named(self) -> dict[str, set[str]]:
        return {name.replace("_", " "): keys for name, keys in self._asdict().items()}

    def __str__(self) -> str:
        return ", ".join(f"{len(keys)} {name}" for name, keys in self.named().items())


def failed_keys(payments: list[Payment]) -> set[str]:
    return {payment.order.key for payment in payments if not payment.succeeded}


async def indeterminate_keys(cluster: Cluster) -> set[str]:
    keys: set[str] = set()
    after = ""

    async def has_read_all() -> bool:
        nonlocal after
        page = await cluster.admin(min(cluster.running), f"records?limit=100{after}")
        if page is None:
            return False
        keys.update(record["key"] for record in page["records"])
        after = f"&after={page['next']}"
        return page["next"] is None

    await until("the list of indeterminate records", has_read_all)
    return keys


async def lost_keys(cluster: Cluster, payments: list[Payment], effects: Effects) -> set[str]:
    """Retry every success in another region, if any. It is lost unless its receipt is the same."""
    turns = asyncio.Semaphore(REPLAYS_AT_ONCE)
    regions = {cluster.region_of(process) for process in cluster.running}
    charged = set(effects())
    lost = set()

    async def replay(payment: Payment) -> None:
        was_charged = payment.order.key in charged
        retry = Payment(min(regions - {payment.region} or regions), payment.order)

        # A cluster that is still unavailable has said nothing about the record.
        async def is_decided() -> bool:
            await pay(cluster, retry)
            return retry.succeeded or retry.failures[-1].status not in (0, 503)

        async with turns:
            await until("a replay", is_decided)
        if not was_charged or retry.receipt != payment.receipt:
            lost.add(payment.order.key)

    await asyncio.gather(*(replay(payment) for payment in payments if payment.succeeded))
    return lost


async def count(
    cluster: Cluster,
    payments: list[Payment],
    effects: Effects | None = None,
    repaired: float | None = None,
) -> Counts:
    """End every fault and count. A process that was stopped stays down.

    If the case has ended its last fault earlier, `repaired` says when, which shortens the wait.
    """
    if cluster.setup.has_own_api and not effects:
        raise RuntimeError("the rig cannot see the effects of a case's own API; pass `effects`")
    effects = effects or cluster.api.executed_keys

    cluster.heal()
    cluster.check_running()
    lost = await lost_keys(cluster, payments, effects)

    # An abandoned claim shows only after its lease, which a new leader may have extended.
    if failed_keys(payments) or lost:
        await cluster.settle(1)
        waited = time.monotonic() - repaired if repaired else 0
        await asyncio.sleep(cluster.setup.lease_seconds + 1 - waited)

    left = await indeterminate_keys(cluster)
    repeated = {key for key, times in Counter(effects()).items() if times > 1}
    return Counts(repeated, lost, failed_keys(payments), left)
