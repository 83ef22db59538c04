"""Moves all three nodes to new IP addresses, one after the other, under load."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lab

CLIENTS = 4
KEYS_PER_STEP = 20


def cluster(host, command):
    access = f"--api https://{host.name}:7201 --ca-file ca.pem --token-file admin.token"
    return host.shell(f"oncegate cluster {command} {access}")


def serve(node):
    node.start("oncegate", "serve", f"--config=node-{node.name[4]}.toml", "--policy=policy.toml")


def configure(gateway):
    gateway.shell(r"""
        umask 077
        oncegate cluster init payments --tls --encrypt --data-dir /var/lib/oncegate \
          --upstream http://api.internal:3000 --node node1.internal:7101=eu-west \
          --node node2.internal:7101=us-east --node node3.internal:7101=ap-south \
          --json | jq -r .admin_token > admin.token
        printf '[auth.passthrough]\ntenant = "app"\ncredentials = "stable"\n' >> policy.toml
        deploy/certificate.sh --new-ca
        for n in 1 2; do deploy/certificate.sh node-$n node$n.internal; done
    """)
    # The gateway lists only node 1, and learns the other names from the cluster.
    gateway.shell(r"""
        openssl rand -hex 32 > api.key
        sed -i 's/shards = 3/shards = 4/' node-?.toml
        sed -E '/id = [23],/d; /^\[node\]/,/^$/d; s/node-1\./gateway./g' node-1.toml > gateway.toml
        sed -i 's/\[::\]:7101/node2.internal:7101/' node-2.toml
        deploy/certificate.sh gateway gateway.internal
        deploy/certificate.sh node-3 node3.internal node3.elsewhere
    """)
    assert 'peer_listen = "node2.internal' in Path("node-2.toml").read_text()


def start_before_names_resolve(nodes, gateway):
    gateway.start("oncegate", "gateway", "--config=gateway.toml")
    for node in nodes:
        serve(node)
    lab.until("a dial fails", lambda: "cannot resolve peer" in nodes[0].log())
    lab.until("a listener waits", lambda: "retrying" in nodes[1].log())
    for node in nodes:
        lab.publish(node.name, node.ip)
    for host in [*nodes, gateway]:
        host.wait_for()


def scenario():
    nodes = [lab.Host(f"node{number}.internal", published=False) for number in (1, 2, 3)]
    gateway = lab.Host("gateway.internal")
    configure(gateway)
    start_before_names_resolve(nodes, gateway)
    numbers, completed, stop = itertools.count(), [], threading.Event()

    def load():
        while not stop.wait(0.1):
            key = f"key-{next(numbers)}"
            gateway.order(key)
            completed.append(key)

    def progress():
        goal = len(completed) + KEYS_PER_STEP
        lab.until("keys complete", lambda: len(completed) >= goal)

    clients = [ThreadPoolExecutor().submit(load) for _ in range(CLIENTS)]
    try:
        progress()
        for number, node in enumerate(nodes, 1):
            cluster(gateway, f"safe-to-stop --id {number} --wait 1m")
            if number == 3:
                node.name = "node3.elsewhere"
                cluster(gateway, f"set-address --id 3 --addr {node.name}:7101")
            node.stop()
            node.change_ip()
            serve(node)
            # Until the name is updated, peers dial an address that no longer exists.
            progress()
            lab.publish(node.name, node.ip)
            node.wait_for()
        cluster(gateway, "safe-to-stop --id 1 --wait 1m")
        progress()
    finally:
        stop.set()
        for client in clients:
            client.result()

    assert all(ThreadPoolExecutor(CLIENTS).map(gateway.order, completed))
    assert lab.executions == {f"/orders/{key}": 1 for key in completed}
    assert "node3.elsewhere:7101" in cluster(nodes[0], "status")
    gateway.shell("oncegate cluster backup backup --config gateway.toml")
    gateway.shell("cat policy.toml | oncegate policy apply /dev/stdin --config gateway.toml")
    print(f"{len(completed)} keys executed once and replayed")


lab.main(scenario)
