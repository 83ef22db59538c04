"""Runs the page on flags from one node to three. A shared directory stands in for the bucket."""

import json
import os
import time
from pathlib import Path

import lab


def commands(heading: str) -> list[str]:
    text = "".join(lab.shell_blocks("flags.md", heading))
    return text.replace("s3://backups/payments", str(Path("bucket").resolve())).splitlines()


def wait_for(host: lab.Host, url: str, words: str) -> None:
    lab.until(f"{url} says {words}", lambda: words in host.shell(f"curl -s {url} || true"))


def wait_until_ready(host: lab.Host, port: int = 8080) -> None:
    wait_for(host, f"{host.name}:{port}/.well-known/oncegate/readyz", '"ready"')


def wait_for_backup(host: lab.Host, status: str) -> None:
    called = time.monotonic()

    def is_current() -> bool:
        waited = time.monotonic() - called
        backup = json.loads(host.shell(f"{status} --json"))["backup"]
        return bool(backup["complete_until"]) and backup["lag_ms"] + 100 < waited * 1000

    lab.until("the backup is up to date", is_current)


def scenario() -> None:
    nodes = [lab.Host(f"node{number}.internal") for number in (1, 2, 3)]
    first = nodes[0]
    Path("bucket").mkdir()
    os.environ["HOME"] = "/var/lib"
    secret, serve, status, order = commands("Start one node")
    os.environ["ONCEGATE_SECRET"] = first.shell(f"{secret}; printf %s $ONCEGATE_SECRET")
    first.start("bash", "-c", f"exec {serve}")
    wait_until_ready(first)
    assert "idempotent-replayed" not in first.shell(order)
    assert nodes[1].shell(f"curl -s {first.name}:7201/healthz || echo closed") == "closed\n"
    wait_for_backup(first, status)

    first.stop()
    first.shell("rm -r ~/oncegate")
    first.start("PORT=9000", "bash", "-c", f"exec {serve}")
    wait_for(first, "127.0.0.1:7201/readyz", "restore it first")
    first.shell(*commands("Recover from a lost disk"))
    wait_until_ready(first, 9000)

    first.stop()
    options, api, *starts, add_second, add_third = commands("Grow to three nodes")
    variables = f"{options}; {api}"
    for node, start in zip(nodes, starts, strict=True):
        node.start("bash", "-c", f"{variables}; exec {start}")
    wait_until_ready(first)
    first.shell(f"{variables}; {add_second}; {add_third}")
    first.stop()
    for node in nodes[1:]:
        wait_until_ready(node)
        first.shell(f"curl -fsS {node.name}:7201/metrics")
        assert "idempotent-replayed: true" in node.shell(f"{order} --retry 5")
    assert lab.executions == {"/orders": 1}


lab.main(scenario)
