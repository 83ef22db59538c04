"""Runs the same payment through each system in turn, and checks its effects."""

import argparse
import json
import signal
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from statistics import fmean, median, quantiles
from typing import Any

from incidents.stack import free_port

from . import clusters
from .cpu import Usage, print_usage, read_ticks
from .database import Database
from .processes import Group, connect, fetch

SYSTEMS = ["oncegate", "restate", "oncegate-single", "oncegate-early", "restate-tuned"]
# The steps that each application records in PostgreSQL for a payment.
APPLICATIONS = {"oncegate": 3, "oncegate-single": 2, "restate": 0}
WARM_UP_CLIENTS = 64
# For each number of clients and each system, the latencies of every run in milliseconds.
Results = dict[tuple[int, str], list[list[float]]]


class Benchmark:
    """The applications outlive the clusters, so that their code stays compiled."""

    def __init__(self, group: Group, options: argparse.Namespace) -> None:
        self._options, self._database = options, Database(group, options.nodes)
        self._ports = {name: free_port() for name in ("provider", *APPLICATIONS)}
        self._warm: set[str] = set()
        self.usages: dict[tuple[int, str], Usage] = defaultdict(Usage)
        for name, port in self._ports.items():
            program, _, form = name.partition("-")
            group.spawn(
                "node",
                f"{options.programs}/{program}.mjs",
                form,
                PORT=str(port),
                DATABASE_URL=self._database.url,
                PROVIDER_URL=f"http://127.0.0.1:{self._ports['provider']}",
                NODE_ENV="production",
                RESTATE_LOGGING="WARN",
            )
            group.wait_for(connect, port)
        self._pids = dict(zip(self._ports, group.pids, strict=True))

    def run(self, system: str) -> list[list[float]]:
        """Return the latencies for each number of clients."""
        options = self._options
        product = system.partition("-")[0]
        # The other systems differ only in their cluster's settings.
        app = system if system in APPLICATIONS else product
        warm_up = options.warm_up * (1 if app in self._warm else 7)
        self._warm.add(app)
        phases = [(WARM_UP_CLIENTS, warm_up)]
        phases += [(it, options.seconds) for it in options.clients]
        start = clusters.oncegate if product == "oncegate" else clusters.restate
        with Group() as group:
            binary = getattr(options, product).resolve()
            ports = start(group, binary, options.nodes, self._ports[app], system != app)
            plan = json.dumps({"ports": ports, "phases": phases})
            command = ["node", f"{options.programs}/load.mjs", plan]
            roles = {
                "Cluster": group.pids,
                "Application": [self._pids[app]],
                "PostgreSQL": [self._database.primary],
                "Standbys": self._database.standbys,
                "Provider": [self._pids["provider"]],
            }
            load = group.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            group.callback(load.kill)
            latencies = self._follow(load, system, roles | {"Generator": [load.pid]})
            paid = read_line(load)
        self._check(app, sorted(paid))
        return latencies

    def _follow(
        self, load: subprocess.Popen[bytes], system: str, roles: dict[str, list[int]]
    ) -> list[list[float]]:
        """Note the CPU time of each phase after the warm-up, and return their latencies."""
        read_line(load)
        before = read_ticks(roles)
        latencies = []
        for clients in self._options.clients:
            phase = read_line(load)
            after = read_ticks(roles)
            self.usages[clients, system].add(phase["payments"], before, after)
            latencies.append(phase["latencies"])
            before = after
        return latencies

    def _check(self, app: str, paid: list[list[str]]) -> None:
        """Compare the effects with the clients' receipts, and then remove them."""
        query = self._database.query
        steps = APPLICATIONS[app] * len(paid)
        calls = json.loads(fetch(self._ports["provider"], "/"))
        reservations, payments = query("TABLE reservations"), query("TABLE payments")
        for name, found, expected in (
            ("charges", [list(it) for it in set(map(tuple, calls))], paid),
            ("reservations", [it[:-1] for it in reservations], [[it] for it, _ in paid]),
            ("payments", [it[:-1] for it in payments], [[it, "1200", ch] for it, ch in paid]),
            ("steps", query("SELECT count(result) FROM oncegate_steps"), [[str(steps)]]),
        ):
            if sorted(found) != expected:
                sys.exit(f"{app}: the {name} do not match the {len(paid)} receipts")
        rewrites = sum(int(it[-1]) - 1 for it in reservations + payments)
        if rewrites and steps:
            sys.exit(f"{app}: a transaction step has committed twice")
        if repeats := rewrites + len(calls) - len(paid):
            print(f"{app}: {repeats} steps ran again, without a second effect", file=sys.stderr)
        query("TRUNCATE reservations, payments, oncegate_journals, oncegate_steps")


def read_line(load: subprocess.Popen[bytes]) -> Any:
    if not (line := load.stdout and load.stdout.readline()):
        sys.exit("the load generator has failed")
    return json.loads(line)


def rate(clients: int, latencies: list[float]) -> float:
    """By Little's law. Payments end in waves, so a count would depend on where the time ends."""
    return 1000 * clients / fmean(latencies)


def print_table(results: Results, baseline: str) -> None:
    print(f"| Clients | System | Median | p99 | Payments per second | ÷ {baseline} |")
    print("|--:|---|--:|--:|--:|--:|")
    for (clients, system), runs in sorted(results.items()):
        times = [it for run in runs for it in run]
        pairs = zip(runs, results[clients, baseline], strict=True)
        ratios = [rate(clients, own) / rate(clients, other) for own, other in pairs]
        print(
            f"| {clients} | {system} | {median(times):.1f} ms"
            f" | {quantiles(times, n=100, method='inclusive')[-1]:.1f} ms"
            f" | {rate(clients, times):.0f}"
            f" | {median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f}) |"
        )


def positive(text: str) -> int:
    if (value := int(text)) < 1:
        raise ValueError(text)
    return value


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/payments.sh", description=__doc__)
    parser.formatter_class, add = argparse.ArgumentDefaultsHelpFormatter, parser.add_argument
    add("oncegate", type=Path, metavar="BINARY", help="a release build of oncegate")
    add("--nodes", type=int, choices=(1, 3), default=3, help="of each cluster and of PostgreSQL")
    add("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="ratios refer to the last")
    add("--clients", nargs="+", type=positive, default=[1, 64], help="concurrent clients")
    add("--runs", type=positive, default=3, help="of each system")
    add("--seconds", type=positive, default=4, help="for each number of clients in a run")
    add("--warm-up", type=positive, default=3, help="seconds; seven times that for a new process")
    for name in ("--programs", "--restate"):
        add(name, type=Path, required=True, help=argparse.SUPPRESS)
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results: Results = defaultdict(list)
    with Group() as group:
        benchmark = Benchmark(group, options)
        for run in range(options.runs):
            first = run % len(options.systems)
            for system in options.systems[first:] + options.systems[:first]:
                latencies = benchmark.run(system)
                for clients, times in zip(options.clients, latencies, strict=True):
                    results[clients, system].append(times)
                rates = [round(it) for it in map(rate, options.clients, latencies)]
                print(f"run {run + 1}, {system}: {rates} per second", file=sys.stderr)
    print_table(results, options.systems[-1])
    print_usage(benchmark.usages)


main()
