"""A real etcd, API server and controller manager on the loopback address of the lab."""

import http.client
import json
import os
import ssl
import subprocess
from pathlib import Path

import lab
import pods

TOKEN = os.urandom(16).hex()
# The controllers for machines are left out, because there are none.
CONTROLLERS = ["statefulset", "deployment", "replicaset", "job", "disruption"]
CONTROLLERS += ["garbagecollector", "serviceaccount", "pvc-protection"]


def call(method, path, body=None):
    """Returns the response, or None for a missing resource or a conflict."""
    context = ssl.create_default_context(cafile="kubernetes/ca.pem")
    connection = http.client.HTTPSConnection(*pods.API_SERVER, context=context, timeout=60)
    kind = "merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    connection.request(method, path, body and json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read()
    connection.close()
    if response.status in (404, 409):
        return None
    assert response.status < 300, (method, path, text)
    return json.loads(text)


def spawn(program, **options):
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    with open(f"kubernetes/{program}.log", "w") as log:
        return subprocess.Popen([program, *flags], stdout=log, stderr=log)


def write_kubeconfig(server):
    authority = str(Path("kubernetes/ca.pem").resolve())
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {"name": "lab", "cluster": {"server": server, "certificate-authority": authority}}
        ],
        "users": [{"name": "lab", "user": {"token": TOKEN}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        "current-context": "lab",
    }
    file = Path("kubernetes/config").resolve()
    file.touch(0o600)
    file.write_text(json.dumps(config))
    os.environ["KUBECONFIG"] = str(file)
    return file


def start():
    (host, port), (certificate, key) = pods.API_SERVER, pods.issue_api_certificate()
    kubeconfig, etcd = write_kubeconfig(f"https://{host}:{port}"), f"http://{host}:2379"
    Path("kubernetes/tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    spawn(
        "etcd",
        data_dir="/dev/shm/etcd",
        listen_client_urls=etcd,
        advertise_client_urls=etcd,
        listen_peer_urls=f"http://{host}:2380",
    )
    server = spawn(
        "kube-apiserver",
        etcd_servers=etcd,
        bind_address=host,
        advertise_address=host,
        secure_port=port,
        endpoint_reconciler_type="none",
        tls_cert_file=certificate,
        tls_private_key_file=key,
        token_auth_file="kubernetes/tokens.csv",
        authorization_mode="RBAC",
        service_account_issuer=f"https://{host}:{port}",
        service_account_key_file=certificate,
        service_account_signing_key_file=key,
        service_cluster_ip_range="10.78.0.0/24",
    )

    def is_ready():
        assert server.poll() is None, Path("kubernetes/kube-apiserver.log").read_text()
        ready = subprocess.run(
            ["kubectl", "get", "--raw=/readyz"], capture_output=True, check=False
        )
        return ready.returncode == 0

    lab.until("the API server is ready", is_ready)
    spawn(
        "kube-controller-manager",
        kubeconfig=kubeconfig,
        controllers=",".join(CONTROLLERS),
        leader_elect="false",
        secure_port=0,
    )
    storage_class = {
        "metadata": {
            "name": "lab",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "lab",
        "allowVolumeExpansion": True,
    }
    call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
