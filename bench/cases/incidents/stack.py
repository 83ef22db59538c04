"""Two replicas of the API and their database, behind nginx or oncegate."""

import json
import signal
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from rig import files, nginx, packages, postgres
from rig.cluster import GATEWAY_PORT, PLAIN, Cluster
from rig.process import Process
from rig.testbed import Site, Testbed
from rig.wire import Address, listen, send, until

from . import stream

APP = "cases.incidents.app"
GUNICORN = [packages.PYTHON, "-mgunicorn", f"{APP}:wsgi", "--preload", "--bind=127.0.0.1:{port}"]
UVICORN = [packages.PYTHON, "-muvicorn", f"{APP}:asgi", "--port={port}", "--lifespan=off"]
SERVERS = {
    "gunicorn-sync": [*GUNICORN, "--workers=4"],
    "gunicorn-gthread": [*GUNICORN, "--workers=2", "--threads=8"],
    "uvicorn": [*UVICORN, "--workers=2", "--no-access-log"],
    "node": ["node", "{programs}/app.cjs", "{port}"],
}
PROXIES = ("nginx", "oncegate", "resume")


class Server(NamedTuple):
    process: Process
    address: Address

    async def wait_healthy(self) -> None:
        async def is_healthy() -> bool:
            self.process.check_running()
            return (await send(self.address, "/healthz")).status == 200

        await until(f"{self.address} to be healthy", is_healthy)


class Stack(Testbed):
    def __init__(self, site: Site, server: str, programs: Path) -> None:
        super().__init__(site)
        self._server = server
        self._programs = programs
        self.replicas: list[Server] = []
        self.proxies: list[Server] = []  # Clients use the first.
        self.cluster: Cluster | None = None

    async def prepare(self) -> None:
        events = await listen(self.loopback(stream.PORT), stream.serve)
        self.cleanup.callback(events.close)

        # gunicorn is among Django's packages.
        django = next(packages.TOOLS.glob("django/lib/*/site-packages"))
        env = {"PYTHONPATH": f"{packages.PYTHON_PATH}:{django}", "DATABASE_URL": postgres.url()}
        await postgres.Postgres(self).start("--fsync=off")
        create_tables = f"from {APP} import journal; journal().create_tables()"
        await self.output(packages.PYTHON, "-c", create_tables, env=env)

        for index, port in enumerate((3001, 3002)):
            self.fail(index, None)
            env["FAILURE"] = f"failure-{index}"
            words = [
                word.format(port=port, programs=self._programs) for word in SERVERS[self._server]
            ]
            process = await self.spawn(f"replica-{index}", words, env=env)
            self.replicas.append(Server(process, self.loopback(port)))
        for replica in self.replicas:
            await replica.wait_healthy()

    async def start_nginx(self, count: int) -> None:
        replicas = " ".join(f"server {replica.address} max_fails=0;" for replica in self.replicas)
        locations = f"""
            location / {{ proxy_pass http://api; }}
            location {stream.PATH} {{ proxy_pass http://{self.loopback(stream.PORT)}; }}
        """
        for port in range(GATEWAY_PORT, GATEWAY_PORT + count):
            process = await nginx.start(self, port, f"upstream api {{ {replicas} }}", locations)
            self.proxies.append(Server(process, self.loopback(port)))

    async def start_oncegate(
        self, binary: Path, count: int, resumes: bool, checks_health: bool
    ) -> Cluster:
        """The last proxy is the cluster's only node."""
        policy = files.toml({"service": [{"name": "events", "path": stream.PATH}]}) + files.tenant()
        policy += files.operation("POST /refunds", money=True)
        resuming = {"on_unknown": "resume", "journal": "always"} if resumes else {}
        policy += files.operation("POST /payments", money=True, **resuming)

        events = {"name": "events", "upstream": f"http://{self.loopback(stream.PORT)}"}
        setup = replace(
            PLAIN,
            nodes=1,
            policy=policy,
            has_own_api=True,
            has_standalone_gateways=count > 1,
            keeps_node_gateways=True,
            settings={
                "gateway.upstream": [f"http://{replica.address}" for replica in self.replicas],
                "gateway.health_check": {"path": "/healthz"} if checks_health else None,
                "gateway.service": [events],
            },
        )

        cluster = self.cluster = Cluster(binary, self.beside("cluster"), setup)
        await self.cleanup.enter_async_context(cluster)
        for process in reversed(cluster.processes):
            address = cluster.address(process, GATEWAY_PORT)
            self.proxies.append(Server(cluster.running[process], address))
        return cluster

    def stop_proxy_gracefully(self) -> None:
        self.proxies[0].process.send_signal(signal.SIGTERM if self.cluster else signal.SIGQUIT)

    async def restart_proxy(self) -> None:
        """Stop the node and start it again, as a supervisor does. nginx reloads instead."""
        if not self.cluster:
            self.proxies[0].process.send_signal(signal.SIGHUP)
            return

        await self.cluster.stop(1, signal.SIGTERM)
        await self.cluster.start(1)
        await self.cluster.wait_ready(1)

    def fail(self, replica: int, status: int | None, headers: dict[str, str] | None = None) -> None:
        """Make a replica answer every payment with `status`, or work again."""
        draft = self.folder / "draft"
        draft.write_text(json.dumps(status and {"status": status, "headers": headers or {}}))
        draft.replace(self.folder / f"failure-{replica}")

    def clear_ledgers(self) -> None:
        for name in ("requests", "charges"):
            (self.folder / name).write_text("")

    def requests(self) -> int:
        return len((self.folder / "requests").read_text().splitlines())

    def double_charges(self) -> int:
        """Count the orders that reached the provider under more than one key."""
        charges = set((self.folder / "charges").read_text().splitlines())
        return sum(count > 1 for count in Counter(line.split()[0] for line in charges).values())
