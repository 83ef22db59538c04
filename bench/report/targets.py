"""oncegate's performance targets."""

from statistics import median
from typing import NamedTuple

from results import Case, Results
from tables import paired_ratios, ratio, table

MEMORY_LIMIT_MIB = 512


class Target(NamedTuple):
    """Bounds the ratio of two cases: from below for throughput, from above for latency."""

    title: str
    ours: Case
    theirs: Case
    bound: float
    metric: str = "ops_per_s"


def against(peer: str, workload: str, clients: int = 64) -> tuple[Case, Case]:
    return Case("peers", "oncegate", workload, clients), Case("peers", peer, workload, clients)


def with_responses(peer: str) -> tuple[Case, Case]:
    return Case("responses", "oncegate", "cycle", 64), Case("responses", peer, "cycle", 64)


TARGETS = [
    Target("Claim ÷ etcd", *against("etcd", "claim"), 3.5),
    Target("Claim ÷ NATS", *against("nats", "claim"), 1.3),
    Target("Claim ÷ PostgreSQL", *against("postgres", "claim"), 1),
    Target("Claim and complete ÷ etcd", *against("etcd", "cycle"), 4),
    Target("Claim and complete ÷ NATS", *against("nats", "cycle"), 1.3),
    Target("Claim and complete ÷ PostgreSQL", *against("postgres", "cycle"), 1.2),
    Target("Claim and complete ÷ PostgreSQL quorum", *against("postgres-quorum", "cycle"), 1),
    Target("Its p50 ÷ PostgreSQL quorum", *against("postgres-quorum", "cycle"), 1, "p50_ms"),
    Target("Its p99 ÷ PostgreSQL quorum", *against("postgres-quorum", "cycle"), 1, "p99_ms"),
    Target("Realistic responses ÷ NATS", *with_responses("nats"), 1.3),
    Target("Realistic responses ÷ PostgreSQL quorum", *with_responses("postgres-quorum"), 1.3),
    Target("Claim p50 ÷ etcd, 1 client", *against("etcd", "claim", 1), 0.6, "p50_ms"),
    Target("Claim p99 ÷ NATS", *against("nats", "claim"), 1, "p99_ms"),
    Target("Replay ÷ PostgreSQL", *against("postgres", "replay"), 1.5),
    Target(
        "Replay from disk ÷ PostgreSQL",
        Case("disk", "oncegate", "cold", 64),
        Case("disk", "postgres", "cold", 64),
        1.5,
    ),
    Target(
        "Batched claims ÷ single Redis claims, 256 clients",
        Case("peers", "oncegate", "batch", 256),
        Case("peers", "redis", "claim", 256),
        1,
    ),
    Target(
        "Pass-through ÷ nginx",
        Case("proxy", "oncegate+gateway", "passthrough", 64),
        Case("proxy", "nginx", "passthrough", 64),
        0.7,
    ),
    Target(
        "Pass-through ÷ nginx, on one core",
        Case("floor", "oncegate+gateway+nodes=1+cores=1", "passthrough", 64),
        Case("floor", "nginx+cores=1", "passthrough", 64),
        0.6,
    ),
]


def evaluate(target: Target, results: Results) -> list[str]:
    at_least = target.metric == "ops_per_s"
    row = [target.title, f"{'≥' if at_least else '≤'} {target.bound}"]
    ours, theirs = results.get(target.ours), results.get(target.theirs)
    if not ours or not theirs:
        return [*row, "", "not measured"]
    if not (ours.has_data() and theirs.has_data()):
        return [*row, "", "a run failed"]
    value = median(paired_ratios(ours, theirs, target.metric))
    met = value >= target.bound if at_least else value <= target.bound
    note = ", with errors" if ours.failures() or theirs.failures() else ""
    return [*row, ratio(ours, theirs, target.metric), ("met" if met else "missed") + note]


def memory(results: Results) -> list[str]:
    row = ["Peak RSS of a node in MiB, all peer workloads", f"≤ {MEMORY_LIMIT_MIB}"]
    peaks = [runs.peak_rss_mib() for case, runs in results.items() if case.server == "oncegate"]
    if not peaks:
        return [*row, "", "not measured"]
    return [*row, f"{max(peaks):.0f}", "met" if max(peaks) <= MEMORY_LIMIT_MIB else "missed"]


def render(results: Results) -> str:
    rows = [*(evaluate(target, results) for target in TARGETS), memory(results)]
    return table(["Measure (64 clients unless stated)", "Target", "Measured", "Result"], rows, 1)
