"""etcd with its default settings, as the measure of ordinary Raft. A payment is two writes."""

import asyncio
import base64
import random
from pathlib import Path
from typing import Any

from .network import REGIONS
from .store import Order, Site, Store, region_of
from .wire import REFUSED, Response, send, until

API_PORT = 2379
PEER_PORT = 2380

# Longer than etcd's own timeout for a write.
TIMEOUT = 30


class Etcd(Store):
    def __init__(self, binary: Path, site: Site) -> None:
        super().__init__(site, len(REGIONS))
        self.binary = binary

    async def prepare(self) -> None:
        for node in self.nodes:
            await self.start(node)
        await until("etcd's leader to be in region A", self._lead_from_best_region)

    def command(self, process: int) -> list[str]:
        peers = {node: f"http://{self.address(node, PEER_PORT)}" for node in self.nodes}
        api = f"http://{self.address(process, API_PORT)}"
        return [
            str(self.binary),
            "--pre-vote=true",  # The default since etcd 3.5.
            f"--name={process}",
            f"--data-dir=data/{process}",
            f"--initial-cluster={','.join(f'{node}={url}' for node, url in peers.items())}",
            f"--listen-peer-urls={peers[process]}",
            f"--initial-advertise-peer-urls={peers[process]}",
            f"--listen-client-urls={api}",
            f"--advertise-client-urls={api}",
        ]

    async def leaders(self) -> list[int] | None:
        for node in self.running:
            status = await self._status(node)
            if status and status.get("leader") == status["header"]["member_id"]:
                return [node]
        return None

    async def attempt(self, region: str, order: Order) -> Response:
        claimed = await self._put(region, order.key, b"claimed")
        if claimed.status != 200:
            return claimed

        await asyncio.sleep(order.handler_seconds)
        return await self._put(region, order.key, random.randbytes(order.response_bytes))

    async def _put(self, region: str, key: str, value: bytes) -> Response:
        body = {
            "key": base64.b64encode(key.encode()).decode(),
            "value": base64.b64encode(value).decode(),
        }
        for node in sorted(self.nodes, key=lambda node: region_of(node) != region):
            response = await self._call(node, "kv/put", body)
            if response is not REFUSED:
                return response
        return REFUSED

    async def _call(self, node: int, method: str, body: object) -> Response:
        return await send(self.address(node, API_PORT), f"/v3/{method}", body, timeout=TIMEOUT)

    async def _status(self, node: int) -> Any:
        response = await self._call(node, "maintenance/status", {})
        return response.json() if response.status == 200 else None

    async def _lead_from_best_region(self) -> bool:
        self.check_running()
        leaders = await self.leaders()
        first = await self._status(1)
        if leaders and first and leaders != [1]:
            target = {"targetID": first["header"]["member_id"]}
            await self._call(leaders[0], "maintenance/transfer-leadership", target)
        return leaders == [1]
