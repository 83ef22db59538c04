"""Runs the deployment guide's commands for three hosts.

Only systemd, SSH and changes to the kernel are simulated.
"""

import json
import re
import shlex
import shutil
from pathlib import Path

import lab

UNIT = "/etc/systemd/system/oncegate.service"


def start_unit(host):
    assert "oncegate" not in host.shell(f"systemd-analyze verify {UNIT} 2>&1")
    assert "bbr" in host.shell("cat $(cut -d ' ' -f 2 /var/log/sysctl)")
    assert "tcp_bbr" in host.shell("grep -xf /var/log/modprobe /etc/modules-load.d/*.conf")
    lines = host.path(UNIT).read_text().splitlines()
    unit = dict(line.split("=", 1) for line in lines if "=" in line)
    user, state = unit["User"], f"/var/lib/{unit['StateDirectory']}"
    host.shell(f"install -d -o {user} -m {unit['StateDirectoryMode']} {state}")
    identity = ["setpriv", f"--reuid={user}", f"--regid={unit['Group']}", "--clear-groups"]
    host.start(*identity, "env", "-C", "/", *unit["ExecStart"].split())


def connect(workstation: lab.Host, nodes: list[lab.Host]) -> None:
    ssh = "#!/bin/sh\n"
    for host in nodes:
        host.directory = Path(host.name).resolve()
        host.directory.mkdir()
        host.write("/usr/local/bin/systemctl", '#!/bin/sh\necho "systemctl $*"\n', 0o755)
        for tool in ("modprobe", "sysctl"):
            host.write(f"/usr/local/bin/{tool}", f'#!/bin/sh\necho "$*" >/var/log/{tool}\n', 0o755)
        enter = shlex.join(map(str, host.enter()))
        ssh += f'[ "$1" = root@{host.name} ] && exec {enter} sh -c "$2"\n'
    workstation.write("/usr/local/bin/ssh", ssh, 0o755)


def scrape(host, nodes):
    """Runs Prometheus with the documented configuration, at a shorter interval."""
    page = (lab.REPOSITORY / "docs/operations/monitoring.md").read_text()
    config = re.search(r"```yaml\n(.*?)```", page, re.DOTALL)[1]
    Path("prometheus.yml").write_text("global: { scrape_interval: 1s }\n" + config)
    shutil.copy("deploy/monitoring/alerts.yml", ".")
    options = ["--web.listen-address=127.0.0.1:9090", "--storage.tsdb.path=/var/lib/prometheus"]
    host.start("prometheus", "--config.file=prometheus.yml", *options)
    query = "oncegate_certificate_expiry_timestamp_seconds - time() > 364 * 86400"
    files = ("ca.pem", "node-{}.pem")
    expected = {(f"{it.name}:7201", f.format(n)) for n, it in enumerate(nodes, 1) for f in files}

    def reports_every_certificate():
        assert host.process.poll() is None, "Prometheus exited"
        curl = f"curl -fs 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}'"
        series = json.loads(host.shell(f"{curl} || echo {{}}")).get("data", {}).get("result", [])
        labels = [it["metric"] for it in series]
        return {(it["instance"], Path(it["file"]).name) for it in labels} == expected

    lab.until("Prometheus has scraped every node", reports_every_certificate)


def check_boot_plans(host: lab.Host) -> None:
    """Asks systemd what it would start. Every target mounts the volume."""
    host.shell("install -d -o oncegate /run/systemd && /bin/systemctl --root=/ enable oncegate")
    host.write(
        "/etc/systemd/system/var-lib-oncegate.mount",
        "[Mount]\nWhat=none\nWhere=/var/lib/oncegate\n[Install]\nWantedBy=local-fs.target\n",
    )
    host.shell("/bin/systemctl --root=/ enable var-lib-oncegate.mount")

    def started_by(target: str) -> set[str]:
        systemd = "setpriv --reuid=oncegate /lib/systemd/systemd --test --system"
        plan = host.shell(f"{systemd} --unit={target}.target")
        return set(re.findall(r"Action: (\S*oncegate\S*) -> start", plan))

    node = {"oncegate.service", "oncegate-retry.service"}
    for target, expected in ("multi-user", node), ("rescue", set()), ("system-update", set()):
        started = started_by(target)
        assert started == expected | {"var-lib-oncegate.mount"}, (target, started)


def check_installer() -> None:
    """Only a first installation creates a store, and only once its volumes are there."""
    host = lab.Host("spare")
    connect(host, [host])
    host.shell("oncegate cluster init a --folders --node spare:7101=eu --backup /var/lib/backup")
    store = host.path("/var/lib/oncegate/1")

    def refuses(words: str) -> None:
        output = host.shell("! node-1/install.sh 2>&1")
        assert words in output and "systemctl start" not in output, output
        assert not store.exists()

    host.write("/etc/fstab", "/dev/vdb /var/lib/oncegate ext4 nofail\n")
    refuses("nothing is mounted on /var/lib/oncegate")
    host.shell("mkdir /var/lib/oncegate && mount -t tmpfs none /var/lib/oncegate")
    refuses("the backup directory does not exist")

    host.write(UNIT, "Type=exec")
    assert "created an empty store" in host.shell("mkdir /var/lib/backup && node-1/install.sh")
    assert "already has a store" in host.shell("node-1/install.sh")
    assert host.shell("stat -c %U /var/lib/backup") == "oncegate\n"
    assert host.path(f"{UNIT}.previous").read_text() == "Type=exec"

    host.shell("umount /var/lib/oncegate && rm /etc/fstab")
    refuses("is not prepared")
    check_boot_plans(host)


def scenario():
    check_installer()
    workstation = lab.Host("workstation")
    nodes = [lab.Host(f"node{number}.internal") for number in (1, 2, 3)]
    connect(workstation, nodes)
    (block,) = lab.shell_blocks("deploy.md", "Create a cluster")
    install, done, verify = block.partition("done\n")
    output = workstation.shell(install + done)
    assert output.count("created an empty store") == output.count("systemctl start") == 3, output
    # A renewed certificate must work beside the generated ones.
    workstation.shell("./certificate.sh node-3 node3.internal")
    for file in ("node-3.pem", "node-3.key"):
        shutil.copyfile(file, nodes[2].path(f"/etc/oncegate/{file}"))
    for node in nodes:
        start_unit(node)
    output = workstation.shell(verify)
    assert all(f"{node.name}:7101" in output for node in nodes), output

    Path("api.key").write_text("my-token")
    for node in nodes:
        node.wait_for()
    assert [node.order("1") for node in nodes] == [False, True, True]
    assert lab.executions == {"/orders/1": 1}
    scrape(workstation, nodes)
    for node in nodes:
        node.assert_encrypted()


lab.main(scenario)
