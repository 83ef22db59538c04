"""Three nodes as the manual's first guide starts them: from flags, encrypted, with a backup."""

import asyncio
import json
import re
import secrets
from contextlib import closing, suppress
from pathlib import Path

from rig import api
from rig.cluster import API_PORT, GATEWAY_PORT, PEER_PORT, Cluster
from rig.store import Site
from rig.wire import read_message

POLICY = """
[auth.passthrough]
tenant = "app"
from = ["header:Authorization", "cookie:sessionid"]
credentials = "rotating"

[[operation]]
match = "POST /v1/payments"
money = true
store = { "500" = "unknown" }

[defaults]
scope = "account"
on_unknown = "expire"
"""


class FirstCluster(Cluster):
    def __init__(self, binary: Path, site: Site, bodies: list[bytes]) -> None:
        super().__init__(binary, site)
        self.secret = secrets.token_hex(32)
        self.bodies = bodies

    def command(self, process: int) -> list[str]:
        return [
            "env",
            f"ONCEGATE_SECRET={self.secret}",
            f"ONCEGATE_BACKUP={self.folder}/backups",
            str(self.binary),
            "serve",
            f"--upstream=http://{api.HOST}:{api.PORT}",
            "--policy=policy.toml",
            f"--node-id={process}",
            f"--data-dir=data/{process}",
            "--ephemeral",
            f"--listen={self.address(process, GATEWAY_PORT)}",
            f"--api-listen={self.address(process, API_PORT)}",
            f"--advertise={self.address(process, PEER_PORT)}",
            *([f"--join={self.address(1, PEER_PORT)}"] if process > 1 else []),
        ]

    async def prepare(self) -> None:
        for namespace in self.network.namespaces.values():
            listener = namespace.new_socket()
            listener.bind((api.HOST, api.PORT))
            self.cleanup.callback((await asyncio.start_server(self._respond, sock=listener)).close)

        (self.folder / "policy.toml").write_text(POLICY)
        (self.folder / "backups").mkdir()
        self._admin_token = ""
        for node in self.nodes:
            await self.start(node)
        await self.wait_ready(1)
        self._admin_token = (self.folder / "data/1/admin.token").read_text().strip()

        for node in self.nodes[1:]:
            member = f"--id={node}", f"--addr={self.address(node, PEER_PORT)}", "--region=main"
            add = "cluster", "add-node", "--data-dir=data/1", "--wait=3m"
            await self.run(1, str(self.binary), *add, *member)
            await self.wait_ready(node)

    async def peer_bytes(self) -> int:
        """What the nodes' connections have delivered to each other, without packet headers."""
        ports = f"sport = {PEER_PORT} or dport = {PEER_PORT}"
        sockets = "".join([await self.run(node, "ss", "-tin", ports) for node in self.nodes])
        return sum(map(int, re.findall(r"bytes_received:(\d+)", sockets)))

    async def _respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                _, _, request = await read_message(reader)
                body = self.bodies[json.loads(request)["order"]]
                head = "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\n"
                writer.write(f"{head}content-length: {len(body)}\r\n\r\n".encode() + body)
