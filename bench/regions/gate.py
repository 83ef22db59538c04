"""An oncegate cluster, a load balancer in each region, and an API that records its effects."""

import asyncio
import base64
import hashlib
import json
import random
import secrets
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from network import Address, Network

from .store import NAMES, REGIONS, Store, region_of, reserve, text
from .wire import REFUSED, Response, read_message, send, until

TOKEN, ADMIN_TOKEN = "client", "admin"
LEASE_SECONDS = 5
CLIENT_TIMEOUT = 80
RECORD_BYTES = 50_000

# Processes from this number on are standalone gateways, one for each region.
FIRST_GATEWAY = 100


@dataclass(frozen=True)
class Setup:
    binary: Path
    nodes: int
    respond: str
    has_standalone_gateways: bool
    home: str | None  # The region that the tenant's home prefers.


class Gate(Store):
    def __init__(self, folder: Path, network: Network, setup: Setup) -> None:
        super().__init__(folder, network, setup.nodes)
        self.setup, self.binary = setup, setup.binary
        standalone = [FIRST_GATEWAY + it for it in range(len(REGIONS))]
        self.gateways = standalone if setup.has_standalone_gateways else self.nodes
        self.processes = sorted({*self.nodes, *self.gateways})
        self.peer, self.api, self.gateway = (
            {process: reserve() for process in self.processes} for _ in range(3)
        )
        self.effects: Counter[str] = Counter()
        self._starting: set[int] = set()

    async def prepare(self) -> None:
        upstream = await self.network.listen(self._serve_api)
        (self.folder / "cluster.secret").touch(0o600)
        (self.folder / "cluster.secret").write_text(secrets.token_hex(32))
        (self.folder / "admin.token").touch(0o600)
        (self.folder / "admin.token").write_text(ADMIN_TOKEN)
        (self.folder / "policy.toml").write_text(self._policy())

        for process in self.processes:
            (self.folder / f"{process}.toml").write_text(await self._file(process, upstream))
            await self.start(process)
        for process in self.processes:
            await self.wait_ready(process)

    def command(self, process: int) -> list[str]:
        role = ["serve", "--policy", "policy.toml"] if process in self.nodes else ["gateway"]
        return [str(self.binary), *role, "--config", f"{process}.toml"]

    async def start(self, process: int) -> None:
        self._starting.add(process)
        await super().start(process)

    async def wait_ready(self, process: int) -> None:
        """Wait until a process is ready. Only then does its load balancer use it."""

        async def is_ready() -> bool:
            if self.running[process].returncode is not None:
                raise RuntimeError(f"process {process} has exited; run again with --logs")
            return (await send(self.api[process], "/readyz")).status == 200

        await until(f"process {process} to be ready", is_ready)
        self._starting.discard(process)

    async def admin(self, node: int, path: str) -> Any:
        headers = {"authorization": f"Bearer {ADMIN_TOKEN}"}
        response = await send(self.api[node], f"/v1/admin/{path}", headers=headers)
        return response.json() if response.status == 200 else None

    async def leaders(self) -> list[int] | None:
        status = await self.admin(min(self.running), "cluster")
        if not status or any(not it["leader"] or "moving_to" in it for it in status["shards"]):
            return None
        version = status["feature_version"]
        is_upgraded = version["active"] == version["supported"]
        return [it["leader"] for it in status["shards"]] if is_upgraded else None

    async def applied(self, node: int) -> dict[int, int]:
        """The applied index of each of a node's replicas."""
        status = await self.admin(node, "cluster") or {"shards": []}
        own = (it for it in status["shards"] if node in it["replicas"])
        return {it["id"]: it.get("applied_index") or 0 for it in own}

    async def attempt(self, region: int, key: str, handler_seconds: float) -> Response:
        headers = {"authorization": f"Bearer {TOKEN}", "idempotency-key": key}
        body = {"id": key, "seconds": handler_seconds}
        usable = [it for it in self.gateways if it not in self._starting]
        random.shuffle(usable)

        # The load balancer leaves its region only if no gateway there accepts a connection.
        for gateway in sorted(usable, key=lambda it: region_of(it) != region):
            response = await send(self.gateway[gateway], "/payments", body, headers, CLIENT_TIMEOUT)
            if response is not REFUSED:
                return response
        return REFUSED

    async def keys_for_a_person(self) -> set[str]:
        keys: set[str] = set()
        after = ""

        async def has_read_all() -> bool:
            nonlocal after
            page = await self.admin(min(self.running), f"records?limit=100{after}")
            if page is None:
                return False
            keys.update(record["key"] for record in page["records"])
            after = f"&after={page['next']}"
            return page["next"] is None

        await until("the list of indeterminate records", has_read_all)
        return keys

    async def run(self, *arguments: str) -> bytes:
        """Run an oncegate command, and return its output."""
        pipe = asyncio.subprocess.PIPE
        command = await asyncio.create_subprocess_exec(
            self.binary, *arguments, cwd=self.folder, stdout=pipe, stderr=pipe
        )
        try:
            output, errors = await command.communicate()
        finally:
            with suppress(ProcessLookupError):
                command.kill()
        if command.returncode:
            raise RuntimeError(f"oncegate {' '.join(arguments[:2])}: {errors.decode()[-300:]}")
        return output

    async def import_records(self, megabytes: float) -> None:
        """Store responses that cannot be compressed."""
        with (self.folder / "records.ndjson").open("w") as file:
            for number in range(int(megabytes * 1e6 / RECORD_BYTES)):
                body = base64.b64encode(random.randbytes(RECORD_BYTES)).decode()
                name = {"tenant": "shop", "operation": "POST /old", "key": str(number)}
                response = {"status": 200, "body_base64": body}
                print(json.dumps({**name, "payload": number, "response": response}), file=file)

        api = text(self.api[min(self.running)])
        access = ["--api", api, "--token-file", "admin.token"]
        await self.run("records", "import", "records.ndjson", *access)
        (self.folder / "records.ndjson").unlink()

    async def _serve_api(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            while True:
                _, _, body = await read_message(reader)
                payment = json.loads(body)
                self.effects[payment["id"]] += 1
                await asyncio.sleep(payment["seconds"])
                receipt = secrets.token_hex(16).encode()
                writer.write(b"HTTP/1.1 201 Created\r\ncontent-length: 32\r\n\r\n" + receipt)

    def _policy(self) -> str:
        client, admin = (hashlib.sha256(it.encode()).hexdigest() for it in (TOKEN, ADMIN_TOKEN))
        homes, home = "", ""
        if self.setup.home:
            homes = f'homes = [{{ name = "home", shards = 2, prefer = "{self.setup.home}" }}]'
            home = 'home = "home"'
        return f"""
{homes}
admin = [{{ name = "admin", role = "operator", token_sha256 = "{admin}" }}]
defaults = {{ lease = "{LEASE_SECONDS}s", respond = "{self.setup.respond}", wait = "0s" }}

[[tenant]]
name = "shop"
{home}
credentials = [{{ name = "client", api_key_sha256 = "{client}", use = ["gateway", "claims"] }}]
"""

    async def _file(self, process: int, upstream: Address) -> str:
        region, peers = region_of(process), ""
        for node in self.nodes:
            address, there = self.peer[node], region_of(node)
            if there != region:
                address = await self.network.open(region, there, address)
            peers += f'{{ id = {node}, addr = "{text(address)}", region = "{NAMES[there]}" }}, '

        lines = ["[cluster]", 'name = "regions"', f"shards = {len(self.nodes)}"]
        lines += ['secret_file = "cluster.secret"', f"peers = [{peers}]"]
        lines += ["[api]", f'listen = "{text(self.api[process])}"']
        if process in self.nodes:
            lines += ["[node]", f"id = {process}", f'data_dir = "data/{process}"']
            lines += [f'peer_listen = "{text(self.peer[process])}"']
        if process in self.gateways:
            lines += ["[gateway]", f'listen = "{text(self.gateway[process])}"']
            lines += [f'upstream = "http://{text(upstream)}"', f'region = "{NAMES[region]}"']
        return "\n".join(lines) + "\n"
