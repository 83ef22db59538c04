"""A required journal on a real cluster, through the gateway, the middleware, both and a worker."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from types import SimpleNamespace

import pytest
from databases import Relay, Servers
from harness import HERE, free_ports, wait_for
from journal_harness import Control, Run, create_database, fetch
from test_journal_crashes import ENTRIES, HTTP_ENTRIES, Client, Site


@pytest.fixture(params=["asyncio-asyncpg-postgresql", "go"])
def site(
    request: pytest.FixtureRequest,
    declared: str,
    tmp_path: Path,
    databases: Servers,
    control: Control,
) -> Iterator[Site]:
    variant = request.param
    policy = (HERE / "journal-policy.toml").read_text()
    (tmp_path / "policy.toml").write_text(policy.replace('"always"', f'"{declared}"'))
    gateway, api = (f"127.0.0.1:{port}" for port in islice(free_ports(), 2))
    cluster = SimpleNamespace(gateway=f"http://{gateway}", api=f"http://{api}")
    command = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--listen", gateway, "--api", api]

    with closing(Relay()) as balancer:
        site = Site(variant, create_database(databases, variant), control, cluster, balancer)
        command += ["--upstream", f"http://127.0.0.1:{balancer.port}", "--policy=policy.toml"]
        with closing(site.survivor), subprocess.Popen(command, cwd=tmp_path) as node:
            try:
                wait_for(lambda: fetch("GET", f"{cluster.api}/readyz").is_success)
                yield site
            finally:
                node.kill()


@pytest.mark.parametrize("declared", ["always", "required"])
def test_every_entry_resumes_and_replays(site: Site) -> None:
    # The attempt from which the gateway learns the database would use up a scripted run.
    assert Client(site, "gateway").post().is_success
    for entry in ENTRIES:
        client = Client(site, entry, Run(fails={"sent:charge": 500}))
        for _ in range(2):
            client.assert_paid_once(site.database, client.retry())
        assert len(client.keys) == 2, entry

    for entry in HTTP_ENTRIES:
        assert Client(site, entry, Run(reject=422)).retry().status_code == 422, entry

        # A success before `begin` must not end a journal that is open.
        client = Client(site, entry, Run(fails={"sending:charge": 500}))
        client.default = Run(reject=200)
        assert not any(client.post().is_success for _ in range(3)), entry
