"""Tables that draw on several measurements."""

import case_tables
import saved
import suite_tables
from measurements import MEASUREMENTS
from saved import Row


def builds() -> list[Row]:
    """Every build and machine that a figure comes from."""
    runs = [run for name in MEASUREMENTS for run in saved.load(name).values()]
    used = {(*build, run["machine"]) for run in runs for build in run["builds"].items()}
    return [
        {"Build": build.capitalize(), "Version": version, "Machine": machine}
        for build, version, machine in sorted(used)
    ]


def _failover() -> str:
    rows = [
        row
        for row in saved.rows("regions")
        if "is lost" in row["Event"] or "cannot reach" in row["Event"]
    ]
    failed = sum(int(row["Failed clients"].split()[0]) for row in rows)
    longest = max(float(row[case_tables.LONGEST]) for row in rows)
    return f"{failed} failed clients elsewhere, and the longest wait was {longest} s"


def _incidents() -> str:
    totals = case_tables.incidents()[-1]
    charges, failed, keys = (
        totals[title].split("/")
        for title in ("Double charges", "Failed clients", case_tables.OPERATOR)
    )
    return (
        f"{charges[1]} double charges, {failed[1]} failed clients and {keys[1]} keys that needed an "
        f"operator; nginx had {charges[0]} double charges and {failed[0]} failed clients"
    )


def headlines() -> list[Row]:
    results = {
        f"Claim and complete on three nodes, {build} build": ", ".join(
            f"{suite_tables.against(server, peer)} × {title}"
            for peer, title in suite_tables.PEERS.items()
        )
        for server, build in suite_tables.builds_in("stores").items()
    }

    own, etcd = (saved.rows(name)[0][case_tables.MEDIANS] for name in ("regions", "regions-etcd"))
    latency = "Milliseconds in three simulated regions (÷ two round trips to the nearest other)"
    results[latency] = f"{own}; etcd takes {etcd}"
    results["Losing a region, or the link between two"] = _failover()
    results["Thirteen incidents with real servers, with keys alone"] = _incidents()
    return [{"Measurement": title, "Result": result} for title, result in results.items()]


TABLES = {"builds": builds, "headlines": headlines}
