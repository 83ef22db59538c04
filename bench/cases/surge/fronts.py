"""What the clients of a surge connect to."""

import random
import re
from collections.abc import Sequence
from dataclasses import dataclass

from rig import api, nginx
from rig.cgroup import Limits
from rig.cluster import GATEWAY_PORT, Cluster
from rig.native import ROOT
from rig.process import Process
from rig.store import Order
from rig.wire import Address, Response, send, until

from .client import post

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


async def direct(cluster: Cluster) -> Front:
    return Front([cluster.address(node, GATEWAY_PORT) for node in cluster.nodes])


async def guide_haproxy(cluster: Cluster) -> Front:
    return await _haproxy(cluster, (ROOT / "src/cli/cluster/init/haproxy.cfg").read_text())


async def bare_haproxy(cluster: Cluster) -> Front:
    return await _haproxy(cluster, BARE_HAPROXY)


async def _haproxy(cluster: Cluster, text: str) -> Front:
    for node in cluster.nodes:
        text = text.replace(f"$HOST{node}", cluster.address(node, GATEWAY_PORT).host)
    (cluster.folder / "haproxy.cfg").write_text(text.replace("$PWD", str(cluster.folder)))

    # OpenSSL's own defaults choose the same curve as the rig's clients.
    command = ["env", "OPENSSL_CONF=/dev/null", "haproxy", "-db", "-f", "haproxy.cfg"]
    process = await cluster.spawn("haproxy", command, port=HAPROXY_PORT)
    address = cluster.loopback(HAPROXY_PORT)

    async def is_ready() -> bool:
        return (await send(address, "/.well-known/oncegate/readyz")).status == 200

    await until("HAProxy to reach a gateway", is_ready)
    return Front([address], process)


async def nginx_alone(cluster: Cluster) -> Front:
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


FRONTS = {
    "nginx": nginx_alone,
    "direct": direct,
    "haproxy": guide_haproxy,
    "bare-haproxy": bare_haproxy,
}
