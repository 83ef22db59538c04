"""Counts what the clients of an application see when one of three nodes is killed."""

import asyncio
import signal
import sys
from argparse import Namespace
from dataclasses import replace
from pathlib import Path

from rig import command
from rig.clients import Clients, Load
from rig.cluster import PLAIN, Cluster
from rig.counts import count
from rig.store import Site


async def measure(options: Namespace) -> bool:
    setup = replace(PLAIN, has_own_api=True)
    async with Cluster(options.binary, Site("own-api", options.logs), setup) as cluster:
        await cluster.start_api([sys.executable, str(Path(__file__).with_name("app.py"))])

        clients = Clients(cluster, Load(rate=8))
        async with clients.arriving():
            await asyncio.sleep(2)
            await cluster.stop(3, signal.SIGKILL)
            await asyncio.sleep(3)

        ledger = cluster.folder / "ledger"
        counts = await count(cluster, clients.payments, lambda: ledger.read_text().split())
        print(f"{len(clients.payments)} payments: {counts}")
        return not (counts.second_effects or counts.lost_effects)


if __name__ == "__main__":
    command.run(measure(command.parser("own-api", __doc__).parse_args()))
