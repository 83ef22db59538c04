"""The plot and sentences that open the benchmarks."""

import re
from html import escape

import case_tables
import saved

PLOT = "docs/images/latency.svg"

# Two round trips to the nearest other region, on the network of rig/network.py.
LIMITS_MS = {"A": 160, "B": 160, "C": 240}

# These colours can be read on a light page and on a dark one.
GREY, BLUE, ORANGE = "#767d87", "#2f81f7", "#d9822b"
WIDTH, LEFT, RIGHT, TOP = 720, 90, 160, 44
BAR, GAP = 20, 18


def _medians(measurement: str) -> dict[str, int]:
    """Each region's median without a fault, from a cell such as "A 170 (1.00), B 171 (1.00)"."""
    cell = saved.rows(measurement)[0][case_tables.MEDIANS]
    return {region: int(median) for region, median in re.findall(r"(\w+) (\d+) \(", cell)}


def _text(x: float, y: float, text: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}">{escape(text)}</text>'


def plot() -> str:
    series = [
        ("physical limit", GREY, LIMITS_MS),
        ("oncegate", BLUE, _medians("regions")),
        ("etcd", ORANGE, _medians("regions-etcd")),
    ]
    scale = (WIDTH - LEFT - RIGHT) / max(max(values.values()) for _, _, values in series)
    title = "Median time of a payment's two replicated writes, by the client's region"

    shapes = [_text(0, 20, title)]
    y = TOP
    for region in LIMITS_MS:
        shapes.append(_text(0, y + 1.5 * BAR + 4, f"Region {region}"))
        for name, colour, values in series:
            length = values[region] * scale
            size = f'width="{length:.0f}" height="{BAR - 3}"'
            shapes.append(f'<rect x="{LEFT}" y="{y}" {size} fill="{colour}"/>')
            shapes.append(_text(LEFT + length + 8, y + BAR - 6, f"{values[region]} ms, {name}"))
            y += BAR
        y += GAP

    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y - GAP}" role="img" '
        f'font-family="sans-serif" font-size="14" fill="{GREY}">'
    )
    return "\n".join([head, f"<title>{escape(title)}</title>", *shapes, "</svg>"]) + "\n"


def _failover() -> str:
    rows = [
        row
        for row in saved.rows("regions")
        if "is lost" in row["Event"] or "cannot reach" in row["Event"]
    ]
    failed = sum(int(row["Failed clients"].split()[0]) for row in rows)
    longest = max(float(row[case_tables.LONGEST]) for row in rows)
    return (
        f"When a region or a link was lost, {failed} clients failed in the other regions, and the "
        f"longest wait was {longest} s."
    )


def _incidents() -> str:
    *events, totals = case_tables.incidents()
    charges, failed, keys = (
        totals[title].split("/")
        for title in ("Double charges", "Failed clients", case_tables.OPERATOR)
    )
    return (
        f"In {len(events)} incidents with real servers, such as crashes and restarts, nginx had "
        f"{charges[0]} double charges and {failed[0]} failed clients. With keys alone, oncegate "
        f"had {charges[1]} double charges and {failed[1]} failed clients, and left {keys[1]} keys "
        f"for an operator. With a journal and `resume`, those counts were {charges[2]}, "
        f"{failed[2]} and {keys[2]}."
    )


def sentences() -> str:
    return "\n".join(f"- {sentence}" for sentence in (_failover(), _incidents()))
