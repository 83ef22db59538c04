"""Follows the Kubernetes guide, and starts the pods that Helm renders. Kubernetes is simulated."""

import re
from pathlib import Path

import kubernetes_validate
import lab
import yaml

CHART = "deploy/helm/oncegate"
# Records the commands that need a Kubernetes cluster.
RECORD = 'kubectl() { echo "$*" >> kubectl.calls; }; helm() { echo "$*" > helm.call; }\n'
ADMIN = "--api https://oncegate-api.payments.svc:7201 --ca-file ca.pem --token-file admin.token"


def render(*more):
    arguments = Path("helm.call").read_text().split()[1:]
    resources = yaml.safe_load_all(lab.run("helm", "template", *arguments, *more))
    return {(it["kind"], it["metadata"]["name"]): it for it in resources if it}


def secret(name):
    [call] = re.findall(rf"secret generic {name} .*", Path("kubectl.calls").read_text())
    sources = [source.split("=") for source in re.findall(r"--from-file[= ](\S+)", call)]
    return {source[0]: Path(source[-1]).read_text() for source in sources}


def start_pod(resources, workload, name, host_name):
    pod, host = workload["spec"]["template"]["spec"], lab.Host(host_name)
    [container], security = pod["containers"], pod["securityContext"]
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if "secret" in volume:
            files, mode = secret(volume["secret"]["secretName"]), volume["secret"]["defaultMode"]
        else:
            files, mode = resources["ConfigMap", volume["configMap"]["name"]]["data"], 0o644
        for file, text in files.items():
            host.write(f"{mounts[volume['name']]}/{file}", text, mode, security["fsGroup"])
    [variable] = container["env"]
    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
    arguments = [it.replace(f"$({variable['name']})", name) for it in container["args"]]
    environment = {variable["name"]: name}
    host.start_container(arguments, environment, security["runAsUser"], security["fsGroup"])
    host.container = container
    return host


def start_node(resources, ordinal):
    workload, name = resources["StatefulSet", "oncegate-node"], f"oncegate-node-{ordinal}"
    service, namespace = workload["spec"]["serviceName"], workload["metadata"]["namespace"]
    assert resources["Service", service]["spec"]["publishNotReadyAddresses"]
    return start_pod(resources, workload, name, f"{name}.{service}.{namespace}.svc.cluster.local")


def probe(host):
    ports = {port["name"]: port["containerPort"] for port in host.container["ports"]}
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        request = host.container[kind]["httpGet"]
        assert request["scheme"] == "HTTPS"
        host.wait_for(request["path"], ports[request["port"]])
    assert "secret-world-readable" not in host.log()


def replace_node(workstation, resources, lost):
    lost.process.kill()
    cli = f'oncegate() {{ command oncegate "$@" {ADMIN}; }}\n'
    remove, recreate, add = lab.shell_blocks("containers.md", "Replace a lost volume")
    # A change that is sent to the lost leader has an unknown outcome.
    workstation.shell(f"{cli}oncegate cluster safe-to-stop --id 2 --wait 1m\n{remove}")
    upgraded = render(*re.search(r"--set \S+", recreate)[0].split())
    assert [key[0] for key in resources if resources[key] != upgraded[key]] == ["ConfigMap"]
    node = start_node(upgraded, 1)
    workstation.shell(cli + add)
    probe(node)
    return node


def check_http_route(resources):
    assert not [kind for kind, _ in resources if kind in ("HTTPRoute", "BackendTLSPolicy")]
    [block] = lab.shell_blocks("containers.md", "Gateway API")
    options = re.findall(r"--set(?:-json)? \S+", block.replace("'", ""))
    routed = render(*" ".join(options).split())
    [port] = routed["Service", "oncegate-gateway"]["spec"]["ports"]
    keyed, other = routed["HTTPRoute", "oncegate-gateway"]["spec"]["rules"]
    for rule in (keyed, other):
        assert rule["backendRefs"] == [{"name": "oncegate-gateway", "port": port["port"]}]
    assert "retry" in keyed and "retry" not in other and "matches" not in other
    conditions = [(match["method"], match["headers"][0]["name"]) for match in keyed["matches"]]
    assert conditions == [("POST", "Idempotency-Key"), ("PATCH", "Idempotency-Key")]
    host_name = routed["BackendTLSPolicy", "oncegate-gateway"]["spec"]["validation"]["hostname"]
    lab.run("openssl", "verify", "-CAfile", "ca.pem", "-verify_hostname", host_name, "tls.pem")


def scenario():
    lab.run("helm", "lint", "--strict", CHART)
    workstation = lab.Host("workstation")
    workstation.shell(RECORD + "\n".join(lab.shell_blocks("containers.md", "Kubernetes")))
    resources = render()
    minimal = render("--set=tls.secretName=,secret.encryptionKey=,gateways.replicas=0")
    for resource in [*resources.values(), *minimal.values()]:
        kubernetes_validate.validate(resource, "1.33", strict=True)
    zoned = render("--set=regions={eu,eu,eu},zones={a,b,c}")["ConfigMap", "oncegate-config"]
    assert 'region = "eu", zone = "c" }' in zoned["data"]["oncegate-node-0.toml"]
    check_http_route(resources)

    nodes = [start_node(resources, ordinal) for ordinal in range(3)]
    deployment = resources["Deployment", "oncegate-gateway"]
    gateway = start_pod(resources, deployment, "gateway", "oncegate-gateway.payments.svc")
    lab.publish("oncegate-api.payments.svc", nodes[0].ip)
    for host in [*nodes, gateway]:
        probe(host)
    assert not gateway.order("order-1")

    nodes[1] = replace_node(workstation, resources, nodes[1])
    workstation.shell(f"oncegate cluster safe-to-stop --wait 1m {ADMIN}")
    nodes[0].assert_encrypted()
    assert gateway.order("order-1") and not gateway.order("order-2")
    nodes[1].assert_encrypted()


lab.main(scenario)
