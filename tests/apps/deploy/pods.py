"""Runs the container of a pod specification on a host of the lab."""

import hashlib
import os
from pathlib import Path

import lab

API_SERVER = ("127.0.0.1", 6443)
ACCOUNT = "/run/secrets/kubernetes.io/serviceaccount"


def issue_api_certificate():
    """Returns the Kubernetes API's certificate and key files. Its CA is kubernetes/ca.pem."""
    os.mkdir("kubernetes")
    lab.run("env", "-C", "kubernetes", "../deploy/certificate.sh", "--new-ca", "api", API_SERVER[0])
    return "kubernetes/api.pem", "kubernetes/api.key"


def mount(host, pod, files):
    """Writes the pod's volumes. `files` looks up "secrets" and "configmaps" by name."""
    [container] = pod["containers"]
    paths = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if "secret" in volume:
            source = volume["secret"]
            found, mode = files("secrets", source["secretName"]), source["defaultMode"]
        elif "configMap" in volume:
            found, mode = files("configmaps", volume["configMap"]["name"]), 0o644
        else:
            continue
        for file, text in found.items():
            path = f"{paths[volume['name']]}/{file}"
            host.write(path, text, mode, pod["securityContext"]["fsGroup"])


def start(host, pod, name, token=None):
    """`token` is that of the pod's service account, if it has one."""
    [host.container], security = pod["containers"], pod["securityContext"]
    environment, arguments = {}, host.container["args"]
    for variable in host.container["env"]:
        if "value" not in variable:
            assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
        key, value = variable["name"], variable.get("value", name)
        environment[key] = value
        arguments = [it.replace(f"$({key})", value) for it in arguments]
    if token:
        host.write(f"{ACCOUNT}/token", token)
        host.write(f"{ACCOUNT}/ca.crt", Path("kubernetes/ca.pem").read_text())
        environment["KUBERNETES_SERVICE_HOST"], environment["KUBERNETES_SERVICE_PORT"] = API_SERVER
    host.start_container(arguments, environment, security["runAsUser"], security["fsGroup"])


def replace_api_key():
    """Replaces api.key, and its digest in policy.toml."""
    keys = Path("api.key").read_text().strip(), os.urandom(32).hex()
    digests = [hashlib.sha256(key.encode()).hexdigest() for key in keys]
    Path("policy.toml").write_text(Path("policy.toml").read_text().replace(*digests))
    Path("api.key").write_text(keys[1])
