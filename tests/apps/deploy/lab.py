"""Hosts made of Linux namespaces, on a bridge with no route out.

A scenario runs as the first process of private namespaces, in an empty directory, with the oncegate
binary as its argument. tests/product/operations/deployment.rs starts it.
"""

import collections
import http.client
import http.server
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

REPOSITORY = Path(__file__).resolve().parents[3]
BRIDGE = "10.77.0.1"
HOSTS_FILE = Path("/dev/shm/hosts")
# Part of every response of the upstream, to look for on disk.
MARKER = b"card-4242-4242-4242-4242"

# Gives a host empty system directories and a hosts file that all hosts share.
BOOT = f"""
mount -t tmpfs -o mode=755 none /run
mkdir -p /run/etc/ssl /run/etc/systemd/system /run/bin
cp /etc/ld.so.cache /run/etc
touch /run/bin/oncegate /run/etc/login.defs
cp /etc/ssl/openssl.cnf /run/etc/ssl
echo root:x:0:0::/:/bin/sh > /run/etc/passwd
echo root:x:0: > /run/etc/group
echo 'hosts: files' > /run/etc/nsswitch.conf
ln -s {HOSTS_FILE} /run/etc/hosts
mount --bind "$0" /run/bin/oncegate
mount --rbind /run/bin /usr/local/bin
mount --bind /run/etc /etc
mount -t tmpfs -o mode=755 none /var/lib
mount -t tmpfs -o mode=755 none /var/log
ip link set lo up
echo up
exec sleep infinity
"""

addresses = (f"10.77.0.{number}" for number in itertools.count(2))
names = {"localhost": "127.0.0.1"}
executions = collections.Counter()
executed_bodies = set()
# The upstream hangs up on the next request with each of these paths and bodies, and runs nothing.
fatal_requests = set()


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def until(what, condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def publish(name, address):
    """Makes `name` resolve to `address` on every host."""
    names[name] = address
    staged = HOSTS_FILE.with_suffix(".new")
    staged.write_text("".join(f"{ip} {host}\n" for host, ip in names.items()))
    staged.rename(HOSTS_FILE)


def shell_blocks(page, heading):
    """The shell examples in a section of a page of docs/operations."""
    text = (REPOSITORY / "docs/operations" / page).read_text()
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Host:
    def __init__(self, name, published=True, own_network=True):
        """Without a network of its own, a host also reaches the scenario's loopback address."""
        self.name = name
        self.directory = Path.cwd()
        network = ["--net"] if own_network else []
        boot = ["unshare", *network, "--mount", "sh", "-ec", BOOT, sys.argv[1]]
        self.holder = subprocess.Popen(boot, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline() == b"up\n"
        if not own_network:
            return
        pid = self.holder.pid
        run(*f"ip link add v{pid} type veth peer name eth0 netns {pid}".split())
        run(*f"ip link set v{pid} master lab up".split())
        self.change_ip()
        if published:
            publish(name, self.ip)

    def change_ip(self):
        self.ip = next(addresses)
        self.shell(f"ip addr flush eth0; ip addr add {self.ip}/24 dev eth0; ip link set eth0 up")

    def enter(self):
        target = f"--target={self.holder.pid}"
        return ["nsenter", target, "--net", "--mount", "env", "-C", self.directory]

    def shell(self, script):
        return run(*self.enter(), "bash", "-euo", "pipefail", "-c", script)

    def path(self, path):
        return Path(f"/proc/{self.holder.pid}/root{path}")

    def write(self, path, text, mode=0o644, group=0):
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)
        os.chown(file, 0, group)

    def start(self, *command):
        with open(f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen([*self.enter(), *command], stdout=log, stderr=log)

    def start_container(self, arguments, environment, user, group):
        self.shell(f"install -d -o {user} /var/lib/oncegate")
        identity = ["setpriv", f"--reuid={user}", f"--regid={user}", f"--groups={group}"]
        variables = [f"{name}={value}" for name, value in environment.items()]
        self.start(*variables, *identity, "env", "-C", "/var/lib/oncegate", "oncegate", *arguments)

    def stop(self):
        self.process.terminate()
        assert self.process.wait() == 0

    def log(self):
        return Path(f"{self.name}.log").read_text()

    def request(self, port, method, path, headers=None):
        """Sends a request over TLS, and verifies the host's name with ca.pem."""
        context = ssl.create_default_context(cafile="ca.pem")
        plain = socket.create_connection((self.ip, port), timeout=60)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(plain, server_hostname=self.name) as stream:
            connection = http.client.HTTPConnection(self.name, port)
            connection.sock = stream
            connection.request(method, path, headers=headers or {})
            response = connection.getresponse()
            response.body = response.read()
            return response

    def wait_for(self, path="/readyz", port=7201):
        def responds():
            assert self.process.poll() is None, f"{self.name} exited"
            try:
                return self.request(port, "GET", path).status == 200
            except ConnectionError:
                return False

        until(f"{self.name} serves {path}", responds)

    def order(self, key):
        """Sends an order, retries as a client would, and returns whether it was a replay."""
        credential = Path("api.key").read_text().strip()
        headers = {"Authorization": f"Bearer {credential}", "Idempotency-Key": key}
        responses = []

        def decided():
            responses.append(self.request(8080, "POST", f"/orders/{key}", headers))
            # A claim that timed out can still commit. It holds the key until it is released.
            return responses[-1].status != 503 and b'"key-in-progress"' not in responses[-1].body

        until(f"{key} is decided", decided)
        assert responses[-1].status == 201, (key, [response.body for response in responses])
        return responses[-1].getheader("Idempotent-Replayed") == "true"

    def status_with(self, api_key):
        """The gateway's status for an order with this credential and a new key."""
        headers = {"Authorization": f"Bearer {api_key}", "Idempotency-Key": os.urandom(16).hex()}
        return self.request(8080, "POST", "/orders", headers).status

    def assert_encrypted(self):
        """Stops the node, and checks its peer connections and its files."""
        self.stop()
        assert '"tls":true' in self.log() and '"tls":false' not in self.log()
        files = [file for file in self.path("/var/lib/oncegate").rglob("*") if file.is_file()]
        assert files
        for file in files:
            assert file.stat().st_mode & 0o777 == 0o600, file
            assert MARKER not in file.read_bytes(), file


def order_body(order):
    """What the guide's functions `pay` and `refund` send."""
    return f'{{"order_id":"{order}"}}'.encode()


class Upstream(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (self.path, body) in fatal_requests:
            fatal_requests.remove((self.path, body))
            self.close_connection = True
            return
        executions[self.path] += 1
        executed_bodies.add(body)
        self.respond(201, MARKER)

    def do_GET(self):
        """The guide's lookup."""
        order = dict(parse_qsl(urlsplit(self.path).query)).get("order_id", "")
        self.respond(200, json.dumps({"paid": order_body(order) in executed_bodies}).encode())

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def main(scenario):
    """Runs `scenario` with a copy of deploy/ and an upstream at api.internal:3000."""
    assert os.getpid() == 1, "run this through `cargo test` or scripts/chart.sh"
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("the scenario timed out"))
    signal.alarm(400)
    os.umask(0o022)
    os.environ["PATH"] = "/usr/local/bin:" + os.environ["PATH"]
    ignored = shutil.ignore_patterns("secrets", ".env")
    shutil.copytree(REPOSITORY / "deploy", "deploy", ignore=ignored)
    run("mount", "-t", "tmpfs", "none", HOSTS_FILE.parent)
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "lab", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "addr", "add", f"{BRIDGE}/24", "dev", "lab")
    publish("api.internal", BRIDGE)
    server = http.server.ThreadingHTTPServer((BRIDGE, 3000), Upstream)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        scenario()
    except BaseException:
        for log in sorted(Path().glob("*.log")):
            print(f"-- {log}", *log.read_text().splitlines()[-8:], sep="\n")
        raise
