"""Where a payment's CPU time goes. All processes share the cores, so it explains the throughput."""

import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

TICK_MS = 1000 / os.sysconf("SC_CLK_TCK")


def read_ticks(roles: dict[str, list[int]]) -> Counter[str]:
    """Return the CPU time so far of each role's processes and of their children."""
    role_of = {pid: role for role, pids in roles.items() for pid in pids}
    ticks = Counter(dict.fromkeys(roles, 0))
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has ended.
            fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
            parent = int(fields[1])
            if role := role_of.get(int(process.name)) or role_of.get(parent):
                # These are the user and system times of the process and of its ended children.
                ticks[role] += sum(map(int, fields[11:15]))
    return ticks


class Usage:
    """The totals of all runs of one system with one number of clients."""

    def __init__(self) -> None:
        self.payments = 0
        self.ticks: Counter[str] = Counter()

    def add(self, payments: int, before: Counter[str], after: Counter[str]) -> None:
        self.payments += payments
        self.ticks.update(after)
        self.ticks.subtract(before)


def print_usage(usages: dict[tuple[int, str], Usage]) -> None:
    roles = list(next(iter(usages.values())).ticks)
    print("\nCPU time per payment, in milliseconds:\n")
    print(f"| Clients | System | {' | '.join(roles)} | Total |")
    print("|--:|---|" + "--:|" * (len(roles) + 1))
    for (clients, system), usage in sorted(usages.items()):
        times = [usage.ticks[role] * TICK_MS / usage.payments for role in roles]
        cells = " | ".join(f"{time:.2f}" for time in [*times, sum(times)])
        print(f"| {clients} | {system} | {cells} |")
