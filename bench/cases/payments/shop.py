"""The applications, their provider and database, and their clients."""

import asyncio
import json
import socket
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from rig import postgres
from rig.process import Process, cpu_seconds
from rig.testbed import Site, Testbed
from rig.wire import Address, Reader, send

from .report import Phase

PORTS = {"provider": 3000, "oncegate": 3001, "oncegate-single": 3002, "restate": 3003}

# The steps that each application records in PostgreSQL for a payment.
STEPS = {"oncegate": 3, "oncegate-single": 2, "restate": 0}

TABLES = """
CREATE TABLE reservations (reference text PRIMARY KEY, writes integer DEFAULT 1);
CREATE TABLE payments (
    reference text PRIMARY KEY, cents integer, charge text, writes integer DEFAULT 1
)
"""


class Shop(Testbed):
    """It outlives the clusters, so that the applications' code stays compiled."""

    def __init__(self, site: Site, programs: Path, nodes: int) -> None:
        super().__init__(site)
        self._programs = programs
        self._nodes = nodes
        self.running: dict[str, Process] = {}

    async def prepare(self) -> None:
        # It holds oncegate's journal, so it is replicated like a cluster.
        self._database = await postgres.Postgres(self).start(nodes=self._nodes)
        await self._database.query(TABLES)
        await self.start("provider")

    def url(self, name: str) -> str:
        return f"http://{self.loopback(PORTS[name])}"

    async def start(self, name: str) -> None:
        program, _, form = name.partition("-")
        env = {
            "PORT": str(PORTS[name]),
            "DATABASE_URL": postgres.url(),
            "PROVIDER_URL": self.url("provider"),
            "NODE_ENV": "production",
            "RESTATE_LOGGING": "WARN",
        }
        command = ["node", f"{self._programs}/{program}.mjs", form]
        self.running[name] = await self.spawn(name, command, port=PORTS[name], env=env)

    async def pay(
        self,
        application: str,
        nodes: list[Process],
        addresses: list[Address],
        phases: Sequence[tuple[int, int]],
    ) -> list[Phase]:
        """Run each phase's clients for its seconds, and check the effects."""
        roles = {
            "Cluster": nodes,
            "Application": [self.running[application]],
            "PostgreSQL": self._database.servers[:1],
            "Standbys": self._database.servers[1:],
            "Provider": [self.running["provider"]],
        }
        plan = json.dumps({"addresses": list(map(str, addresses)), "phases": phases})
        ours, theirs = socket.socketpair()
        with theirs:
            command = ["node", f"{self._programs}/load.mjs", plan]
            await self.spawn("load", command, output=theirs.fileno())

        # The last line lists every payment.
        reader, writer = await asyncio.open_connection(sock=ours, limit=1 << 30)
        results = []
        with closing(writer):
            before = {role: cpu_seconds(processes) for role, processes in roles.items()}
            for _ in phases:
                phase = await _read_result(reader)
                after = {role: cpu_seconds(processes) for role, processes in roles.items()}
                used = {role: after[role] - before[role] for role in roles}
                used["Generator"] = phase["cpuSeconds"]
                results.append(Phase(phase["latencies"], phase["payments"], used))
                before = after
            await self._check(application, sorted(await _read_result(reader)))
        return results

    async def _check(self, application: str, paid: list[list[str]]) -> None:
        """Compare the effects with the clients' receipts, and then remove them."""
        query = self._database.query
        calls = (await send(self.loopback(PORTS["provider"]), "/")).json()
        reservations = await query("TABLE reservations")
        payments = await query("TABLE payments")

        def expect(name: str, found: list[list[str]], expected: list[list[str]]) -> None:
            if sorted(found) != expected:
                raise RuntimeError(f"{application}: the {name} do not match {len(paid)} receipts")

        expect("charges", [list(call) for call in set(map(tuple, calls))], paid)
        expect("reservations", [row[:-1] for row in reservations], [[order] for order, _ in paid])
        rows = [[order, "1200", charge] for order, charge in paid]
        expect("payments", [row[:-1] for row in payments], rows)
        await query("TRUNCATE reservations, payments")

        rewrites = sum(int(row[-1]) - 1 for row in reservations + payments)
        if steps := STEPS[application] * len(paid):
            expect("steps", await query("SELECT count(result) FROM oncegate_steps"), [[str(steps)]])
            if rewrites:
                raise RuntimeError(f"{application}: a transaction step has committed twice")
            await query("TRUNCATE oncegate_journals, oncegate_steps")

        if repeats := rewrites + len(calls) - len(paid):
            print(f"{application}: {repeats} steps ran again, with no effect", file=sys.stderr)


async def _read_result(reader: Reader) -> Any:
    line = await reader.readline()
    try:
        return json.loads(line)
    except ValueError:
        last_words = (line + await reader.read()).decode()[:3000]
        raise RuntimeError(f"the load generator has failed: {last_words}") from None
