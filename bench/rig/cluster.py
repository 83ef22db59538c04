"""An oncegate cluster from `cluster init`, with a load balancer and an API in each region."""

import asyncio
import hashlib
import random
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import api
from .native import compiled
from .network import REGIONS
from .store import Order, Site, Store, region_of
from .wire import REFUSED, Response, send, until

API_KEY = "client"
CLIENT_TIMEOUT = 80

PEER_PORT = 7101
API_PORT = 7201
GATEWAY_PORT = 8080

# Processes from this number on are standalone gateways, one for each region.
FIRST_GATEWAY = 100


@dataclass(frozen=True)
class Setup:
    nodes: int = 3
    respond: str = "durable"
    lease_seconds: int = 10
    max_snapshot: str = "64KiB"
    home: str | None = None  # The region that the tenant's home prefers.
    has_standalone_gateways: bool = False
    is_one_region: bool = False  # Gives every node the same region in its configuration.
    flags: tuple[str, ...] = ()  # Of `serve` and `gateway`.


class Cluster(Store):
    def __init__(self, binary: Path, site: Site, setup: Setup | None = None) -> None:
        self.binary = binary
        self.setup = setup or Setup()
        super().__init__(site, self.setup.nodes)

        standalone = [FIRST_GATEWAY + index for index in range(len(REGIONS))]
        self.gateways = standalone if self.setup.has_standalone_gateways else self.nodes
        self.processes = sorted({*self.nodes, *self.gateways})
        self.withdrawn: set[int] = set()  # Processes that the load balancers do not use.
        self.api = api.Api()

    async def prepare(self) -> None:
        for namespace in self.network.namespaces.values():
            server = await self.api.listen(namespace)
            self.cleanup.callback(server.close)

        await self._init()
        for process in self.processes:
            await self.start(process)
        for process in self.processes:
            await self.wait_ready(process)

    def command(self, process: int) -> list[str]:
        preload = compiled("jepsen/preload/fsync.c", "-shared", "-fPIC", "-ldl")
        disk = ["env", f"LD_PRELOAD={preload}", f"ONCEGATE_FSYNC_FILE={self.folder}/fsync"]
        role = ["serve", "--policy=node-1/policy.toml"] if process in self.nodes else ["gateway"]
        return [
            *disk,
            str(self.binary),
            *role,
            f"--config={self._file(process)}",
            *self.setup.flags,
        ]

    async def start(self, process: int, output: int | None = None) -> None:
        self.withdrawn.add(process)
        await super().start(process, output)

    async def wait_ready(self, process: int) -> None:
        """Wait until a process is ready. Only then does its load balancer use it."""

        async def is_ready() -> bool:
            self.check_running()
            return (await self.get(process, "/readyz")).status == 200

        await until(f"process {process} to be ready", is_ready)
        self.withdrawn.discard(process)

    def slow_disks(self, seconds: float) -> None:
        """Add this time to every sync of every node."""
        (self.folder / "fsync").write_text(f"slow {seconds * 1000:.0f}" if seconds else "")

    def heal(self) -> None:
        self.network.links.heal()
        self.slow_disks(0)

    async def attempt(self, region: str, order: Order) -> Response:
        headers = {"authorization": f"Bearer {API_KEY}", "idempotency-key": order.key}
        usable = [gateway for gateway in self.gateways if gateway not in self.withdrawn]
        random.shuffle(usable)

        # The load balancer leaves its region only if no gateway there accepts a connection.
        for gateway in sorted(usable, key=lambda process: region_of(process) != region):
            address = self.address(gateway, GATEWAY_PORT)
            response = await send(address, "/payments", order._asdict(), headers, CLIENT_TIMEOUT)
            if response is not REFUSED:
                return response
        return REFUSED

    async def get(self, process: int, path: str, timeout: float = 5) -> Response:
        """Call a process's API listener as its operator."""
        headers = {"authorization": f"Bearer {self._admin_token}"}
        return await send(self.address(process, API_PORT), path, None, headers, timeout)

    async def admin(self, node: int, path: str, timeout: float = 5) -> Any:
        response = await self.get(node, f"/v1/admin/{path}", timeout)
        return response.json() if response.status == 200 else None

    async def leaders(self) -> list[int] | None:
        status = await self.admin(min(self.running), "cluster")
        if not status or any(
            not each["leader"] or "moving_to" in each for each in status["shards"]
        ):
            return None

        version = status["feature_version"]
        is_upgraded = version["active"] == version["supported"]
        return [shard["leader"] for shard in status["shards"]] if is_upgraded else None

    async def cli(self, node: int, *arguments: str) -> str:
        """Run an oncegate command beside a node, as its operator."""
        access = f"ONCEGATE_API={self.address(node, API_PORT)}", "ONCEGATE_TOKEN_FILE=admin.token"
        return await self.run(node, "env", *access, str(self.binary), *arguments)

    async def run(self, node: int, *words: str) -> str:
        """Run a program beside a node, and return its output."""
        command = self.network.namespaces[region_of(node)].command(*words)
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_exec(
            *command, cwd=self.folder, stdout=pipe, stderr=pipe
        )
        try:
            output, errors = await child.communicate()
        finally:
            with suppress(ProcessLookupError):
                child.kill()

        if child.returncode:
            raise RuntimeError(f"{' '.join(words)}: {(output + errors).decode()[-3000:]}")
        return output.decode()

    async def _init(self) -> None:
        (self.folder / "policy.toml").write_text(self._policy())
        options = ["--folders", "--policy=policy.toml", f"--data-dir={self.folder}/data"]
        options += [f"--upstream=http://{api.HOST}:{api.PORT}"]
        for node in self.nodes:
            region = REGIONS[0] if self.setup.is_one_region else region_of(node)
            options += [f"--node={self.address(node, PEER_PORT)}={region}"]

        await self.cli(1, "cluster", "init", "rig", *options)
        self._admin_token = (self.folder / "admin.token").read_text().strip()
        for process in self.processes:
            self._adapt_file(process)

    def _file(self, process: int) -> Path:
        # A standalone gateway shares the secrets and the certificate of its region's first node.
        node = process if process in self.nodes else process - FIRST_GATEWAY + 1
        return self.folder / f"node-{node}/{process}.toml"

    def _adapt_file(self, process: int) -> None:
        text = self._file(process).with_name("oncegate.toml").read_text()

        # A region's processes share a namespace, so each listens only on its own address.
        text = text.replace("[::]", self.address(process, 0).host)

        # Peers keep TLS. The clients' handshakes would only take processor time from the nodes.
        text = re.sub(r"(?m)^tls = .*\n", "", text)

        if process not in self.gateways:
            text = re.sub(r"\[gateway]\n(.+\n)+", "", text)
        if process not in self.nodes:
            text = re.sub(r"\[node]\n(.+\n)+", "", text)
            text = text.replace("[gateway]", f'[gateway]\nregion = "{region_of(process)}"')
        self._file(process).write_text(text)

    def _policy(self) -> str:
        setup = self.setup
        digest = hashlib.sha256(API_KEY.encode()).hexdigest()
        homes = f'homes = [{{ name = "home", shards = 2, prefer = "{setup.home}" }}]'
        return f"""
{homes if setup.home else ""}

[[tenant]]
name = "shop"
{'home = "home"' if setup.home else ""}
credentials = [{{ name = "client", api_key_sha256 = "{digest}", use = ["gateway", "claims"] }}]

[[operation]]
match = "POST /payments"
money = {"true" if setup.respond == "durable" else "false"}
respond = "{setup.respond}"
wait = "0s"
lease = "{setup.lease_seconds}s"
max_snapshot = "{setup.max_snapshot}"
"""
