"""An empty Restate cluster in front of an application."""

import asyncio
import json
import re
import subprocess
import sys
from pathlib import Path

from rig.packages import NODE_MODULES
from rig.process import Process
from rig.testbed import LOOPBACK, Testbed
from rig.wire import Address, send, until

# Each node adds its index to these.
PEER_PORT = 5120
ADMIN_PORT = 9070
INGRESS_PORT = 9080

DEFAULT_PARTITIONS = 24
LEADERS = re.compile(rb"restate_num_active_partition_leaders\{.*\} (\d+)")


def install() -> Path:
    facts = "`${parseInt(process.versions.node)} ${process.arch}`"
    version, architecture = subprocess.check_output(["node", "-p", facts], text=True).split()
    if int(version) < 22:
        sys.exit("Restate's SDK needs Node.js 22 or later")

    server = NODE_MODULES / f"@restatedev/restate-server-linux-{architecture}/bin/restate-server"
    if not server.exists():
        npm = ["npm", "ci", "--include=optional", "--ignore-scripts", "--no-audit", "--no-fund"]
        subprocess.run(npm, cwd=NODE_MODULES.parent, stdout=sys.stderr, check=True)
    return server


class Restate:
    def __init__(self, testbed: Testbed, nodes: int, is_tuned: bool) -> None:
        self._testbed = testbed
        self._nodes = range(nodes)
        self._is_tuned = is_tuned
        self._partitions = nodes if is_tuned else DEFAULT_PARTITIONS
        self.processes: list[Process] = []

    async def start(self, binary: Path, application: str) -> list[Address]:
        """Return the addresses for clients."""
        for node in self._nodes:
            (self._testbed.folder / f"{node}.toml").write_text(self._configuration(node))
            command = [str(binary), f"--config-file={node}.toml"]
            process = await self._testbed.spawn(str(node), command, env={"DO_NOT_TRACK": "1"})
            self.processes.append(process)

        await until("Restate's leaders to settle", self._is_settled)
        await self._call(ADMIN_PORT, "/deployments", {"uri": application})
        for node in self._nodes:
            await self._call(ADMIN_PORT + node, "/services/payments")
            await self._call(INGRESS_PORT + node, "/restate/health")
        return [self._testbed.loopback(INGRESS_PORT + node) for node in self._nodes]

    async def _call(self, port: int, path: str, body: object = None) -> None:
        async def succeeds() -> bool:
            headers = {"accept": "application/json"}
            response = await send(self._testbed.loopback(port), path, body, headers)
            return 200 <= response.status < 300

        await until(f"Restate to serve {path}", succeeds)

    async def _leaders(self) -> list[int]:
        counts = []
        for node, process in enumerate(self.processes):
            process.check_running()
            metrics = await send(self._testbed.loopback(PEER_PORT + node), "/metrics")
            counts.append(sum(map(int, LEADERS.findall(metrics.body))))
        return counts

    async def _is_settled(self) -> bool:
        """A new cluster moves its leaders, which would delay payments and repeat their steps."""
        before = await self._leaders()
        await asyncio.sleep(3)
        return sum(before) == self._partitions and before == await self._leaders()

    def _configuration(self, node: int) -> str:
        peers = [f"http://{LOOPBACK}:{PEER_PORT + peer}" for peer in self._nodes]
        return f"""
            node-name = "node-{node}"
            base-dir = "data"
            auto-provision = {json.dumps(node == 0)}
            default-replication = {len(peers) // 2 + 1}
            default-num-partitions = {self._partitions}
            {'default-journal-retention = "0s"' if self._is_tuned else ""}
            disable-telemetry = true
            log-filter = "warn"
            listen-mode = "tcp"
            bind-ip = "{LOOPBACK}"
            bind-port = {PEER_PORT + node}
            advertised-host = "{LOOPBACK}"
            advertised-address = "{peers[node]}"
            admin.advertised-address = "http://{LOOPBACK}:{ADMIN_PORT + node}"
            ingress.advertised-address = "http://{LOOPBACK}:{INGRESS_PORT + node}"
            admin.bind-address = "{LOOPBACK}:{ADMIN_PORT + node}"
            ingress.bind-address = "{LOOPBACK}:{INGRESS_PORT + node}"
            metadata-client.addresses = {peers}
            log-server.rocksdb-disable-wal-fsync = false
        """
