#!/usr/bin/env python3
"""Measures `resume_for` on three nodes in front of nginx, and fails if a target is missed.

It takes up to seven minutes. Both sides of each comparison resume and encrypt their records.
"""

import argparse
import asyncio
import hashlib
import json
import os
import random
import re
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

HOST = "127.0.0.1"
BODY = json.dumps({"note": secrets.token_hex(506)})
FINISHED = r'background_attempts_total\{.*"finished".*\}'
STORED = "resume_for = '24h'"
# The API fails the last two during an outage. Clients of the backlog get their answer at once.
OPERATIONS = {
    "plain": "",
    "stored": STORED,
    "single": STORED,
    "backlog": f"{STORED}\nanswer_within = '2s'",
}
NGINX = """
daemon off; master_process off; pid nginx.pid; events { worker_connections 1000; }
http {
  access_log off; keepalive_requests 10000000;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t;
  uwsgi_temp_path t; scgi_temp_path t;
  map $status $marker { 201 complete; default incomplete; }
  map $status$uri $pause { 500/backlog 2; }
  server {
    listen ADDRESS; root .;
    add_header Idempotency-Journal $marker always; add_header Retry-After $pause always;
    location ~ single|backlog {
      if (-f $document_root/outage) { return 500 '{}'; }
      return 201 '{}';
    }
    location / { return 201 '{}'; }
  }
}
"""


class Cluster:
    def __init__(self, cleanup: ExitStack, binary: str) -> None:
        self.cleanup = cleanup
        self.folder = folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.outage = folder / "outage"
        with ExitStack() as held:
            listeners = [held.enter_context(socket.create_server((HOST, 0))) for _ in range(10)]
            api, *ports = (it.getsockname()[1] for it in listeners)
        self.gateways, self.apis, self.nodes = ports[3:6], ports[6:], list[int]()
        (folder / "nginx.conf").write_text(NGINX.replace("ADDRESS", f"{HOST}:{api}"))
        nginx = shutil.which("nginx") or "/usr/sbin/nginx"
        self.spawn(nginx, "-p", str(folder), "-c", "nginx.conf", "-e", "stderr")
        for name in ("secret", "key"):
            (folder / name).touch(0o600)
            (folder / name).write_text(secrets.token_hex())
        key = f"api_key_sha256 = '{hashlib.sha256(b'dev').hexdigest()}', use = ['gateway']"
        policy = f"[[tenant]]\nname = 'shop'\ncredentials = [{{ name = 'web', {key} }}]\n"
        for name, more in OPERATIONS.items():
            policy += f"[[operation]]\nmatch = 'POST /{name}'\non_unknown = 'resume'\n{more}\n"
        (folder / "policy.toml").write_text(policy)
        peers = ",".join(f"{{id={n + 1}, addr='{HOST}:{ports[n]}', region='r'}}" for n in range(3))
        for n in range(3):
            (folder / f"{n}.toml").write_text(f"""
                cluster = {{ name = 'b', shards = 3, secret_file = 'secret', peers = [{peers}] }}
                node = {{ id = {n + 1}, data_dir = 'data-{n}', peer_listen = '{HOST}:{ports[n]}' }}
                api.listen = '{HOST}:{self.apis[n]}'
                gateway.listen = '{HOST}:{self.gateways[n]}'
                gateway.upstream = 'http://{HOST}:{api}'
                encryption.key_file = 'key'
            """)
            files = f"--config={n}.toml", "--policy=policy.toml"
            self.nodes.append(self.spawn(binary, "serve", *files))
        self.wait(lambda: all('"ready"' in get(it, "/readyz") for it in self.apis))

    def spawn(self, *command: str) -> int:
        with (self.folder / "log").open("a") as log:
            child = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        self.cleanup.callback(child.wait)
        self.cleanup.callback(child.kill)
        return child.pid

    def wait(self, condition: Callable[[], bool]) -> float:
        """Return the seconds until the condition holds."""
        began = time.monotonic()
        while time.monotonic() < began + 300:
            with suppress(ConnectionError):
                if condition():
                    return time.monotonic() - began
            time.sleep(1)
        sys.exit(f"gave up after 300 s:\n{(self.folder / 'log').read_text()[-3000:]}")

    def metric(self, pattern: str) -> float:
        text = "".join(get(it, "/metrics") for it in self.apis)
        return sum(map(float, re.findall(rf"^oncegate_{pattern} (\S+)$", text, re.MULTILINE)))

    def cpu_seconds(self) -> float:
        stats = (Path(f"/proc/{it}/stat").read_text().split()[13:15] for it in self.nodes)
        return sum(int(ticks) for it in stats for ticks in it) / os.sysconf("SC_CLK_TCK")

    async def load(
        self, path: str, connections: int, goes_on: Callable[[], bool], pause: float = 0
    ) -> list[float]:
        """Send new keys, and return the latencies of those that got the expected status."""
        latencies, status = [], b"504" if self.outage.exists() and not pause else b"201"

        async def client(port: int) -> None:
            reader, writer = await asyncio.open_connection(HOST, port)
            while goes_on():
                began = time.monotonic()
                writer.write(
                    f"POST /{path} HTTP/1.1\r\nhost: shop\r\nauthorization: Bearer dev\r\n"
                    f"content-type: application/json\r\ncontent-length: {len(BODY)}\r\n"
                    f"idempotency-key: {random.getrandbits(128):x}\r\n\r\n{BODY}".encode()
                )
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(head.lower().split(b"content-length:")[1].split()[0]))
                if head[9:12] == status:
                    latencies.append(time.monotonic() - began)
                if pause:
                    await asyncio.sleep(began + random.uniform(0, 2 * pause) - time.monotonic())
            writer.close()

        await asyncio.gather(*(client(self.gateways[n % 3]) for n in range(connections)))
        return latencies


def get(port: int, path: str) -> str:
    with closing(HTTPConnection(HOST, port, timeout=10)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def lasting(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() < end


def times(count: int) -> Callable[[], bool]:
    left = iter([True] * count)
    return lambda: next(left, False)


async def cost(cluster: Cluster, seconds: float) -> bool:
    runs: dict[str, list[tuple[float, float, float]]] = {"plain": [], "stored": []}
    for path in ["plain", "stored", "stored", "plain"] * 4:
        commands, cpu = cluster.metric("entry_commands_sum"), cluster.cpu_seconds()
        count = len(await cluster.load(path, 64, lasting(seconds)))
        cpu, commands = cluster.cpu_seconds() - cpu, cluster.metric("entry_commands_sum") - commands
        runs[path].append((count / seconds, commands / count, cpu / count * 1e6))
    plain, stored = ([median(it) for it in zip(*run, strict=True)] for run in runs.values())
    labels = "Requests per second", "Replicated writes per request", "CPU µs per request"
    for label, own, other in zip(labels, stored, plain, strict=True):
        print(f"{label}: {own:.2f} with resume_for, {other:.2f} without ({own / other:.2f})")
    return bool(stored[0] >= 0.9 * plain[0] and stored[1] < plain[1] + 0.1)


async def recovery(cluster: Cluster, outage: float) -> bool:
    """After an outage of a minute, a request's pauses have their greatest length."""
    cluster.outage.touch()
    left, _ = await asyncio.gather(cluster.load("single", 3, times(3)), asyncio.sleep(outage))
    finished = cluster.metric(FINISHED)
    cluster.outage.unlink()
    took = cluster.wait(lambda: cluster.metric(FINISHED) >= finished + 3)
    print(f"{len(left)} abandoned requests finished within {took:.0f} s of the API's recovery")
    return took <= 30


async def drain(cluster: Cluster, backlog: int, seconds: float) -> bool:
    """Live traffic is 100 requests a second, from clients that do not wait for each other."""
    before = sorted(await cluster.load("stored", 48, lasting(3 * seconds), pause=0.48))
    cluster.outage.touch()
    count = len(await cluster.load("backlog", 32, times(backlog)))
    await asyncio.sleep(5)
    goal = cluster.metric(FINISHED) + count
    cluster.outage.unlink()
    waiting = asyncio.to_thread(cluster.wait, lambda: cluster.metric(FINISHED) >= goal)
    drained = asyncio.create_task(waiting)
    during = sorted(await cluster.load("stored", 48, lambda: not drained.done(), pause=0.48))
    print(f"{count} waiting requests finished in {await drained:.0f} s")
    for percent in (50, 99):
        own, other = (it[len(it) * percent // 100] * 1000 for it in (during, before))
        print(f"Live p{percent}: {own:.2f} ms meanwhile, {other:.2f} ms before ({own / other:.2f})")
    return count == backlog


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.realpath, help="the oncegate program")
    parser.add_argument("--backlog", type=int, default=10_000, help="waiting requests [10000]")
    parser.add_argument("--seconds", type=float, default=3, help="of each of 16 runs [3]")
    parser.add_argument("--outage", type=float, default=65, help="seconds, at least 30 [65]")
    arguments = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = Cluster(cleanup, arguments.binary)
        for path in OPERATIONS:
            await cluster.load(path, 6, lasting(0.5))
        met = {
            "cost": await cost(cluster, arguments.seconds),
            "recovery": await recovery(cluster, arguments.outage),
            "drain": await drain(cluster, arguments.backlog, arguments.seconds),
        }
    print("Missed targets:", ", ".join(name for name in met if not met[name]) or "none")
    return not all(met.values())


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
