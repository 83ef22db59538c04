"""An oncegate cluster from `cluster init`, with a load balancer and an API in each region."""

import json
import random
import re
import ssl
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from . import api, files
from .cgroup import Limits
from .native import compiled
from .network import REGIONS
from .process import Process
from .store import Order, Site, Store
from .wire import REFUSED, Address, Response, send, until

API_KEY = files.API_KEY
CLIENT_TIMEOUT = 80

PEER_PORT = 7101
API_PORT = 7201
GATEWAY_PORT = 8080

# Processes from this number on are standalone gateways, which take the regions in turn.
FIRST_GATEWAY = 100


@dataclass(frozen=True)
class Setup:
    nodes: int = 3  # A cluster forms with one, three or five. The others join it.
    placement: str = REGIONS  # The regions that the nodes take in turn.
    is_one_region: bool = False  # Gives every node the same region in its configuration.
    has_zones: bool = False  # Gives every first member a zone of its own.
    has_standalone_gateways: bool = False
    standalone_gateways: tuple[int, ...] = ()  # Their numbers, in place of one for each region.
    keeps_node_gateways: bool = False  # Beside the standalone ones.
    limits: Mapping[int, Limits] = field(default_factory=dict)  # By process.
    shared_limits: Limits | None = None  # Of all first processes together.

    is_plain: bool = False  # Without certificates, encryption and the library that slows disks.
    has_client_tls: bool = False  # On the gateways and the APIs, of a cluster that is not plain.
    skips_syncs: bool = False  # Lets many clusters share a disk, and loads that library.
    init_flags: tuple[str, ...] = ()  # Of `cluster init`.
    flags: tuple[str, ...] = ()  # Of `serve` and `gateway`.
    settings: Mapping[str, object] = field(default_factory=dict)  # Such as "memory.bodies".
    own_settings: Mapping[int, Mapping[str, object]] = field(default_factory=dict)  # By process.
    has_own_api: bool = False  # The case starts the API, in place of the rig's.

    # Starts with the policy of `policy init` and these further defaults. `policy` is appended.
    first_policy: Mapping[str, object] | None = None
    policy: str | None = None  # Replaces the policy that the next four fields describe.
    respond: str = "durable"
    lease_seconds: int = 10
    max_snapshot: str = "64KiB"
    home: str | None = None  # The region that the tenant's home prefers.

    @property
    def has_disk_library(self) -> bool:
        return self.skips_syncs or not self.is_plain


# Three nodes on one host, with the default settings. Vary it with `dataclasses.replace`.
PLAIN = Setup(placement=REGIONS[0], is_plain=True, policy=files.tenant())


def client_headers(key: str, api_key: str = API_KEY) -> dict[str, str]:
    return {"authorization": f"Bearer {api_key}", "idempotency-key": key}


class Cluster(Store):
    def __init__(self, binary: Path, site: Site, setup: Setup | None = None) -> None:
        self.binary = binary
        self.setup = setup or Setup()
        first_members = max(size for size in (1, 3, 5) if size <= self.setup.nodes)
        super().__init__(site, first_members, self.setup.placement)

        standalone = [FIRST_GATEWAY + index for index in range(len(self.regions))]
        self.gateways = standalone if self.setup.has_standalone_gateways else self.nodes
        self.gateways = list(self.setup.standalone_gateways) or self.gateways
        self.processes = sorted({*self.nodes, *self.gateways})
        self.withdrawn: set[int] = set()  # Processes that the load balancers do not use.
        self.api = api.Api()
        self._admin_token = files.ADMIN_TOKEN

    async def prepare(self) -> None:
        if not self.setup.has_own_api:
            for namespace in self.network.namespaces.values():
                server = await self.api.listen(namespace)
                self.cleanup.callback(server.close)

        for process, limits in self.setup.limits.items():
            self.limit(process, limits)
        if shared := self.setup.shared_limits:
            self.cgroups = dict.fromkeys(self.processes, self.new_cgroup(shared))

        self.slow_disks(0)
        await self._init()
        for process in self.processes:
            await self.start(process)
        for process in self.processes:
            await self.wait_ready(process)
        while len(self.nodes) < self.setup.nodes:
            await self.add_node()

    @cached_property
    def tls(self) -> ssl.SSLContext:
        """The settings of a client that trusts the cluster's CA."""
        context = ssl.create_default_context(cafile=self.folder / "ca.pem")

        # A host may prefer another curve, whose handshakes cost several times as much.
        context.set_ecdh_curve("X25519")
        return context

    def address(self, process: int, port: int) -> Address:
        # `cluster init` needs addresses before it has written the CA.
        is_secure = self.setup.has_client_tls and (self.folder / "ca.pem").exists()
        return super().address(process, port)._replace(tls=self.tls if is_secure else None)

    def command(self, process: int) -> list[str]:
        role = ["serve", "--policy=policy.toml"] if process in self.nodes else ["gateway"]
        command = [str(self.binary), *role, f"--config={self._file(process)}", *self.setup.flags]
        if not self.setup.has_disk_library:
            return command

        preload = compiled("jepsen/preload/fsync.c", "-shared", "-fPIC", "-ldl")
        disk = ["env", f"LD_PRELOAD={preload}", f"ONCEGATE_FSYNC_FILE={self.folder}/fsync"]
        return disk + command

    async def start_api(self, command: Sequence[str], **env: str) -> list[Process]:
        """Run the case's own API in every region. It must listen on 127.0.0.1, at $PORT."""
        if not self.setup.has_own_api:
            raise RuntimeError("the rig's API is running; set `has_own_api` in the Setup")

        env["PORT"] = str(api.PORT)
        return [
            await self.spawn(f"api-{region}", command, port=api.PORT, region=region, env=env)
            for region in self.regions
        ]

    async def add_node(self) -> None:
        """Start one more node, and wait until it has its share of the replicas."""
        await self.wait_ready(await self._admit_node("--wait=1h"))

    async def replace_node(self, dead: int) -> int:
        """Replace a dead node as the manual says, and return the new one."""
        node = await self._admit_node()
        await self.cli(1, "cluster", "remove-node", f"--id={dead}", "--wait=1h")
        await self.wait_ready(node)
        return node

    async def _admit_node(self, *flags: str) -> int:
        if not self.setup.is_plain:
            raise RuntimeError("a joining node has no certificate; set `is_plain` in the Setup")

        node = len(self.nodes) + 1
        self.nodes.append(node)
        self.processes.append(node)
        self._adapt_file(node)
        await self.start(node)

        place = f"--addr={self.address(node, PEER_PORT)}", f"--region={self._stated_region(node)}"
        await self.cli(1, "cluster", "add-node", f"--id={node}", *place, *flags)
        return node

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
        if seconds and not self.setup.has_disk_library:
            raise RuntimeError("a plain cluster cannot slow its disks")
        usual = "lie" if self.setup.skips_syncs else ""
        (self.folder / "fsync").write_text(f"slow {seconds * 1000:.0f}" if seconds else usual)

    def heal(self) -> None:
        self.network.links.heal()
        self.slow_disks(0)

    async def attempt(self, region: str, order: Order) -> Response:
        headers = client_headers(order.key, order.api_key)
        usable = [gateway for gateway in self.gateways if gateway not in self.withdrawn]
        random.shuffle(usable)

        # The load balancer leaves its region only if no gateway there accepts a connection.
        for gateway in sorted(usable, key=lambda process: self.region_of(process) != region):
            address = self.address(gateway, GATEWAY_PORT)
            response = await send(address, order.path, order.body(), headers, CLIENT_TIMEOUT)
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

    async def metric(self, pattern: str) -> list[float]:
        """Every process's values of the series that match, without their prefix `oncegate_`."""
        values: list[str] = []
        for process in list(self.running):
            response = await self.get(process, "/metrics", timeout=30)
            if response.status != 200:
                raise RuntimeError(f"process {process} does not serve its metrics")
            values += re.findall(
                rf"(?m)^oncegate_{pattern}(?:{{.*}})? (\S+)$", response.body.decode()
            )
        return [float(value) for value in values]

    def addresses(self, port: int, processes: Iterable[int]) -> str:
        return ",".join(str(self.address(process, port)) for process in processes)

    async def cli(self, node: int, *arguments: str) -> str:
        """Run an oncegate command beside a node, as its operator."""
        api_address = self.address(node, API_PORT)
        access = [f"ONCEGATE_API={api_address}", f"ONCEGATE_TOKEN={self._admin_token}"]
        if api_address.tls:
            access.append("ONCEGATE_CA_FILE=ca.pem")
        return await self.run(node, "env", *access, str(self.binary), *arguments)

    async def run(self, node: int, *words: str) -> str:
        """Run a program beside a node, and return its output."""
        return await self.output(*words, region=self.region_of(node))

    async def bench(self, kind: str, nodes: Sequence[int], **options: object) -> list[Any]:
        """Run `oncegate bench KIND` against nodes, beside the first, and return its results."""
        if kind in ("gateway", "replays"):
            options["gateway"] = self.addresses(GATEWAY_PORT, nodes)
        else:
            options["api"] = self.addresses(API_PORT, nodes)
        options.setdefault("api_key", API_KEY)

        flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        lines = await self.cli(nodes[0], "bench", kind, "--json", *flags)
        return [json.loads(line) for line in lines.splitlines()]

    async def throughput(self, seconds: int, warm_up: int = 1) -> tuple[float, float]:
        """Claims a second at all nodes, and then protected requests a second at one gateway."""
        claims, *_ = await self.bench("claims", self.nodes, seconds=seconds, warm_up=warm_up)
        requests, *_ = await self.bench(
            "gateway", self.gateways[:1], seconds=seconds, warm_up=warm_up
        )
        return claims["per_second"], requests["per_second"]

    async def start_bench_api(self) -> None:
        """Run the minimal API that `bench` needs behind a gateway."""
        address = f"{api.HOST}:{api.PORT}"
        await self.start_api([str(self.binary), "bench", "upstream", f"--listen={address}"])

    async def apply(self, policy: str) -> None:
        (self.folder / "policy.toml").write_text(files.with_admin(policy))
        await self.cli(min(self.running), "policy", "apply", "policy.toml")

    async def _init(self) -> None:
        setup = self.setup
        policy = setup.policy or self._policy()
        if setup.first_policy is not None:
            first = await self.cli(1, *files.POLICY_INIT)
            policy = files.with_defaults(first, setup.first_policy) + (setup.policy or "")
        (self.folder / "policy.toml").write_text(files.with_admin(policy))

        options = ["--dir=nodes" if setup.is_plain else "--folders", "--policy=policy.toml"]
        options += [f"--data-dir={self.folder}/data", f"--upstream=http://{api.HOST}:{api.PORT}"]
        for node in self.nodes:
            zone = f",zone=zone-{node}" if setup.has_zones else ""
            options += [f"--node={self.address(node, PEER_PORT)}={self._stated_region(node)}{zone}"]

        await self.cli(1, "cluster", "init", "rig", *options, *setup.init_flags)
        for process in self.processes:
            self._adapt_file(process)

    def _stated_region(self, process: int) -> str:
        return REGIONS[0] if self.setup.is_one_region else self.region_of(process)

    def _original_file(self, process: int) -> Path:
        if self.setup.is_plain:
            return self.folder / "nodes/node-1.toml"

        # A standalone gateway shares the secrets and the certificate of a node.
        node = process if process in self.nodes else (process - FIRST_GATEWAY) % len(self.nodes) + 1
        return self.folder / f"node-{node}/oncegate.toml"

    def _file(self, process: int) -> Path:
        return self._original_file(process).with_name(f"{process}.toml")

    def _adapt_file(self, process: int) -> None:
        tables = tomllib.loads(self._original_file(process).read_text())

        # A region's processes share a namespace, so each listens only on its own address.
        for table, port in (("api", API_PORT), ("gateway", GATEWAY_PORT)):
            tables.setdefault(table, {}).update(listen=str(self.address(process, port)))

            # In most cases, the clients' handshakes would only take processor time from the nodes.
            if not self.setup.has_client_tls:
                tables[table]["tls"] = None
        tables["node"].update(
            id=process,
            data_dir=f"{self.folder}/data/{process}",
            peer_listen=str(self.address(process, PEER_PORT)),
        )

        settings = {**self.setup.settings, **self.setup.own_settings.get(process, {})}
        for name, value in settings.items():
            table, key = name.split(".", 1)
            tables.setdefault(table, {})[key] = value

        # A backup needs the key. Otherwise a plain cluster has it only on request.
        needs_key = "backup" in tables or "--encrypt" in self.setup.init_flags
        if self.setup.is_plain and not needs_key:
            tables.pop("encryption", None)

        if process not in self.nodes:
            del tables["node"]
            tables["gateway"]["region"] = self._stated_region(process)
        elif process not in self.gateways and not self.setup.keeps_node_gateways:
            del tables["gateway"]
        self._file(process).write_text(files.toml(tables))

    def _policy(self) -> str:
        setup = self.setup
        payments = files.operation(
            "POST /payments",
            money=setup.respond == "durable",
            respond=setup.respond,
            wait="0s",
            lease=f"{setup.lease_seconds}s",
            max_snapshot=setup.max_snapshot,
        )
        if not setup.home:
            return files.tenant() + payments

        homes = files.toml({"homes": [{"name": "home", "shards": 2, "prefer": setup.home}]})
        return homes + files.tenant(home="home") + payments
