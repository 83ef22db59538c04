"""Checks the rig itself: each fault must strike packets, and each count must notice its harm.

A busy machine cannot fail these checks, because none of them limits a time from above.
"""

import socket
import time
from argparse import Namespace
from contextlib import closing
from dataclasses import replace

from rig import command
from rig.clients import Clients, Load, Payment, pay, percentile
from rig.cluster import Cluster, Setup
from rig.counts import count
from rig.network import ROUND_TRIPS, Host, Network, subnet
from rig.store import Order, Site
from rig.wire import until

UDP_HEADER_BYTES = 28


def expect(is_true: bool, claim: str) -> None:
    if not is_true:
        raise RuntimeError(f"it is not true that {claim}")
    print(f"ok: {claim}", flush=True)


async def arrivals(network: Network, packets: int, packet_bytes: int) -> int:
    """Send a burst from A to B, and return how many of its packets arrive."""
    link = network.directions["A", "B"]
    before = link.counters()
    with network.namespaces["A"].entered(), socket.socket(type=socket.SOCK_DGRAM) as sender:
        for _ in range(packets):
            sender.sendto(bytes(packet_bytes - UDP_HEADER_BYTES), (f"{subnet('B')}.1", 9))

    async def is_empty() -> bool:
        now = link.counters()
        return now.packets + now.dropped == before.packets + before.dropped + packets

    await until("the burst to pass", is_empty, 30)
    return link.counters().packets - before.packets


async def check_links(network: Network) -> None:
    link = network.one_way("A", "B")
    network.one_way("B", "A").cut()
    expect(await arrivals(network, 100, 1500) == 100, "a cut spares the other direction")

    link.lose(0.5)
    expect(350 < await arrivals(network, 1000, 100) < 650, "a lossy link loses its share")

    link.heal()
    link.drop_over(1400)
    expect(await arrivals(network, 5, 1400) == 5, "an MTU hole passes packets that fit")
    expect(await arrivals(network, 5, 1401) == 0, "an MTU hole drops larger ones")

    link.narrow(100_000)
    began = time.monotonic()
    arrived = await arrivals(network, 1000, 1000)
    expect(10 <= arrived <= 100 * (time.monotonic() - began), "a narrow link keeps its rate")


async def check_counts(cluster: Cluster) -> None:
    clients = Clients(cluster, Load(rate=2, response_bytes=20_000))
    await clients.pay_for(2)
    served = [payment for payment in clients.payments if payment.succeeded]
    expect(bool(served), "the cluster serves payments")
    expect(percentile(served, 1) >= 2 * min(ROUND_TRIPS), "each waits for two round trips")

    broken = Payment("A", Order("broken", 0, 32, is_dropped=True))
    await pay(cluster, broken)

    # The cluster has never seen this success, so its retry is charged again.
    forgotten = replace(served[0], order=Order("forgotten", 0, 32))
    cluster.api.effects["forgotten"] = [time.monotonic()]

    counts = await count(cluster, [*served, broken, forgotten])
    expect(counts.second_effects == {"forgotten"}, "a second effect is counted")
    expect(counts.lost_effects == {"forgotten"}, "a lost effect is counted")
    expect(counts.failed_clients == {"broken"}, "a failed client is counted")
    expect("broken" in counts.keys_that_needed_an_operator, "an indeterminate key is counted")


async def check(options: Namespace) -> bool:
    with closing(Network(ROUND_TRIPS, Host.BBR)) as network:
        await check_links(network)

    site = Site("smoke", options.logs)
    async with Cluster(options.binary, site, Setup(lease_seconds=5)) as cluster:
        await cluster.settle(2)
        await check_counts(cluster)
    return True


if __name__ == "__main__":
    command.run(check(command.parser("smoke", __doc__).parse_args()))
