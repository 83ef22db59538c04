"""One cluster behind every load balancer, so that each event happens once for all of them.

Events strike region A, whose load balancers fall back to B. The global ones run in C, with their
clients, because they stand outside the region that fails.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from rig import api
from rig.clients import Clients, Load
from rig.cluster import GATEWAY_PORT, Cluster, Setup
from rig.network import subnet
from rig.wire import until

from . import programs
from .apis import Api, Ledger, host_of
from .programs import Balancer

# Two local gateways and a distant one. Those from 100 are standalone, and the others are nodes.
GATEWAYS = {"A": (100, 1, 2), "B": (101, 2, 1)}

# nginx alone cannot check an API, so it gets gateways of its own, which have a backup replica.
WITH_BACKUP = (103, 106)

# The last parts of the load balancers' addresses begin here.
FIRST_HOST = 20


def setup() -> Setup:
    standalone = (100, 101, *WITH_BACKUP)
    own: dict[int, dict[str, object]] = {
        process: {"gateway.upstream_host": host_of(process)} for process in (1, 2, 3, *standalone)
    }
    for process in WITH_BACKUP:
        own[process]["gateway.upstream_backup"] = f"http://{subnet('B')}.254:{api.PORT}"

    return Setup(
        first_policy={},
        standalone_gateways=standalone,
        keeps_node_gateways=True,
        has_own_api=True,
        settings={"gateway.health_check": {"path": "/healthz", "timeout": "1s"}},
        own_settings=own,
    )


@dataclass
class Stream:
    """The clients of one regional load balancer, who reach it directly or through a global one."""

    kind: str
    is_global: bool
    clients: Clients


@dataclass
class Scene:
    cluster: Cluster
    ledger: Ledger = field(default_factory=dict)
    apis: dict[str, Api] = field(default_factory=dict)
    balancers: list[Balancer] = field(default_factory=list)
    streams: list[Stream] = field(default_factory=list)

    async def start(self, kinds: Sequence[str], load: Load) -> None:
        for region, namespace in self.cluster.network.namespaces.items():
            self.apis[region] = Api(region, namespace, self.ledger)
            await self.apis[region].start()
            self.cluster.cleanup.callback(self.apis[region].kill)

        for kind in kinds:
            alone = await self._regional(kind, "A", GATEWAYS["A"])
            other = await self._regional(kind, "B", GATEWAYS["B"])
            regions = [alone.address.host, other.address.host]
            front = await self._balancer(programs.GLOBAL, "C", regions)
            if kind == "nginx":
                alone = await self._regional(kind, "A", (*WITH_BACKUP, 2))

            self.streams.append(Stream(kind, False, Clients(self.cluster, load, alone)))
            self.streams.append(Stream(kind, True, Clients(self.cluster, load, front)))

    async def wait_healthy(self) -> None:
        for balancer in self.balancers:
            await until(f"{balancer.process.log.stem} to pass the probe", balancer.passes_probe)

    async def _regional(self, kind: str, region: str, gateways: Sequence[int]) -> Balancer:
        hosts = [self.cluster.address(gateway, GATEWAY_PORT).host for gateway in gateways]
        return await self._balancer(kind, region, hosts)

    async def _balancer(self, kind: str, region: str, backends: Sequence[str]) -> Balancer:
        number = FIRST_HOST + len(self.balancers)
        self.balancers.append(await programs.start(self.cluster, kind, region, number, backends))
        return self.balancers[-1]
