"""Tables from the single runs of the peer benchmark."""

from statistics import median

import saved
from saved import Row

BUILDS = {"oncegate": "release", "baseline": "tuned"}
PEERS = {
    "etcd": "etcd",
    "nats": "NATS JetStream",
    "postgres-quorum": "PostgreSQL with two standbys",
    "postgres": "PostgreSQL on one node",
}
SHAPES = {
    "oncegate+shards=1": (3, 1),
    "oncegate": (3, 3),
    "oncegate+shards=16": (3, 16),
    "oncegate+nodes=5": (5, 5),
    "oncegate+nodes=9": (9, 5),
}

# The other threads serve timers.
REQUEST_THREADS = ("http", "engine", "wal", "records", "storage-io")


def runs_of(name: str, **wanted: object) -> list[Row]:
    return [row for row in saved.rows(name) if all(row[key] == wanted[key] for key in wanted)]


def middle(runs: list[Row], field: str) -> float:
    return float(median(run[field] for run in runs))


def with_range(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"


def ratio(own: list[Row], other: list[Row]) -> str:
    """The median and the range of the ratios of throughput within each run."""
    ratios = [
        above["ops_per_s"] / below["ops_per_s"] for above, below in zip(own, other, strict=True)
    ]
    return with_range(ratios)


def builds_in(name: str) -> dict[str, str]:
    measured = saved.runs(name)[""]["builds"]
    return {server: build for server, build in BUILDS.items() if build in measured}


def against(server: str, peer: str) -> str:
    return ratio(*(runs_of("stores", server=each, clients=64) for each in (server, peer)))


def stores() -> list[Row]:
    builds = builds_in("stores")
    titles = {server: f"oncegate, {build} build" for server, build in builds.items()} | PEERS

    rows = []
    for server, title in titles.items():
        runs = runs_of("stores", server=server, clients=64)
        alone = runs_of("stores", server=server, clients=1)
        multiples = {
            f"The {build} build ÷ this": "" if own == server else against(own, server)
            for own, build in builds.items()
        }
        rows.append(
            {
                "Store": title,
                "Per second": f"{middle(runs, 'ops_per_s'):,.0f}",
                **multiples,
                "Median": f"{middle(runs, 'p50_ms'):.0f} ms",
                "p99": f"{middle(runs, 'p99_ms'):.0f} ms",
                "Errors": sum(run["errors"] for run in runs),
                "Median for a single client": f"{middle(alone, 'p50_ms'):.1f} ms",
            }
        )
    return rows


def proxy() -> list[Row]:
    nginx = runs_of("proxy", server="nginx")
    proxies = {"nginx": nginx}
    for workload, kind in (("passthrough", "without a key"), ("protected", "with a new key")):
        for server, build in builds_in("proxy").items():
            runs = runs_of("proxy", server=f"{server}+gateway", workload=workload)
            proxies[f"oncegate, {build} build, {kind}"] = runs

    return [
        {
            "Proxy": title,
            "Requests a second": f"{middle(runs, 'ops_per_s'):,.0f}",
            "÷ nginx": "" if runs is nginx else ratio(runs, nginx),
            "CPU per request, all nodes": f"{middle(runs, 'server_cpu_us_per_op'):,.0f} µs",
        }
        for title, runs in proxies.items()
    ]


def floor() -> list[Row]:
    titles = {"nginx": "nginx", "hyper-proxy": "A bare proxy on hyper"}
    for server, build in builds_in("floor").items():
        titles[f"{server}+gateway+nodes=1"] = f"oncegate, {build} build"
    nginx = runs_of("floor", server="nginx+cores=1")

    rows = []
    for server, title in titles.items():
        runs = runs_of("floor", server=f"{server}+cores=1")
        user = median(run["server_cpu_us_per_op"] - run["server_system_us_per_op"] for run in runs)
        rows.append(
            {
                "Proxy": title,
                "Requests a second": f"{middle(runs, 'ops_per_s'):,.0f}",
                "÷ nginx": "" if runs == nginx else ratio(runs, nginx),
                "User time": f"{user:.0f} µs",
                "System time": f"{middle(runs, 'server_system_us_per_op'):.0f} µs",
            }
        )
    return rows


def shapes() -> list[Row]:
    usual = runs_of("shapes", server="oncegate")
    rows = []
    for server, (nodes, shards) in SHAPES.items():
        runs = runs_of("shapes", server=server)
        rows.append(
            {
                "Nodes": nodes,
                "Shards": shards,
                "Claims a second": f"{middle(runs, 'ops_per_s'):,.0f}",
                "÷ three of each": "" if runs == usual else ratio(runs, usual),
                "CPU per claim, all nodes": f"{middle(runs, 'server_cpu_us_per_op'):.0f} µs",
            }
        )
    return rows


def overload_row(steps: tuple[Row, ...], peaks: list[float]) -> Row:
    """One offered load, from its step and the highest capacity of each run."""

    def typical(field: str) -> str:
        return f"{median(step[field] for step in steps):,.0f}"

    shares = [step["goodput"] / peak for step, peak in zip(steps, peaks, strict=True)]
    refused = typical("refused_per_s")
    return {
        "Offered load": f"{steps[0]['load']:.0%}",
        "Goodput a second": typical("goodput"),
        "÷ the highest capacity": with_range(shares),
        "Median": f"{typical('p50_ms')} ms",
        "p99": f"{typical('p99_ms')} ms",
        "Refused a second": refused,
        "Median of a refusal": "" if refused == "0" else f"{typical('refusal_p50_ms')} ms",
        "Unsent a second": typical("unsent_per_s"),
    }


def overload() -> list[Row]:
    runs = [run["steps"] for run in saved.rows("overload")]
    peaks = [max(step["capacity"] for step in steps) for steps in runs]
    return [overload_row(steps, peaks) for steps in zip(*runs, strict=True)]


def counters() -> list[Row]:
    [run] = saved.rows("counters")
    threads = [each for each in run["threads"] if each["thread"].startswith(REQUEST_THREADS)]
    fields = {
        "Instructions": "instructions",
        "Allocations": "allocations",
        "System calls": "system_calls",
    }
    return [
        {title: f"{sum(each[field] for each in threads):,.0f}" for title, field in fields.items()}
    ]


TABLES = {table.__name__: table for table in (stores, proxy, floor, shapes, overload, counters)}
