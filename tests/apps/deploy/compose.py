"""Runs the manual's commands for Docker and Compose, with hosts in place of the containers.

The services are as Compose resolves them, with the image's defaults.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import lab

DIRECTORY = Path("deploy/compose")
CONTAINERFILE = (lab.REPOSITORY / "deploy/Containerfile").read_text()
IMAGE = dict(line.split(" ", 1) for line in CONTAINERFILE.splitlines() if line)
OWNER = 1000
# Stands in for the engine. The scenario recreates a node while this waits.
DOCKER = """
docker() {
  case "$*" in
  "compose run --rm admin "*) command oncegate "${@:5}" >&2 ;;
  "compose up "*) echo "${@: -1}" && read -r ;;
  *) return 1 ;;
  esac
}
"""


def as_user(user, group):
    return ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]


def set_up():
    """Runs setup.sh as an ordinary user on a host with few open files, and returns the project."""
    shell = ["env", "-C", "deploy", *as_user(OWNER, OWNER), "bash", "-c"]
    # A run whose openssl fails must leave nothing that the next one keeps.
    lab.run(*shell, "openssl() { false; }; export -f openssl; ulimit -n 4096; compose/setup.sh; :")
    lab.run(*shell, "ulimit -n 4096 && compose/setup.sh")
    compose = ["docker-compose", f"--file={DIRECTORY}/compose.yaml", "--profile=admin"]
    return json.loads(lab.run(*compose, "config", "--format=json"))


class Container(lab.Host):
    def __init__(self, name, project):
        super().__init__(name)
        self.service = project["services"][name]
        for kind in ("configs", "secrets"):
            for mount in self.service.get(kind, []):
                file = Path(project[kind][mount["source"]]["file"])
                target = Path("/run/secrets") / mount.get("target", mount["source"])
                self.write(target, file.read_text(), file.stat().st_mode, file.stat().st_gid)
        for volume in self.service.get("volumes", []):
            if volume["type"] == "bind":
                self.shell(shlex.join(["mount", "--bind", volume["source"], volume["target"]]))
        self.shell("mount --rbind -o ro /tmp /tmp")

    def up(self):
        user = IMAGE["USER"].split(":")[0]
        arguments = self.service.get("command") or json.loads(IMAGE["CMD"])
        [group] = self.service.get("group_add", [user])
        self.start_container(arguments, self.service.get("environment", {}), user, group)

    def wait_until_healthy(self):
        self.wait_for()
        self.shell(shlex.join([*self.service["healthcheck"]["test"][1:], "--retry", "5"]))


def administer(admin, script, nodes):
    """Runs commands of the manual in the admin service, and returns the recreated nodes."""
    service = admin.service
    variables = [f"{name}={value}" for name, value in service["environment"].items()]
    command = [*admin.enter(), "env", "-C", service["working_dir"], *variables]
    command += [*as_user(*service["user"].split(":")), "bash", "-ec", DOCKER + script]

    recreated = []
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as shell:
        for name in map(str.strip, shell.stdout):
            nodes[name].stop()
            nodes[name].up()
            nodes[name].wait_until_healthy()
            recreated.append(name)
            print(file=shell.stdin, flush=True)
    assert shell.returncode == 0, script
    return recreated


def start(nodes):
    for node in nodes.values():
        node.up()
    for node in nodes.values():
        node.wait_until_healthy()
        assert "warning[" not in node.log()


def check_compose(project):
    _, commands, restore, upgrade = lab.shell_blocks("containers.md", "Compose")
    function = commands.splitlines(keepends=True)[0]
    admin = Container("admin", project)
    nodes = {name: Container(name, project) for name in ("node1", "node2", "node3")}
    Container("api", project).up()
    start(nodes)
    assert [node.order("order-1") for node in nodes.values()] == [False, True, True]

    # The policy replaces the API key.
    revoked = Path("api.key").read_text().strip()
    Path("api.key").write_text(os.urandom(32).hex())
    digest = admin.shell("oncegate hash-key < api.key").strip()
    policy = DIRECTORY / "secrets/policy.toml"
    policy.write_text(re.sub(r'(?<=api_key_sha256 = ")\w+', digest, policy.read_text()))
    administer(admin, commands, nodes)
    lab.until("the key is revoked", lambda: nodes["node1"].status_with(revoked) == 401)

    assert administer(admin, function + upgrade, nodes) == list(nodes)
    assert nodes["node1"].order("order-1")

    for node in nodes.values():
        node.process.kill()
        node.process.wait()
        node.shell("rm -r /var/lib/oncegate")
    start(nodes)
    administer(admin, function + restore, nodes)
    lab.until("the policy is restored", lambda: nodes["node2"].status_with(revoked) == 401)
    assert nodes["node2"].order("order-1")

    # A restore from a bucket needs a temporary file too.
    for container in (admin, nodes["node1"]):
        container.shell(f"mktemp -p {container.service['environment']['TMPDIR']}")


def check_docker_run():
    """The second container takes over the volume. Both have an arbitrary user in group 0."""
    _, block = lab.shell_blocks("containers.md", "Image")
    host = lab.Host("single")
    options = host.shell('docker() { echo "$@"; }\n' + block)
    variables = [*re.findall(r"--env (\S+)", options), *Path("oncegate.env").read_text().split()]
    # The lab's stand-in for the volume is a tmpfs.
    variables.append("ONCEGATE_EPHEMERAL=true")
    host.shell(re.search(r"install -d .*", CONTAINERFILE)[0])

    curl = "curl -fsS --retry 60 --retry-delay 1 --retry-all-errors"
    headers = "-H 'Authorization: Bearer a' -H 'Idempotency-Key: 1'"
    oncegate = ["env", "-C", IMAGE["WORKDIR"], *variables, *as_user(1000650000, 0), "oncegate"]
    for _ in range(2):
        host.start(*oncegate, *json.loads(IMAGE["CMD"]))
        host.shell(f"{curl} {headers} -d x {host.ip}:8080/single")
        host.shell(shlex.join([*oncegate, "cluster", "status"]))
        host.stop()
    assert lab.executions["/single"] == 1


def scenario():
    linter = Path(sys.prefix) / "node_modules/.bin/dockerfile-utils"
    assert lab.run(linter, "lint", "deploy/Containerfile") == ""
    check_docker_run()

    Path.cwd().chmod(0o755)
    os.chown(DIRECTORY, OWNER, OWNER)
    project = set_up()
    assert project["services"]["node1"]["ulimits"] == {"nofile": 4096}
    assert project["services"]["node1"]["environment"]["SHARDS"] == "3"
    for file in ("ca.pem", "api.key"):
        shutil.copy(DIRECTORY / "secrets" / file, file)

    # An installation of an earlier release keeps its secrets and its shards.
    (DIRECTORY / ".env").write_text(f"SECRETS_GID={OWNER}")
    earlier = set_up()["services"]
    assert earlier["node1"]["environment"]["SHARDS"] == "16"
    assert earlier["admin"]["user"] == f"{OWNER}:{OWNER}"

    check_compose(project)


lab.main(scenario)
