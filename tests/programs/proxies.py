"""Starts proxies with the blocks of the guide, and checks what their errors do to a key."""

import contextlib
import json
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from harness import TOOLS, documented, free_port, fresh_key, install, request, wait_for

GUIDE = "guides/proxies.md"
VERSIONS = pytest.mark.parametrize("version", ["system", "newer"])


class Proxies:
    """Each method starts a proxy, and returns its port."""

    def __init__(self, start, directory):
        self.start, self.directory = start, directory

    def _write(self, name, text):
        (self.directory / name).write_text(text)
        return self.directory / name

    def certificate(self):
        """A file with a self-signed certificate and its key."""
        command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -keyout -"
        output = subprocess.run(command.split(), capture_output=True, check=True)
        return self._write("api.pem", output.stdout.decode())

    def nginx(self, version, server, http="", listen="", block=None):
        """`block` replaces the guide's."""
        port, program = free_port(), "nginx"
        if version == "newer":
            program = install("nginx") / "sbin/nginx"
        kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        text = f"""
            daemon off; master_process off; user root; pid pid; events {{}}
            http {{
                access_log off; {"".join(f"{kind}_temp_path {kind};" for kind in kinds)}
                {block or documented(GUIDE, "nginx")[0]}
                {http}
                server {{ listen 127.0.0.1:{port} {listen}; {server} }}
            }}
        """
        file = self._write(f"nginx-{port}.conf", text)
        return self.start([program, "-p", ".", "-e", "stderr", "-c", file], port).port

    def haproxy(self, version, *lines, bind=""):
        port, program = free_port(), "haproxy"
        if version == "newer":
            program = install("haproxy") / "bin/haproxy"
        head = ["global", "nbthread 1", "maxconn 100", "defaults", "mode http"]
        head += [f"timeout {name} 30s" for name in ("connect", "client", "server")]
        head += ["listen api", f"bind 127.0.0.1:{port} {bind}"]
        file = self._write(f"haproxy-{port}.cfg", "\n".join([*head, *lines, ""]))
        return self.start([program, "-db", "-f", file], port).port

    def envoy(self, clusters, manager=None, route=None):
        """Sends `/NAME` to the cluster of that name. `manager` and `route` are further fields."""
        port, filters = free_port(), "type.googleapis.com/envoy.extensions.filters"
        routes = [
            {"match": {"prefix": f"/{name}"}, "route": {"cluster": name} | (route or {})}
            for name in clusters
        ]
        router = {"@type": f"{filters}.http.router.v3.Router"}
        manager = (manager or {}) | {
            "@type": f"{filters}.network.http_connection_manager.v3.HttpConnectionManager",
            "stat_prefix": "api",
            "http_filters": [{"name": "router", "typed_config": router}],
            "route_config": {"virtual_hosts": [{"name": "a", "domains": ["*"], "routes": routes}]},
        }
        chain = {"filters": [{"name": "http", "typed_config": manager}]}
        resources = {
            "listeners": [{"address": envoy_address(port), "filter_chains": [chain]}],
            "clusters": [{"name": name} | fields for name, fields in clusters.items()],
        }
        file = self._write(f"envoy-{port}.json", json.dumps({"static_resources": resources}))
        command = [TOOLS / "envoy/bin/envoy", "--disable-hot-restart", "--concurrency", 1]
        return self.start([*command, "-l", "warn", "-c", file], port).port

    def caddy(self, upstream, options="", transport=""):
        port, block = free_port(), documented(GUIDE, "caddyfile")[0]
        block = block.replace("api:3000 {", f"{upstream} {{\n{options}")
        block = block.replace("keepalive off", f"keepalive off\n{transport}")
        text = f"{{\nadmin off\n}}\nhttp://:{port} {{\nbind 127.0.0.1\n{block}}}\n"
        command = ["caddy", "run", "--adapter", "caddyfile", "-c", self._write(str(port), text)]
        home = dict.fromkeys(["XDG_CONFIG_HOME", "XDG_DATA_HOME"], str(self.directory))
        return self.start(command, port, home).port

    def traefik(self, url, balancer=None, transport=None):
        """`balancer` and `transport` are further fields of those in the guide's block."""
        port, routes = free_port(), yaml.safe_load(documented(GUIDE, "yaml")[0])
        http = routes["http"]
        http["services"]["api"]["loadBalancer"] |= {"servers": [{"url": url}]} | (balancer or {})
        http["serversTransports"]["no-reuse"] |= transport or {}
        http["routers"] = {"api": {"rule": "PathPrefix(`/`)", "service": "api"}}
        text = json.dumps(routes)
        command = ["traefik", "--global.checkNewVersion=false"]
        command += [f"--entryPoints.api.address=127.0.0.1:{port}"]
        command += [f"--providers.file.filename={self._write(f'{port}.yaml', text)}"]
        # Traefik listens before it has loaded its routes.
        self.start(command, port).wait_for(lambda: request(port).status != 404)
        return port


def envoy_address(port):
    return {"socket_address": {"address": "127.0.0.1", "port_value": port}}


def envoy_cluster(*ports, policy=None, **fields):
    servers = [{"endpoint": {"address": envoy_address(port)}} for port in ports]
    assignment = {"cluster_name": "any", "endpoints": [{"lb_endpoints": servers}]}
    return {"load_assignment": assignment | {"policy": policy or {}}} | fields


@contextlib.contextmanager
def silent_port():
    """A port whose backlog is full, so that a connection to it times out."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        address = listener.getsockname()
        with socket.create_connection(address):
            yield address[1]


def assert_released(gateway, path, status, text=""):
    """The proxy answers both tries itself."""
    key = fresh_key()
    for _ in range(2):
        response = gateway.post(path, key)
        assert (response.status, response.code, response.is_replay) == (status, "", False), response
        assert text in response.text, response


def assert_held(gateway, api, path, body="{}", meanwhile=None):
    """The request executes once, and keeps its key. `meanwhile` runs after the effect."""
    key = fresh_key()
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(gateway.post, path, key, body)
        if meanwhile:
            wait_for(lambda: api.executions[key])
            meanwhile()
        assert first.result().code == "outcome-unknown", first.result()
    retry = gateway.post(path, key, body)
    assert retry.code == "outcome-indeterminate", retry
    assert api.executions[key] == 1, f"{path} ran {api.executions[key]} times"
