"""Follows the guide in docs/start on three hosts, from Deploy to the finished restore.

Only systemd, SSH and changes to the kernel are simulated. A shared directory stands in for the
bucket.
"""

import json
import re
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import lab

sys.path.append(str(lab.REPOSITORY / "tests/manual"))
import guide_pages
from pages import blocks_of
from terminal import STEP, Terminal

UNIT = "/etc/systemd/system/oncegate.service"
BUCKET = Path("/dev/shm/bucket")

PRINTING_SYSTEMCTL = '#!/bin/sh\necho "systemctl $*"\n'
# Runs the unit's command as the unit's user. The node holds the lock for as long as it runs.
RUNNING_SYSTEMCTL = f"""#!/bin/sh -e
setting() {{ sed -n "s/^$1=//p" {UNIT}; }}
is_stopped() {{ flock --nonblock /run/node.lock true; }}
if [ "$1" = stop ] || [ "$1" = restart ]; then
    is_stopped || kill "$(cat /run/node.pid)"
    flock /run/node.lock true
fi
if [ "$1" = start ] || [ "$1" = restart ] && is_stopped; then
    install -d -o "$(setting User)" -m "$(setting StateDirectoryMode)" \\
        "/var/lib/$(setting StateDirectory)"
    flock --no-fork /run/node.lock \\
        setpriv --reuid="$(setting User)" --regid="$(setting Group)" --clear-groups \\
        env -C / $(setting ExecStart) </dev/null >>"$PWD.log" 2>&1 &
    echo $! >/run/node.pid
fi
"""


class Node(lab.Host):
    def stop(self) -> None:
        self.shell("systemctl stop oncegate")

    def check_installation(self) -> None:
        assert "oncegate" not in self.shell(f"systemd-analyze verify {UNIT} 2>&1")
        assert "bbr" in self.shell("cat $(cut -d ' ' -f 2 /var/log/sysctl)")
        assert "tcp_bbr" in self.shell("grep -xf /var/log/modprobe /etc/modules-load.d/*.conf")
        assert "AWS_ACCESS_KEY_ID=" in self.path("/etc/oncegate/environment").read_text()


def connect(workstation: lab.Host, nodes: list[lab.Host], systemctl: str) -> None:
    ssh = "#!/bin/sh\ntarget=$1\nshift\n"
    for host in nodes:
        host.directory = Path(host.name).resolve()
        host.directory.mkdir()
        host.write("/usr/local/bin/systemctl", systemctl, 0o755)
        for tool in ("modprobe", "sysctl"):
            host.write(f"/usr/local/bin/{tool}", f'#!/bin/sh\necho "$*" >/var/log/{tool}\n', 0o755)
        enter = shlex.join(map(str, host.enter()))
        ssh += f'[ "$target" = root@{host.name} ] && exec {enter} sh -c "$*"\n'
    workstation.write("/usr/local/bin/ssh", ssh, 0o755)


def await_scrape(host: lab.Host, nodes: list[Node]) -> None:
    query = "oncegate_certificate_expiry_timestamp_seconds - time() > 20 * 366 * 86400"
    files = ("ca.pem", "node-{}.pem")
    expected = {(f"{it.name}:7201", f.format(n)) for n, it in enumerate(nodes, 1) for f in files}

    def reports_every_certificate():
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
    connect(host, [host], PRINTING_SYSTEMCTL)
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


def repeat(terminal: Terminal, page: str, start: str) -> None:
    """Types one command of an earlier page, which the rehearsal in tests/manual runs in full."""
    steps = (step for block in blocks_of(page) for step in STEP.finditer(block.text))
    terminal.run(next(it["command"] for it in steps if it["command"].startswith(start)))


def follow(terminal: Terminal, page: str) -> None:
    terminal.by_hand = guide_pages.BY_HAND.get(page, {}) | terminal.by_hand
    for block in guide_pages.blocks_for(guide_pages.REAL_HOSTS, page):
        terminal.read(replace(block, text=re.sub(r"s3://[^']*", str(BUCKET), block.text)))
    assert not terminal.by_hand


def restore(terminal: Terminal) -> None:
    """Besides the page's own requests, retries a payment and a refund that the backup lacks."""
    lab.executed_bodies.add(lab.order_body("B-4"))
    complete = """2,$s/^,/completed,"{""status"":201}"/"""
    terminal.by_hand["oncegate cluster end-quarantine"] = (
        "pay lost-payment B-4; refund lost-refund B-4\n"
        "oncegate records export --next operator --format csv >lost.csv\n"
        f"sed '{complete}' lost.csv | oncegate records resolve --file - --reason refunded"
    )
    follow(terminal, "start/restore.md")
    terminal.run("pay lost-payment B-4", '…"code":"response-not-replayable"…')
    terminal.run("refund lost-refund B-4", "idempotent-replayed: true")
    assert "QUARANTINE" not in terminal.run("oncegate cluster status")

    # The restored cluster must be able to write where the restore has written.
    lab.until("the backup continues", lambda: " behind" in terminal.run("oncegate cluster status"))


def scenario() -> None:
    check_installer()
    workstation = lab.Host("workstation")
    nodes = [Node(f"node{number}.internal") for number in (1, 2, 3)]
    connect(workstation, nodes, RUNNING_SYSTEMCTL)
    BUCKET.mkdir()
    lab.fatal_requests.add(("/payments", lab.order_body("B-2")))
    lab.fatal_requests.add(("/refunds", lab.order_body("B-1")))

    shell = subprocess.Popen([*workstation.enter(), "bash"], stdin=subprocess.PIPE, bufsize=0)
    terminal = Terminal(shell, Path.cwd())
    terminal.run("DEPLOY=$PWD/deploy")
    repeat(terminal, "start/quickstart.md", "pay()")
    repeat(terminal, "start/policy.md", "oncegate policy init")

    follow(terminal, "start/deploy.md")
    for node in nodes:
        node.check_installation()

    follow(terminal, "start/operate.md")
    await_scrape(workstation, nodes)

    restore(terminal)
    assert lab.executions == {"/payments": len(["B-1", "B-2", "B-3"])}
    for node in nodes:
        node.assert_encrypted()


lab.main(scenario)
