"""Starts an empty cluster in front of an application, and returns the ports for clients."""

import hashlib
import json
import re
import secrets
import time
from pathlib import Path

from incidents.stack import free_port

from .processes import Group, fetch

# With `resume_for`, the cluster stores the request and can finish it alone, as Restate does.
POLICY = f"""
[[tenant]]
name = "shop"
[[tenant.credentials]]
name = "web"
api_key_sha256 = "{hashlib.sha256(b"benchmark").hexdigest()}"
use = ["gateway"]
[[operation]]
match = "POST /payments/pay"
money = true
on_unknown = "resume"
journal = "required"
resume_for = "24h"
"""
RESTATE_PARTITIONS = 24  # Its default.
RESTATE_LEADERS = re.compile(rb"restate_num_active_partition_leaders\{.*\} (\d+)")


def oncegate(group: Group, binary: Path, nodes: int, app: int, is_early: bool) -> list[int]:
    (group.directory / "policy.toml").write_text(POLICY + ('respond = "early"' if is_early else ""))
    for name in ("secret", "key"):
        (secret := group.directory / name).touch(0o600)
        secret.write_text(secrets.token_hex())
    peers, apis, gateways = ([free_port() for _ in range(nodes)] for _ in range(3))
    members = [f'{{id={n}, addr="127.0.0.1:{it}", region="r{n}"}}' for n, it in enumerate(peers, 1)]
    for n in range(nodes):
        (group.directory / f"{n}.toml").write_text(f"""
            node = {{ id = {n + 1}, data_dir = "data-{n}", peer_listen = "127.0.0.1:{peers[n]}" }}
            encryption = {{ key_file = "key" }}
            api = {{ listen = "127.0.0.1:{apis[n]}" }}
            [gateway]
            listen = "127.0.0.1:{gateways[n]}"
            upstream = "http://127.0.0.1:{app}"
            [cluster]
            name = "shop"
            shards = {nodes}
            secret_file = "secret"
            peers = [{",".join(members)}]
        """)
        group.spawn(str(binary), "serve", f"--config={n}.toml", "--policy=policy.toml")
    for api in apis:
        group.wait_for(fetch, api, "/readyz")
    return gateways


def restate(group: Group, binary: Path, nodes: int, app: int, is_tuned: bool) -> list[int]:
    peers, admins, ingresses = ([free_port() for _ in range(nodes)] for _ in range(3))
    partitions, majority = nodes if is_tuned else RESTATE_PARTITIONS, nodes // 2 + 1
    for n in range(nodes):
        (group.directory / f"{n}.toml").write_text(f"""
            node-name = "node-{n}"
            auto-provision = {json.dumps(n == 0)}
            default-replication = {majority}
            default-num-partitions = {partitions}
            {'default-journal-retention = "0s"' if is_tuned else ""}
            disable-telemetry = true
            log-filter = "warn"
            listen-mode = "tcp"
            bind-ip = "127.0.0.1"
            bind-port = {peers[n]}
            advertised-host = "127.0.0.1"
            advertised-address = "http://127.0.0.1:{peers[n]}"
            admin.advertised-address = "http://127.0.0.1:{admins[n]}"
            ingress.advertised-address = "http://127.0.0.1:{ingresses[n]}"
            admin.bind-address = "127.0.0.1:{admins[n]}"
            ingress.bind-address = "127.0.0.1:{ingresses[n]}"
            metadata-client.addresses = {[f"http://127.0.0.1:{it}" for it in peers]}
            log-server.rocksdb-disable-wal-fsync = false
        """)
        group.spawn(str(binary), f"--config-file={n}.toml", DO_NOT_TRACK="1")
    group.wait_for(_probe_leaders, peers, partitions)
    group.wait_for(fetch, admins[0], "/deployments", {"uri": f"http://127.0.0.1:{app}"})
    for admin, ingress in zip(admins, ingresses, strict=True):
        group.wait_for(fetch, admin, "/services/payments")
        group.wait_for(fetch, ingress, "/restate/health")
    return ingresses


def _probe_leaders(peers: list[int], partitions: int) -> None:
    """A new cluster moves its leaders, which would delay payments and repeat their steps."""

    def count() -> list[int]:
        return [int(n) for it in peers for n in RESTATE_LEADERS.findall(fetch(it, "/metrics"))]

    if sum(leaders := count()) != partitions:
        raise OSError("a partition has no leader")
    time.sleep(3)
    if count() != leaders:
        raise OSError("leaders are still moving")
