"""The guide's three nodes, backup and policy, before the Django shop."""

import asyncio
import shutil
import signal
from dataclasses import replace
from pathlib import Path

from rig import api, files, packages
from rig.cluster import Cluster, Setup
from rig.network import REGIONS
from rig.postgres import Postgres
from rig.testbed import Site
from rig.wire import listen, until

from . import provider

WORKERS = 2
GUNICORN = (
    *(packages.PYTHON, "-mgunicorn", "cases.settling.app", "--preload"),
    *(f"--workers={WORKERS}", f"--bind={api.HOST}:{api.PORT}"),
)
LOOKUP = (f"--lookup=http://{api.HOST}:{api.PORT}/internal/paid", "--release-after=1m")


class Shop(Cluster):
    def __init__(self, binary: Path, site: Site, has_lookup: bool) -> None:
        setup = Setup(placement=REGIONS[0], skips_syncs=True, has_own_api=True)
        super().__init__(binary, site, setup)
        self.has_lookup = has_lookup
        self.provider = provider.Provider()
        self.database = Postgres(self)

    @property
    def backup(self) -> Path:
        return self.folder / "data/backup"

    async def prepare(self) -> None:
        self.backup.mkdir(parents=True)
        await self._start_application()

        policy = await self.cli(1, *files.POLICY_INIT, *(LOOKUP if self.has_lookup else ()))
        policy = policy.replace("\n# unique = true\n", "\nunique = true\n")
        self.setup = replace(self.setup, policy=policy, init_flags=(f"--backup={self.backup}",))
        await super().prepare()
        await self.settle(seconds=2)

    async def _start_application(self) -> None:
        address = self.loopback(provider.PORT)
        server = await listen(address, self.provider.serve)
        self.cleanup.callback(server.close)

        await self.database.start("--fsync=off")
        await self.database.query("CREATE TABLE payments (id serial PRIMARY KEY, order_id text)")

        django = next(packages.TOOLS.glob("django/lib/*/site-packages"))
        python_path = f"{packages.PYTHON_PATH}:{django}"
        await self.start_api(GUNICORN, PYTHONPATH=python_path, PROVIDER_URL=f"http://{address}")

    async def saved_orders(self) -> list[str]:
        """Lists an order once for each of its rows."""
        return [order for (order,) in await self.database.query("SELECT order_id FROM payments")]

    async def lose_every_disk(self) -> None:
        await asyncio.gather(*(self.stop(node, signal.SIGKILL) for node in self.nodes))
        for node in self.nodes:
            await asyncio.to_thread(shutil.rmtree, self.folder / f"data/{node}")

    async def restore(self) -> None:
        """Steps 2 and 3 of the guide's page. The later steps are those of a person."""
        for node in self.nodes:
            await self.start(node)

        async def awaits_restore() -> bool:
            self.check_running()
            return b"restore it first" in (await self.get(1, "/readyz")).body

        await until("the empty nodes to find the backup", awaits_restore)
        options = f"--config={self._file(1)}", "--policy=policy.toml"
        await self.cli(1, "cluster", "restore", str(self.backup), *options)
        for node in self.nodes:
            await self.wait_ready(node)
