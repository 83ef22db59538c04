"""Runs the same payment through oncegate's journal and through Restate, and checks its effects."""

import sys
from argparse import Namespace
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

from rig import command, files, packages, table
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster, Setup
from rig.testbed import Site, Testbed

from . import report, restate
from .shop import Shop

# The application of each system. Systems that share one differ in their cluster's settings.
SYSTEMS = {
    "oncegate": "oncegate",
    "restate": "restate",
    "oncegate-single": "oncegate-single",
    "oncegate-early": "oncegate",
    "restate-tuned": "restate",
}
WARM_UP_CLIENTS = 64


def oncegate_setup(nodes: int, upstream: str, is_early: bool) -> Setup:
    # With `resume_for`, the cluster stores the request and can finish it alone, as Restate does.
    payments = files.operation(
        "POST /payments/pay",
        money=True,
        on_unknown="resume",
        journal="required",
        resume_for="24h",
        respond="early" if is_early else None,
    )
    return replace(
        PLAIN,
        nodes=nodes,
        policy=files.tenant(api_key="benchmark") + payments,
        init_flags=("--encrypt",),
        has_own_api=True,
        settings={"gateway.upstream": upstream},
    )


async def measure(options: Namespace, shop: Shop, system: str) -> list[report.Phase]:
    application = SYSTEMS[system]
    is_new = application not in shop.running
    if is_new:
        await shop.start(application)

    phases = [(WARM_UP_CLIENTS, options.warm_up * (7 if is_new else 1))]
    phases += [(clients, options.seconds) for clients in options.clients]

    if application == "restate":
        async with Testbed(shop.beside(system)) as testbed:
            servers = restate.Restate(testbed, options.nodes, system == "restate-tuned")
            addresses = await servers.start(options.restate, shop.url(application))
            return await shop.pay(application, servers.processes, addresses, phases)

    setup = oncegate_setup(options.nodes, shop.url(application), system == "oncegate-early")
    async with Cluster(options.binary, shop.beside(system), setup) as cluster:
        await cluster.settle(2)
        addresses = [cluster.address(node, GATEWAY_PORT) for node in cluster.nodes]
        return await shop.pay(application, list(cluster.running.values()), addresses, phases)


async def compare(options: Namespace, programs: Path) -> bool:
    results: report.Results = defaultdict(list)
    async with Shop(Site("payments", options.logs), programs, options.nodes) as shop:
        for system in table.interleaved(options.systems, options.runs):
            _warm_up, *phases = await measure(options, shop, system)
            for clients, phase in zip(options.clients, phases, strict=True):
                results[clients, system].append(phase)
                rate = report.rate(clients, phase.latencies)
                print(f"{system}, {clients} clients: {rate:.0f} per second", file=sys.stderr)

    report.print_latency(results, options.systems[-1])
    report.print_cpu(results)
    return True


if __name__ == "__main__":
    parser = command.parser("payments", __doc__)
    add = parser.add_argument
    add("--nodes", type=int, choices=(1, 3), default=3, help="of each cluster and of PostgreSQL")
    add("--systems", nargs="+", choices=SYSTEMS, default=[*SYSTEMS], help="ratios use the last")
    add("--clients", nargs="+", type=command.positive, default=[1, 64], help="(default: 1 64)")
    add("--runs", type=command.positive, default=3, help="of each system")
    add("--seconds", type=command.positive, default=4, help="for each number of clients in a run")
    add("--warm-up", type=command.positive, default=3, help="seconds, times 7 for a new process")

    options = parser.parse_args()
    with packages.javascript("payments") as folder:
        if any(SYSTEMS[system] == "restate" for system in options.systems):
            options.restate = restate.install()
        command.run(compare(options, folder))
