"""The tables of whole requests, beside the last release and bare proxies on other stores."""

import saved
from saved import Row
from suite_tables import middle, ratio, runs_of

OURS = "oncegate+guide"
RIVALS = {
    "proxy-nats": "NATS JetStream",
    "proxy-postgres-standby": "PostgreSQL with a standby",
    "proxy-etcd": "etcd",
}
NODES = {3: "+guide", 1: "+guide+nodes=1"}
CASES = {
    ("payment", 64): "New keys",
    ("payment", 1): "New keys, one client",
    ("retry", 64): "Replays",
    ("keyless", 64): "Without a key",
    ("large", 64): "New keys, responses of 60 kB",
}


def _version(build: str) -> str:
    return saved.runs("requests")[""]["builds"][build]


def _slices(server: str, workload: str = "payment", clients: int = 64) -> list[Row]:
    return runs_of("requests", server=server, workload=workload, clients=clients)


def _errors(slices: list[Row]) -> int:
    return sum(each["errors"] for each in slices)


def headline() -> str:
    *others, last = (
        f"{ratio(_slices(OURS), _slices(server)).split()[0]} on {store}"
        for server, store in RIVALS.items()
    )
    return (
        f"On three nodes, {_version('release')} serves payments at these multiples of a bare "
        f"proxy's rate: {', '.join(others)} and {last}."
    )


def rivals() -> list[Row]:
    rows = []
    proxies = {server: f"A bare proxy on {store}" for server, store in RIVALS.items()}
    for server, title in {OURS: _version("release"), **proxies}.items():
        crowd, alone = _slices(server), _slices(server, clients=1)
        rows.append(
            {
                "Protected by": title,
                "Requests a second": f"{middle(crowd, 'ops_per_s'):,.0f}",
                "oncegate ÷ this": "" if server == OURS else ratio(_slices(OURS), crowd),
                "Median for a single client": f"{middle(alone, 'p50_ms'):.1f} ms",
                "Errors": _errors(crowd + alone),
            }
        )
    return rows


def requests() -> list[Row]:
    rows = []
    for nodes, suffix in NODES.items():
        for case, title in CASES.items():
            new, old = (_slices(build + suffix, *case) for build in ("oncegate", "baseline"))
            rows.append(
                {
                    "Requests a second": title,
                    "Nodes": nodes,
                    _version("release"): f"{middle(new, 'ops_per_s'):,.0f}",
                    "The previous release": f"{middle(old, 'ops_per_s'):,.0f}",
                    "Ratio": ratio(new, old),
                    "Errors": _errors(new + old),
                }
            )
    return rows


TABLES = {table.__name__: table for table in (rivals, requests)}
