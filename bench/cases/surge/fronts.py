"""What the clients of a surge connect to."""

import random
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from rig import api, nginx
from rig.cgroup import Limits
from rig.cluster import GATEWAY_PORT, Cluster
from rig.native import ROOT
from rig.process import Process
from rig.store import Order
from rig.wire import Address, Response, send, until

from cases.balancers import programs

from .client import post

REGION = "A"
TEMPLATE = ROOT / "src/cli/cluster/init/haproxy.cfg"

HAPROXY_PORT = 8800
NGINX_PORT = 8443

# nginx needs much less than a node, and the clients must be able to overload it.
NGINX_CORES = 0.1

# It has HAProxy's default checks, on the gateway's port, and nothing to fall back to.
BARE_HAPROXY = """
defaults
    mode http
    timeout connect 1s
    timeout client 40s
    timeout server 6m
    retry-on conn-failure
    option redispatch 1

frontend api
    bind 127.0.0.1:8800
    default_backend oncegate

backend oncegate
    option httpchk GET /.well-known/oncegate/readyz/traffic
    default-server check ssl verify required ca-file $PWD/ca.pem sni var(txn.unset)
    server node-1 $HOST1:8080
    server node-2 $HOST2:8080
    server node-3 $HOST3:8080
"""


class Files(NamedTuple):
    """The configurations under test."""

    template: Path  # In the form of `TEMPLATE`.
    gateways: Path  # In the form of docs/gateways.


@dataclass(frozen=True)
class Front:
    """Each attempt opens a connection to one of the addresses."""

    addresses: Sequence[Address]
    balancer: Process | None = None

    async def attempt(self, region: str, order: Order) -> Response:
        del region  # There is only one.
        return await post(random.choice(self.addresses), order)

    def outages(self) -> int:
        """How often the load balancer has marked its last gateway as down."""
        log = self.balancer.log.read_text() if self.balancer else ""
        return len(re.findall(r"backend '?oncegate'? has no server available", log))


async def direct(cluster: Cluster, _: Files) -> Front:
    return Front([cluster.address(node, GATEWAY_PORT) for node in cluster.nodes])


async def guide_haproxy(cluster: Cluster, files: Files) -> Front:
    return await _haproxy(cluster, files.template.read_text())


async def bare_haproxy(cluster: Cluster, _: Files) -> Front:
    return await _haproxy(cluster, BARE_HAPROXY)


async def _haproxy(cluster: Cluster, text: str) -> Front:
    for node in cluster.nodes:
        text = text.replace(f"$HOST{node}", cluster.address(node, GATEWAY_PORT).host)
    (cluster.folder / "haproxy.cfg").write_text(text.replace("$PWD", str(cluster.folder)))

    command = ["env", programs.DEFAULT_CURVES, "haproxy", "-db", "-f", "haproxy.cfg"]
    process = await cluster.spawn("haproxy", command, port=HAPROXY_PORT)
    address = cluster.loopback(HAPROXY_PORT)

    async def is_ready() -> bool:
        return (await send(address, "/.well-known/oncegate/readyz")).status == 200

    await until("HAProxy to reach a gateway", is_ready)
    return Front([address], process)


async def regional(kind: str, cluster: Cluster, files: Files) -> Front:
    """The third node takes the place of the distant gateway."""
    hosts = [cluster.address(node, GATEWAY_PORT).host for node in cluster.nodes]
    return await _shipped(cluster, kind, 20, hosts, files)


async def global_haproxy(cluster: Cluster, files: Files) -> Front:
    """One regional HAProxy stands for every region, so the surge has nowhere else to go."""
    region = await regional("HAProxy", cluster, files)
    front = await _shipped(cluster, programs.GLOBAL, 21, [region.addresses[0].host] * 3, files)
    return Front(front.addresses, region.balancer)


async def _shipped(
    cluster: Cluster, kind: str, number: int, backends: Sequence[str], files: Files
) -> Front:
    balancer = await programs.start(cluster, kind, REGION, number, backends, files.gateways)
    await until(f"{kind} to pass the probe", balancer.passes_probe)
    return Front([balancer.address], balancer.process)


async def nginx_alone(cluster: Cluster, _: Files) -> Front:
    """nginx stands before the API in place of the cluster, with the certificate of a node."""
    address = cluster.address(1, NGINX_PORT)
    http = f"upstream api {{ server {api.HOST}:{api.PORT}; keepalive 256; }}"
    server = f"""
        listen {address} ssl backlog=4096;
        ssl_protocols TLSv1.3;
        ssl_ecdh_curve X25519;
        ssl_certificate node-1/node-1.pem;
        ssl_certificate_key node-1/node-1.key;
        location / {{
            proxy_pass http://api;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
        }}
    """
    await nginx.start(cluster, NGINX_PORT + 1, http, server, Limits(cores=NGINX_CORES))
    return Front([address])


FRONTS: dict[str, Callable[[Cluster, Files], Awaitable[Front]]] = {
    "nginx": nginx_alone,
    "direct": direct,
    "haproxy": guide_haproxy,
    "bare-haproxy": bare_haproxy,
    **{f"regional-{kind.lower()}": partial(regional, kind) for kind in programs.KINDS},
    "global-haproxy": global_haproxy,
}
