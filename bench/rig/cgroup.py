"""Memory limits and CPU quotas, as a container engine sets them, with cgroup v1 or v2."""

import os
import tempfile
from functools import cache
from pathlib import Path
from typing import NamedTuple

MIB = 1 << 20

# With the usual 100 ms, a process that has used its quota would stall every quorum for that long.
PERIOD_MICROSECONDS = 10_000


class Limits(NamedTuple):
    memory_bytes: int | None = None
    cores: float | None = None


@cache
def _own_group(controller: str) -> Path | None:
    """The group that the rig was started in. The empty name stands for all controllers of v2."""
    memberships = [line.split(":", 2) for line in _lines(Path("/proc/self/cgroup"))]
    groups = [Path(path) for _, names, path in memberships if controller in names.split(",")]

    for line in _lines(Path("/proc/self/mountinfo")):
        _, _, _, root, mount, *_, kind, _, options = line.split()
        is_match = controller in options.split(",") if controller else kind == "cgroup2"
        if is_match and groups and groups[0].is_relative_to(root):
            return mount / groups[0].relative_to(root)
    return None


def _parent(controller: str) -> Path:
    """Where to create a group. By default it is below the rig's own, whose limits still apply."""
    if group := _own_group(controller):
        return group

    chosen = os.environ.get("RIG_CGROUP")
    group = Path(chosen) if chosen else _own_group("")
    if not group or controller not in (group / "cgroup.controllers").read_text().split():
        raise OSError(f"there is no {controller} controller")

    # In v2, only the root can both hold processes and limit its children.
    if (group / "cgroup.type").exists():
        members = _lines(group / "cgroup.procs")
        if not all(_belongs_to_rig(int(pid)) for pid in members):
            raise OSError(f"other programs are in {group}")
        for pid in members:
            (group / "rig").mkdir(exist_ok=True)
            (group / "rig/cgroup.procs").write_text(pid)

    (group / "cgroup.subtree_control").write_text(f"+{controller}")
    return group


def _belongs_to_rig(pid: int) -> bool:
    while pid not in (0, os.getpid()):
        pid = _field(Path(f"/proc/{pid}/status"), "PPid:")
    return pid != 0


def _lines(file: Path) -> list[str]:
    return file.read_text().splitlines()


def _field(file: Path, name: str) -> int:
    return next(int(words[1]) for words in map(str.split, _lines(file)) if words[0] == name)


def _is_v2(group: Path) -> bool:
    return (group / "cgroup.controllers").exists()


class Cgroup:
    """The limits of one process. They and their counters outlive its restarts."""

    def __init__(self, limits: Limits) -> None:
        self._groups: dict[Path, Path] = {}  # By parent, which all controllers share in v2.
        try:
            if limits.memory_bytes:
                self._limit_memory(limits.memory_bytes)
            if limits.cores:
                self._limit_cpu(limits.cores)
        except OSError as error:
            self.close()
            raise RuntimeError(
                f"cannot limit a process: {error}. Run the case as root, and with cgroup v2 under"
                " `systemd-run --scope -p Delegate=yes`"
            ) from error

    def command(self, *words: str) -> list[str]:
        """A command that joins first, so that the program sees its limits when it starts."""
        for group in self._groups.values():
            words = ("sh", "-c", 'echo $$ >"$0" && exec "$@"', f"{group}/cgroup.procs", *words)
        return list(words)

    def add(self, pid: int) -> None:
        for group in self._groups.values():
            (group / "cgroup.procs").write_text(str(pid))

    def kills(self) -> int:
        """How often the kernel has killed the process for lack of memory."""
        events = "memory.events" if _is_v2(self._memory) else "memory.oom_control"
        return _field(self._memory / events, "oom_kill")

    def peak_bytes(self) -> int:
        """This includes the page cache, which the kernel reclaims before it kills."""
        peak = "memory.peak" if _is_v2(self._memory) else "memory.max_usage_in_bytes"
        return int((self._memory / peak).read_text())

    def socket_bytes(self) -> int:
        """The buffers of its sockets, which only v2 counts against the limit."""
        if _is_v2(self._memory):
            return _field(self._memory / "memory.stat", "sock")
        return int((self._memory / "memory.kmem.tcp.usage_in_bytes").read_text())

    def close(self) -> None:
        for group in self._groups.values():
            group.rmdir()

    def _create(self, controller: str) -> Path:
        parent = _parent(controller)
        if parent not in self._groups:
            self._groups[parent] = Path(tempfile.mkdtemp(prefix="oncegate-rig-", dir=parent))
        return self._groups[parent]

    def _limit_memory(self, limit: int) -> None:
        group = self._memory = self._create("memory")
        (group / ("memory.max" if _is_v2(group) else "memory.limit_in_bytes")).write_text(
            f"{limit}"
        )

        # Version 1 counts sockets only once they have a limit of their own.
        if not _is_v2(group):
            (group / "memory.kmem.tcp.limit_in_bytes").write_text(f"{16 * limit}")

        # Swap would hide that a process does not fit.
        swap = group / ("memory.swap.max" if _is_v2(group) else "memory.swappiness")
        if swap.exists():
            swap.write_text("0")

    def _limit_cpu(self, cores: float) -> None:
        group = self._create("cpu")
        quota = round(cores * PERIOD_MICROSECONDS)
        if _is_v2(group):
            (group / "cpu.max").write_text(f"{quota} {PERIOD_MICROSECONDS}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
