"""Counts what clients see when one link loses 3% of its packets."""

from argparse import Namespace

from rig import command
from rig.clients import Clients, Load
from rig.cluster import Cluster
from rig.counts import count
from rig.store import Site


async def measure(options: Namespace) -> bool:
    async with Cluster(options.binary, Site("example", options.logs)) as cluster:
        await cluster.settle(seconds=2, regions="A")
        cluster.network.between("A", "B").lose(0.03)

        clients = Clients(cluster, Load(rate=8))
        await clients.pay_for(seconds=10)

        invalid = clients.why_invalid()
        print(invalid or await count(cluster, clients.payments))
        return not invalid


if __name__ == "__main__":
    command.run(measure(command.parser("example", __doc__).parse_args()))
