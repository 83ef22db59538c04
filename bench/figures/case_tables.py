"""Tables from those that the rig's cases print."""

from collections.abc import Callable
from functools import partial

import saved
from saved import Row

OPERATOR = "Keys that needed an operator"
HARM = "Second effects", "Lost effects", OPERATOR
MEDIANS = "Median in ms (multiple of the limit)"
LONGEST = "Longest wait (s)"

INCIDENT_COUNTS = "Payments", "Failed clients", "Double charges", OPERATOR, "Upstream requests"
BY_BALANCER = "Failed clients", "Failed from 6 s on", "Moved (s)", "Returned (s)"
CROWDS = {
    "slow-route": "2,200 requests wait on one route",
    "slow-route-small": "The same under 256 MiB",
    "one-user": "One user sends 2,200 slow payments",
    "one-user-small": "The same under 256 MiB",
    "thousands": "6,500 requests wait at a standalone gateway",
    "stuck": "Under 256 MiB, 1,500 responses of 60 kB arrive after 56 s",
    "follower": "They reach a follower under 256 MiB",
    "workers": "They come through the claims API",
}

# What each row requires in cases/flow/rows.py, apart from the targets that all rows share.
FLOW_TARGETS = {
    **dict.fromkeys(("light-loss", "loss", "loss-small"), "All served; a p99 under 1.5 s"),
    **dict.fromkeys(("light-loss-cubic", "loss-cubic"), "Some served; no leader falls"),
    **dict.fromkeys(("full", "full-5x"), "Goodput of 80%; no leader falls"),
    **dict.fromkeys(("mtu", "one-way"), "From 15 s on, all served and a p99 under 1.5 s"),
    "large": "All served; each response crosses a link once",
    "lossy-link": "All served within 2 s",
    "mtu-restart": "The node becomes ready",
    "disk": "All served",
    "disk-kill": "From 15 s on, all served",
    "idle": "All served, within 15% of the limit",
    "log": "All served; a p99 under 1.5 s; dropped lines are counted",
}


def columns(name: str, *titles: str) -> Callable[[], list[Row]]:
    """Some columns of the case's table that has them all."""

    def select() -> list[Row]:
        rows = (row for row in saved.rows(name) if row.keys() >= set(titles))
        return [{title: row[title] for title in titles} for row in rows]

    return select


def total(cells: list[str]) -> str:
    """Add up cells such as "– / 2 / 0" place by place."""
    places = zip(*(cell.split(" / ") for cell in cells), strict=True)
    return "/".join("–" if "–" in place else str(sum(map(int, place))) for place in places)


def summed(rows: list[Row], by: str, titles: tuple[str, ...]) -> list[Row]:
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(row[by], []).append(row)
    groups["Total"] = rows

    return [
        {by: name, **{title: total([row[title] for row in group]) for title in titles}}
        for name, group in groups.items()
    ]


def incidents() -> list[Row]:
    return summed(saved.rows("incidents"), "Event", INCIDENT_COUNTS)


def refusals() -> list[Row]:
    return summed(saved.rows("refusals"), "Plans", ("Passed", "Failed"))


def crowds() -> list[Row]:
    peak = "Peak memory, with sockets under a limit"
    titles = "Ran at once", "Others served", peak, "Target"
    return [
        {"Event": CROWDS[row["Row"]], **{title: row[title] for title in titles}}
        for row in saved.rows("crowds")
    ]


def balancers() -> list[Row]:
    """One row for each event and layer. Its cells list the load balancers in turn."""
    groups: dict[tuple[str, str], list[Row]] = {}
    for row in saved.rows("balancers"):
        groups.setdefault((row["Event"], row["Global layer"]), []).append(row)

    def exceptions(rows: list[Row]) -> str:
        unmet = (row for row in rows if row["Target"] != "Met")
        return "; ".join(f"{row['Load balancer']}: {row['Target'].lower()}" for row in unmet)

    return [
        {
            "Event": event,
            "Global layer": layer,
            **{title: total([row[title] for row in rows]) for title in ("Payments", *HARM)},
            **{title: " / ".join(row[title] for row in rows) for title in BY_BALANCER},
            "Target": exceptions(rows) or "Met",
        }
        for (event, layer), rows in groups.items()
    ]


def flow() -> list[Row]:
    rows = []
    for name, run in saved.runs("flow").items():
        for row in run["rows"]:
            verdict = row["Target"].split(":")[0]
            rows.append({**row, "Target": FLOW_TARGETS[name], "Result": verdict})
    return sorted(rows, key=lambda row: row["Fault"])


def deployments() -> list[Row]:
    runs = saved.runs("deployments").items()
    return [{"Option": f"`{option}`", MEDIANS: run["rows"][0][MEDIANS]} for option, run in runs]


TABLES: dict[str, Callable[[], list[Row]]] = {
    **{table.__name__: table for table in (incidents, refusals, crowds, flow, deployments)},
    **{name: partial(saved.rows, name) for name in ("week", "footprint", "overhead")},
    **{
        name: columns(name, "Measurement", "Result")
        for name in ("cost", "large-shard", "stored-requests")
    },
    "backup-memory": columns(
        "backup-memory", "Variant", "Keys a second", "Failures", "Peak memory"
    ),
    "balancers": balancers,
    "scale": columns("scale", "Nodes", "Claims a second", "÷ 3 nodes"),
    "memory": columns(
        "memory", "Row", "Limit", "Served", "Peak memory (with the page cache)", "Kills", *HARM
    ),
    "regions": columns(
        "regions",
        "Event",
        "Leaders",
        "Payments",
        "Failed clients",
        LONGEST,
        MEDIANS,
        "Remarks",
        "Target",
    ),
    "regions-etcd": columns(
        "regions-etcd", "Event", "Payments", "Failed clients", LONGEST, MEDIANS
    ),
    "homes": columns("homes", "Scenario", "Result"),
    "kinds of homes": columns(
        "homes", "`survive`", "`respond`", "In the home's region", "Elsewhere"
    ),
    "payments": columns(
        "payments", "Clients", "System", "Median", "p99", "Payments per second", "÷ restate-tuned"
    ),
}
