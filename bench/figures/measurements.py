"""The runs behind the manual's figures."""

from typing import NamedTuple


class Measurement(NamedTuple):
    command: str  # The arguments of bench/run.sh.
    parts: tuple[str, ...] = ("",)  # Further arguments, for one run each.
    jobs: int = 1  # How many parts may share the machine.
    is_suite: bool = False  # The peer benchmark, and not a case of the rig.
    fields: tuple[str, ...] = ()  # Saves only these fields of each row.


def each(template: str, names: str) -> tuple[str, ...]:
    return tuple(template.format(name) for name in names.split())


FLOW_ROWS = """
light-loss full loss large loss-small idle light-loss-cubic mtu loss-cubic mtu-restart full-5x disk
lossy-link disk-kill one-way log
"""
INCIDENTS = """
restart reload failing-replica failing-route outage retry-after killed-replica crashing-request
frozen-replica killed-proxy stopped-proxy one-node-restart one-node-upgrade
"""
CROWDS = "slow-route slow-route-small one-user one-user-small thousands stuck follower workers"
STORES = "oncegate,etcd,nats,postgres-quorum,postgres"
SHAPES = "oncegate,oncegate+shards=1,oncegate+shards=16,oncegate+nodes=5,oncegate+nodes=9"

# PREVIOUS stands for the last release's binary.
MEASUREMENTS = {
    "requests": Measurement(
        "requests --baseline PREVIOUS",
        is_suite=True,
        fields=("server", "workload", "clients", "ops_per_s", "p50_ms", "errors"),
    ),
    "stores": Measurement(
        f"responses --servers {STORES} --cases cycle:64,cycle:1 --seconds 5", is_suite=True
    ),
    "proxy": Measurement("proxy --servers oncegate+gateway,nginx --seconds 4", is_suite=True),
    "floor": Measurement("floor --runs 5 --seconds 4", is_suite=True),
    "shapes": Measurement(f"--servers {SHAPES} --cases claim:64", is_suite=True),
    "overload": Measurement("overload --seconds 10 --warm-up 2", is_suite=True),
    "counters": Measurement(
        "counters --servers oncegate+gateway+nodes=1 --cases protected:32 --runs 1", is_suite=True
    ),
    "week": Measurement("week --seconds 20"),
    "large-shard": Measurement("large-shard"),
    "footprint": Measurement("footprint"),
    "scale": Measurement("scale --runs 2 --seconds 8"),
    "overhead": Measurement("overhead --runs 3 --seconds 3"),
    "memory": Measurement("memory", each("--rows {}", "medium large small")),
    "backup-memory": Measurement("backup-memory"),
    "crowds": Measurement("crowds", each("--rows {}", CROWDS)),
    "refusals": Measurement(
        "refusals --seeds 5", tuple(f"--first {seed}" for seed in range(1, 201, 5)), jobs=6
    ),
    "flow": Measurement("flow --seconds 40", each("{}", FLOW_ROWS), jobs=3),
    "goodput": Measurement(
        "goodput --seconds 40 --offered 100 200 400 1000 --jobs 4 --plot docs/images/goodput.svg"
    ),
    "regions": Measurement(
        "regions --stores oncegate --previous PREVIOUS --jobs 3",
        each("--events {}", "none link lost slow flapping narrow upgrade"),
        jobs=2,
    ),
    "regions-etcd": Measurement("regions --stores etcd --events none link --jobs 4"),
    "deployments": Measurement(
        "regions --stores oncegate --events none",
        ("--standalone", "--nodes 5", "--home B", "--respond early"),
        jobs=4,
    ),
    "balancers": Measurement("balancers"),
    "homes": Measurement(
        "homes --seconds 4 --megabytes 50", each("--parts {}", "events kinds"), jobs=2
    ),
    "incidents": Measurement("incidents --previous PREVIOUS", each("--events {}", INCIDENTS)),
    "cost": Measurement("cost"),
    "stored-requests": Measurement("stored-requests --outage 30"),
    "payments": Measurement("payments --systems oncegate oncegate-single restate-tuned"),
}

# These suites run the tuned build beside the release build, as their baseline.
WITH_TUNED = ("stores", "proxy", "floor")

# These cases take too long to run twice, so the tuned build replaces the release build.
ON_TUNED = ("week",)

# Timers decide the figures of these cases, so a debug build may replace the release build.
ON_DEBUG = ("balancers",)
