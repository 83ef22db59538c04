"""The payments example: its provider, two replicas and PostgreSQL, behind three nodes."""

import hashlib
import re
import runpy
import signal
import time
import uuid
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from rig import files, packages, postgres
from rig.cluster import CLIENT_TIMEOUT, GATEWAY_PORT, PLAIN, Cluster, client_headers
from rig.native import ROOT
from rig.process import Process
from rig.testbed import LOOPBACK, Site
from rig.wire import Response, send

EXAMPLE = ROOT / "examples/payments"
# `serve` rejects the example's API key, so the rig's takes its place.
DIGEST = hashlib.sha256(files.API_KEY.encode()).hexdigest()
POLICY = re.sub("[0-9a-f]{64}", DIGEST, (EXAMPLE / "policy.toml").read_text())
PORTS = (3001, 3002)


class Shop(Cluster):
    def __init__(self, binary: Path, site: Site, resumes: bool) -> None:
        setup = replace(
            PLAIN,
            policy=POLICY if resumes else POLICY.partition("on_unknown")[0],
            init_flags=("--encrypt",),
            has_own_api=True,
            settings={"gateway.upstream": [f"http://{LOOPBACK}:{port}" for port in PORTS]},
        )
        super().__init__(binary, site, setup)
        self.killed_at = 0.0

    async def prepare(self) -> None:
        # The provider runs in this process, so that it can kill between a charge and its response.
        with self.network.namespaces["A"].entered():
            self._provider = runpy.run_path(str(EXAMPLE / "provider.py"))["Provider"]()
        self.cleanup.enter_context(self._provider)
        self.cleanup.callback(self._provider.shutdown)

        self.database = await postgres.Postgres(self).start()
        self.replicas = {port: await self._start_replica(port) for port in PORTS}
        await super().prepare()
        await self.settle(2)

    async def pay(self, order: str, node: int = 1) -> Response:
        body = {"reference": order, "cents": 1200, "card": "pm_card_visa"}
        gateway = self.address(node, GATEWAY_PORT)
        return await send(gateway, "/payments", body, client_headers(order), CLIENT_TIMEOUT)

    async def time_payment(self, order: str | None = None) -> float:
        began = time.monotonic()
        response = await self.pay(order or uuid.uuid4().hex)
        if response.status != 201:
            raise RuntimeError(f"a payment has failed: {response}")
        return time.monotonic() - began

    def fatal_order(self, victim: Callable[[int], Process]) -> str:
        """An order whose charge kills a process. `victim` gets the port of the order's replica."""

        def kill(api_key: str) -> None:
            self.killed_at = time.monotonic()
            victim(int(api_key.removeprefix("sk_test_"))).send_signal(signal.SIGKILL)

        order = uuid.uuid4().hex
        self._provider.after_charge[order] = kill
        return order

    async def check_paid_once(self, order: str) -> None:
        rows = await self.database.query(f"SELECT 1 FROM payments WHERE reference = '{order}'")
        charges = self._provider.charges[order]
        if charges != 1 or len(rows) != 1:
            raise RuntimeError(f"a payment has {charges} charges and {len(rows)} rows")

    async def _start_replica(self, port: int) -> Process:
        uvicorn = [packages.PYTHON, "-m", "uvicorn", "app:app", f"--app-dir={EXAMPLE}"]
        env = {
            "PYTHONPATH": packages.PYTHON_PATH,
            "DATABASE_URL": postgres.url(scheme="postgresql+asyncpg"),
            "PROVIDER_URL": self._provider.url,
            "STRIPE_API_KEY": f"sk_test_{port}",
        }
        command = [*uvicorn, f"--port={port}", "--no-access-log"]
        return await self.spawn(f"replica-{port}", command, port=port, env=env)
