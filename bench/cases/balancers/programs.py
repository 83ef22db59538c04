"""Runs the files of docs/gateways with other addresses, and with TLS if the gateways have it."""

import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from rig import nginx
from rig.cluster import CLIENT_TIMEOUT, Cluster, client_headers
from rig.namespace import UNPRIVILEGED
from rig.native import ROOT
from rig.network import subnet
from rig.packages import TOOLS
from rig.process import Process
from rig.store import Order
from rig.wire import Address, Response, send

SHIPPED = ROOT / "docs/gateways"

PORT = 8000
PROBE = "/.well-known/oncegate/readyz/traffic"

# The addresses in the files: two local gateways and a distant one, and three regions.
GATEWAYS = ("10.0.1.11", "10.0.1.12", "10.0.2.11")
REGIONS = ("10.0.1.10", "10.0.2.10", "10.0.3.10")

GLOBAL = "global"
COMMANDS = {
    "nginx": (*UNPRIVILEGED, "nginx", "-e", "stderr", "-p.", "-gdaemon off;", "-cnginx.conf"),
    "HAProxy": ("haproxy", "-db", "-f", "haproxy.cfg"),
    "Envoy": (
        f"{TOOLS}/envoy/bin/envoy",
        "--disable-hot-restart",
        *("--concurrency", "1", "-c", "envoy.yaml"),
    ),
    "Caddy": ("caddy", "run", "--config", "Caddyfile"),
    "Traefik": ("traefik", "--configFile", "traefik.yaml"),
    GLOBAL: ("haproxy", "-db", "-f", "global-haproxy.cfg"),
}
KINDS = [kind for kind in COMMANDS if kind != GLOBAL]

# OpenSSL's own defaults choose the same curve as the rig's clients.
DEFAULT_CURVES = "OPENSSL_CONF=/dev/null"

# nginx would otherwise write to the system's directories.
NGINX_PATHS = "access_log off;" + "".join(f"{kind}_temp_path buffers;" for kind in nginx.BUFFERS)


@dataclass(frozen=True)
class Balancer:
    region: str
    address: Address
    process: Process

    async def attempt(self, region: str, order: Order) -> Response:
        del region  # Its clients connect from wherever it runs.
        headers = client_headers(order.key, order.api_key)
        return await send(self.address, order.path, order.body(), headers, CLIENT_TIMEOUT)

    async def passes_probe(self) -> bool:
        self.process.check_running()
        return (await send(self.address, PROBE)).status == 200


def _adapted(text: str, addresses: Mapping[str, str], has_tls: bool) -> str:
    if has_tls:
        text = text.replace("/etc/ssl/oncegate-ca.pem", "../ca.pem")
    else:
        text = re.sub(r"(?m)^.*# TLS\n", "", text).replace("https://", "http://")
    text = text.replace(f"listen {PORT};", f"listen 0.0.0.0:{PORT};")
    text = text.replace("/run/nginx.pid", "pid").replace("\nhttp {", f"\nhttp {{ {NGINX_PATHS}")
    return re.sub(r"\d+\.\d+\.\d+\.\d+", lambda found: addresses.get(found[0], found[0]), text)


async def start(
    cluster: Cluster,
    kind: str,
    region: str,
    number: int,
    backends: Sequence[str],
    files: Path = SHIPPED,
) -> Balancer:
    """Start one at the region's address `number`. `backends` replace the hosts in its file."""
    program = next(word for word in COMMANDS[kind] if word not in UNPRIVILEGED)
    if not shutil.which(program):
        raise RuntimeError(f"{program} is not installed; .ci/install names its package")

    address = Address(cluster.network.namespaces[region], f"{subnet(region)}.{number}", PORT)
    documented = REGIONS if kind == GLOBAL else GATEWAYS
    addresses = {"0.0.0.0": address.host, **dict(zip(documented, backends, strict=False))}

    name = f"{kind}-{region}-{number}"
    folder = shutil.copytree(files, cluster.folder / name)
    for file in folder.iterdir():
        file.write_text(_adapted(file.read_text(), addresses, cluster.setup.has_client_tls))

    command = ["env", "-C", name, DEFAULT_CURVES, *COMMANDS[kind]]
    process = await cluster.spawn(name, command, region=region)
    return Balancer(region, address, process)
