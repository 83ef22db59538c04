"""The median latency that a gateway adds, where region A has three zones."""

from argparse import Namespace
from dataclasses import replace

from rig import files, table
from rig.cluster import PLAIN, Cluster
from rig.store import Site

from .events import settle_at_home

# Each kind has a home, a tenant and an API key of its name.
KINDS = ("region", "zone")
HOMES = [{"name": kind, "shards": 2, "prefer": "A", "survive": kind} for kind in KINDS]
POLICY = files.toml({"homes": HOMES}) + "".join(files.tenant(kind, kind, kind) for kind in KINDS)

EARLY = '[defaults]\nrespond = "early"\n'
RESUMING = files.operation("POST /bench", on_unknown="resume", journal="always")
RESPONSES = {
    "durable": "",
    "early": EARLY,
    "early, with resume": EARLY + RESUMING,
}


async def measure(options: Namespace, site: Site) -> str | None:
    setup = replace(
        PLAIN, nodes=5, placement="AAABC", has_zones=True, has_own_api=True, policy=POLICY
    )

    async def added(kind: str, node: int) -> str:
        load = {"api_key": kind, "connections": 1, "seconds": options.seconds, "warm_up": 1}
        *_, difference = await cluster.bench("gateway", [node], **load)
        return f"{difference['p50_ms']:.1f} ms"

    async with Cluster(options.binary, site, setup) as cluster:
        await cluster.start_bench_api()
        await settle_at_home(cluster, shards=4)

        table.heading("`survive`", "`respond`", "In the home's region", "Elsewhere")
        for respond, settings in RESPONSES.items():
            await cluster.apply(POLICY + settings)
            for kind in KINDS:
                table.row(kind, respond, await added(kind, 1), await added(kind, 4))
        return cluster.network.why_invalid()
