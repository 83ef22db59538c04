"""Follows the Kubernetes guide, and starts the pods that Helm renders. Kubernetes is simulated."""

import http.server
import json
import re
import ssl
import subprocess
import threading
import tomllib
from pathlib import Path

import kubernetes_validate
import lab
import pods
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


def mount(host, resources, pod):
    def files(kind, name):
        return secret(name) if kind == "secrets" else resources["ConfigMap", name]["data"]

    pods.mount(host, pod, files)


def start_pod(resources, workload, name, host_name):
    pod, host = workload["spec"]["template"]["spec"], lab.Host(host_name)
    mount(host, resources, pod)
    pods.start(host, pod, name)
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


class KubernetesStub(http.server.BaseHTTPRequestHandler):
    """Reports an up-to-date StatefulSet without pods, and accepts every patch."""

    def do_GET(self):
        body = {
            "metadata": {"generation": 1},
            "spec": {"replicas": 3, "resources": {"requests": {"storage": "1Ti"}}},
            "status": {"observedGeneration": 1, "updateRevision": "a"},
        }
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", str(len(json.dumps(body))))
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    do_PATCH = do_GET

    def log_message(self, *_):
        pass


def serve_stub():
    server = http.server.ThreadingHTTPServer(pods.API_SERVER, KubernetesStub)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pods.issue_api_certificate())
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def run_hook(resources, phase):
    """Returns the exit status and the output."""
    pod = resources["Job", f"oncegate-{phase}"]["spec"]["template"]["spec"]
    host = lab.Host(phase, own_network=False)
    Path(f"{phase}.log").write_text("")
    mount(host, resources, pod)
    pods.start(host, pod, phase, token="stub")
    return host.process.wait(), host.log()


def change_policy(gateway):
    """Replaces the API key."""
    first, old_key = render(), Path("api.key").read_text().strip()
    pods.replace_api_key()
    assert gateway.status_with(old_key) != 401
    # With --wait, Helm may never reach the second Job.
    for phase in ("before", "after"):
        assert run_hook(render(), phase)[0] == 0
        lab.until("the key is revoked", lambda: gateway.status_with(old_key) == 401)
    status, output = run_hook(first, "before")
    assert status == 1 and "would bring back" in output, output


def replace_node(workstation, lost):
    lost.process.kill()
    # A change that is sent to the lost leader has an unknown outcome.
    workstation.shell(f"oncegate cluster safe-to-stop --id 2 --wait 1m {ADMIN}")
    [block] = lab.shell_blocks("containers.md", "Replace a lost volume")
    resources, upgraded = render(), render(*re.search(r"--set \S+", block)[0].split())
    assert {key[0] for key in resources if resources[key] != upgraded[key]} == {"ConfigMap"}
    status, output = run_hook(upgraded, "before")
    assert status == 0, output
    node = start_node(upgraded, 1)
    probe(node)

    def is_replaced():
        status = json.loads(workstation.shell(f"oncegate cluster status --json {ADMIN}"))
        members = [(it["id"], it["standing"]) for it in status["nodes"]]
        return members == [(1, "active"), (3, "active"), (101, "active")]

    lab.until("node 101 has replaced node 2", is_replaced)
    return node


def check_values():
    for wrong, reason in (
        ("nodes.replica=5", b"schema"),
        ("nodes.storage=20GB", b"schema"),
        ("backup.url=ftp://bucket", b"schema"),
        ("nodes.ids.a=1", b"schema"),
        ("nodes.ids.1=3", b"two pods"),
    ):
        command = ["helm", "template", CHART, "--set", wrong]
        rendered = subprocess.run(command, capture_output=True, check=False)
        assert rendered.returncode == 1 and reason in rendered.stderr, wrong
    config = render("--set=shards=null")["ConfigMap", "oncegate-config"]["data"]["gateway.toml"]
    assert "shards" not in config


def check_listeners_and_stopping() -> None:
    for values, address, delay in (
        ("ipv6=null", "0.0.0.0", 5),
        ("ipv6=true,gateways.preStopSeconds=35,nodes.preStopSeconds=35", "[::]", 35),
    ):
        resources = render(f"--set={values}")
        files = resources["ConfigMap", "oncegate-config"]["data"]
        listeners = re.findall(r'listen = "(.*):\d+"', "".join(files.values()))
        assert set(listeners) == {address}
        service = resources["Service", "oncegate-gateway"]["spec"]
        assert ("ipFamilyPolicy" in service) == (address == "[::]")
        for workload, stop_time in (
            (("StatefulSet", "oncegate-node"), 25),
            (("Deployment", "oncegate-gateway"), 79),
        ):
            pod = resources[workload]["spec"]["template"]["spec"]
            hook = pod["containers"][0]["lifecycle"]["preStop"]
            assert hook["exec"]["command"] == ["sleep", str(delay)]
            assert pod["terminationGracePeriodSeconds"] == delay + stop_time


def check_argo_order() -> None:
    """Argo CD starts a phase or a wave only when everything before it is healthy."""
    places = {}
    for key, resource in render().items():
        notes = resource["metadata"].get("annotations") or {}
        assert ("helm.sh/hook" in notes) == ("argocd.argoproj.io/hook" in notes), key
        phase = ["PreSync", "Sync"].index(notes.get("argocd.argoproj.io/hook", "Sync"))
        places[key] = phase, int(notes.get("argocd.argoproj.io/sync-wave", 0))
    before, after = places["Job", "oncegate-before"], places["Job", "oncegate-after"]
    assert all(place < before for (_, name), place in places.items() if name == "oncegate-hook")
    assert before < after == places["StatefulSet", "oncegate-node"]
    assert after == places["Deployment", "oncegate-gateway"]


def check_monitoring():
    resources = render("--set=monitoring.serviceMonitor=true,monitoring.rules=true")
    rules = yaml.safe_load(Path("deploy/monitoring/alerts.yml").read_text())
    assert resources["PrometheusRule", "oncegate-metrics"]["spec"] == rules
    linked = render("--set=monitoring.rules=true,monitoring.runbookUrl=https://wiki.example/runbook")
    for rule in linked["PrometheusRule", "oncegate-metrics"]["spec"]["groups"][0]["rules"]:
        link = rule["annotations"]["runbook_url"]
        assert link == f"https://wiki.example/runbook#{rule['alert'].lower()}"
    service = resources["Service", "oncegate-metrics"]
    monitor = resources["ServiceMonitor", "oncegate-metrics"]["spec"]
    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    for workload in (("StatefulSet", "oncegate-node"), ("Deployment", "oncegate-gateway")):
        labels = resources[workload]["spec"]["template"]["metadata"]["labels"]
        assert service["spec"]["selector"].items() <= labels.items()
    [endpoint] = monitor["endpoints"]
    assert endpoint["port"] == service["spec"]["ports"][0]["name"]
    name, ca = endpoint["tlsConfig"]["serverName"], endpoint["tlsConfig"]["ca"]["secret"]
    Path("scrape-ca.pem").write_text(secret(ca["name"])[ca["key"]])
    lab.run("openssl", "verify", "-CAfile", "scrape-ca.pem", "-verify_hostname", name, "tls.pem")


def check_backup(resources):
    """Only renders, so nothing contacts the bucket."""
    assert ("ServiceAccount", "oncegate-node") not in resources
    url = "s3://bucket/a?endpoint=http://127.0.0.1:9&region=test"
    backup = {"url": url, "credentialsSecret": "s3", "serviceAccountAnnotations": {"role": "r"}}
    resources = render("--set-json", f"backup={json.dumps(backup)}")
    files = resources["ConfigMap", "oncegate-config"]["data"]
    assert tomllib.loads(files["oncegate-node-0.toml"])["backup"] == {"url": url}
    assert "backup" not in tomllib.loads(files["gateway.toml"])
    nodes = resources["StatefulSet", "oncegate-node"]
    pod = nodes["spec"]["template"]["spec"]
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "s3"}}]
    account = resources["ServiceAccount", pod["serviceAccountName"]]
    assert account["metadata"]["annotations"] == {"role": "r"}
    for resource in (nodes, account):
        kubernetes_validate.validate(resource, "1.33", strict=True)
    pod = resources["Deployment", "oncegate-gateway"]["spec"]["template"]["spec"]
    assert "serviceAccountName" not in pod and "envFrom" not in pod["containers"][0]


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


def check_assigned_user():
    resources = render("--set=platformAssignsUser=true").values()
    workloads = [it for it in resources if "template" in it.get("spec", {})]
    assert {it["kind"] for it in workloads} == {"StatefulSet", "Deployment", "Job"}
    for workload in workloads:
        security = workload["spec"]["template"]["spec"]["securityContext"]
        assert security["runAsNonRoot"]
        assert not security.keys() & {"runAsUser", "runAsGroup", "fsGroup"}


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
    check_backup(resources)
    check_values()
    check_assigned_user()
    check_argo_order()
    check_listeners_and_stopping()
    check_monitoring()

    nodes = [start_node(resources, ordinal) for ordinal in range(3)]
    deployment = resources["Deployment", "oncegate-gateway"]
    gateway = start_pod(resources, deployment, "gateway", "oncegate-gateway.payments.svc")
    lab.publish("oncegate-api.payments.svc", nodes[0].ip)
    for host in [*nodes, gateway]:
        probe(host)
    assert not gateway.order("order-1")

    serve_stub()
    change_policy(gateway)
    nodes[1] = replace_node(workstation, nodes[1])
    workstation.shell(f"oncegate cluster safe-to-stop --wait 1m {ADMIN}")
    nodes[0].assert_encrypted()
    assert gateway.order("order-1") and not gateway.order("order-2")
    nodes[1].assert_encrypted()


lab.main(scenario)
