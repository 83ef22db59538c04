"""Runs a provider, two replicas of the application and three oncegate nodes, all on loopback."""

import hashlib
import os
import random
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
from provider import Provider

HERE = Path(__file__).resolve().parent
POLICY = (HERE / "policy.toml").read_text()
# Only `oncegate dev` accepts the policy's API key "dev", so the nodes get this one in its place.
API_KEY = secrets.token_hex()
# A request that cannot finish gets its response sooner.
IMPATIENT_POLICY = POLICY.replace('wait = "25s"', 'answer_within = "5s"')
# Starts one replica. `{port}` is replaced, and the port is also in the variable PORT.
APPLICATION = [sys.executable, "-m", "uvicorn", "app:app", f"--app-dir={HERE}", "--workers=1"]
APPLICATION += ["--host=127.0.0.1", "--port={port}", "--no-access-log"]
http = httpx.Client(timeout=90, trust_env=False)


class Process:
    def __init__(self, command: list[str], probe: str, log: Path, env: dict[str, str]) -> None:
        self.command = command
        self.env = os.environ | env
        self._probe = probe
        self.log = log
        self.killed_at = 0.0
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self.child = subprocess.Popen(self.command, env=self.env, stdout=log, stderr=log)

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + 90
        while self.child.poll() is None and time.monotonic() < deadline:
            with suppress(httpx.TransportError):
                if http.get(self._probe).is_success:
                    return
            time.sleep(0.1)
        sys.exit(f"{' '.join(self.command)} did not start:\n{self.log.read_text()}")

    def kill(self) -> None:
        self.killed_at = time.monotonic()
        self.child.kill()
        self.child.wait()


class Stack:
    def __init__(
        self, cleanup: ExitStack, binary: str, database: str | None, policy: str, command: list[str]
    ) -> None:
        self._cleanup, self._ports = cleanup, _free_ports()
        self._directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.provider = cleanup.enter_context(Provider())
        cleanup.callback(self.provider.shutdown)
        ports = [next(self._ports) for _ in range(2)]
        self.gateways = [f"127.0.0.1:{next(self._ports)}" for _ in range(3)]
        self.apis = [f"127.0.0.1:{next(self._ports)}" for _ in range(3)]
        self.nodes = list(self._nodes(binary, policy, [f"http://127.0.0.1:{it}" for it in ports]))
        self.database_file = self._directory / "payments.db"
        database = database or f"sqlite+aiosqlite:///{self.database_file}"
        self.replicas = [self._replica(command, port, database) for port in ports]
        for node in self.nodes:
            node.wait_until_ready()

    def pay(
        self, reference: str, gateway: int = 0, key: str = "", **details: str
    ) -> httpx.Response:
        headers = {"authorization": f"Bearer {API_KEY}", "idempotency-key": key or reference}
        order = {"reference": reference, "cents": 1200, "card": "pm_card_visa"} | details
        return http.post(f"http://{self.gateways[gateway]}/payments", json=order, headers=headers)

    def pay_and_kill(
        self, reference: str, in_refund: bool = False, seat: str = ""
    ) -> tuple[httpx.Response, Process]:
        """Kill the replica that handles this payment, as soon as the provider has acted."""
        replicas = {it.env["STRIPE_API_KEY"]: it for it in self.replicas}
        faults = self.provider.after_refund if in_refund else self.provider.after_charge
        faults[reference] = lambda api_key: replicas[api_key].kill()
        response = self.pay(reference, seat=seat or reference)
        if reference in faults:
            sys.exit(f"the payment did not reach the provider: {response.text}")
        return response, max(self.replicas, key=lambda it: it.killed_at)

    def effects(self, reference: str) -> tuple[int, int]:
        """Count an order's charges at the provider, and its rows in the database."""
        rows = http.get(f"http://{self.gateways[2]}/payments", params={"reference": reference})
        return self.provider.charges[reference], len(rows.raise_for_status().json())

    def _replica(self, command: list[str], port: int, database: str) -> Process:
        replica = self._spawn(
            [it.replace("{port}", str(port)) for it in command],
            f"http://127.0.0.1:{port}/payments?reference=",
            DATABASE_URL=database,
            PROVIDER_URL=self.provider.url,
            no_proxy="127.0.0.1",
            PORT=str(port),
            # The key tells the provider which replica is in mid-payment.
            STRIPE_API_KEY=f"sk_test_{port}",
        )
        replica.wait_until_ready()
        return replica

    def _nodes(self, binary: str, policy: str, upstreams: list[str]) -> Iterator[Process]:
        policy = policy.replace(_digest("dev"), _digest(API_KEY))
        (policy_file := self._directory / "policy.toml").write_text(policy)
        for name in ("secret", "encryption.key"):
            (secret := self._directory / name).touch(0o600)
            secret.write_text(secrets.token_hex())
        addresses = {n: f"127.0.0.1:{next(self._ports)}" for n in (1, 2, 3)}
        peers = ",".join(f'{{id={n}, addr="{it}", region="r{n}"}}' for n, it in addresses.items())
        for n, address in addresses.items():
            api = self.apis[n - 1]
            (config := self._directory / f"{n}.toml").write_text(f"""
                cluster = {{ name = "shop", shards = 3, secret_file = "secret", peers = [{peers}] }}
                node = {{ id = {n}, data_dir = "data-{n}", peer_listen = "{address}" }}
                encryption = {{ key_file = "encryption.key" }}
                api = {{ listen = "{api}" }}
                gateway = {{ listen = "{self.gateways[n - 1]}", upstream = {upstreams} }}
            """)
            command = [binary, "serve", f"--config={config}", f"--policy={policy_file}"]
            yield self._spawn(command, f"http://{api}/readyz")

    def _spawn(self, command: list[str], probe: str, **env: str) -> Process:
        process = Process(command, probe, self._directory / f"{httpx.URL(probe).port}.log", env)
        self._cleanup.callback(process.kill)
        return process


@contextmanager
def running(
    binary: str, database: str | None = None, policy: str = POLICY, command: list[str] = APPLICATION
) -> Iterator[Stack]:
    with ExitStack() as cleanup:
        yield Stack(cleanup, binary, database, policy, command)


def _digest(api_key: str) -> str:
    return hashlib.sha256(api_key.encode()).hexdigest()


def _free_ports() -> Iterator[int]:
    """These ports are below the ephemeral range, so a restarted process gets its own back."""
    for port in range(random.randrange(15_000, 19_000), 20_000):
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port
