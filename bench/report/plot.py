"""An SVG plot of claim latency against throughput."""

from collections.abc import Iterator
from html import escape
from math import log

from results import Results, Runs

PANEL_WIDTH, TOP, BOTTOM = 480, 60, 370
LEGEND_COLUMNS = 3
# Mid-tones, which are readable on light and dark backgrounds.
TEXT_COLOR = "#767d87"
COLORS = ["#2f81f7", "#c28400", "#009e73", "#e5534b", "#b266d6", "#8b949e", "#17a2b8"]
MARKERS = [
    "m-4.5 0a4.5 4.5 0 1 0 9 0a4.5 4.5 0 1 0-9 0",
    "m-4-4h8v8h-8z",
    "m0-5l5 9h-10z",
    "m0-6l5 6l-5 6l-5-6z",
    "m0 5l5-9h-10z",
    "m-2-5h4v3h3v4h-3v3h-4v-3h-3v-4h3z",
]

Series = dict[str, dict[int, Runs]]


class LogAxis:
    def __init__(self, values: list[float], start: float, end: float) -> None:
        self.low, self.high = min(values) / 1.4, max(values) * 1.4
        self.start, self.end = start, end

    def position(self, value: float) -> float:
        share = log(value / self.low) / log(self.high / self.low)
        return round(self.start + share * (self.end - self.start), 1)

    def ticks(self) -> Iterator[tuple[float, str]]:
        for value in (step * 10.0**power for power in range(-3, 8) for step in (1, 2, 5)):
            if self.low <= value <= self.high:
                yield self.position(value), f"{value / 1000:g}k" if value >= 1000 else f"{value:g}"


def text(x: float, y: float, content: str, anchor: str = "middle") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(content)}</text>'


def grid_line(path: str) -> str:
    return f'<path d="{path}" fill="none" stroke="{TEXT_COLOR}" stroke-opacity="0.25"/>'


def curve(index: int, points: list[tuple[float, float]]) -> Iterator[str]:
    color, marker = COLORS[index % len(COLORS)], MARKERS[index % len(MARKERS)]
    line = " ".join(f"{x},{y}" for x, y in points)
    width = 3 if index == 0 else 1.5
    yield f'<polyline points="{line}" fill="none" stroke="{color}" stroke-width="{width}"/>'
    yield from (f'<path d="M{x} {y}{marker}" fill="{color}"/>' for x, y in points)


def panel(series: Series, percentile: str, offset: int) -> Iterator[str]:
    left, right = offset + 50, offset + PANEL_WIDTH - 20
    cases = [runs for by_clients in series.values() for runs in by_clients.values()]
    x_axis = LogAxis([runs.median("ops_per_s") for runs in cases], left, right)
    y_axis = LogAxis([it.median(name) for it in cases for name in ("p50_ms", "p99_ms")], BOTTOM, TOP)
    yield text(left, TOP - 10, f"{percentile} latency (ms)", "start")
    yield text((left + right) / 2, BOTTOM + 40, "Claims per second")
    yield grid_line(f"M{left} {TOP}H{right}V{BOTTOM}H{left}z")
    for x, label in x_axis.ticks():
        yield grid_line(f"M{x} {TOP}V{BOTTOM}") + text(x, BOTTOM + 18, label)
    for y, label in y_axis.ticks():
        yield grid_line(f"M{left} {y}H{right}") + text(left - 6, round(y + 5), label, "end")
    for index, by_clients in reversed(list(enumerate(series.values()))):
        points = [
            (x_axis.position(it.median("ops_per_s")), y_axis.position(it.median(f"{percentile}_ms")))
            for _, it in sorted(by_clients.items())
        ]
        yield from curve(index, points)


def render(results: Results) -> str | None:
    """Returns None if the peers suite has no claim results."""
    series: Series = {}
    for case, runs in results.items():
        if (case.suite, case.workload) == ("peers", "claim") and runs.has_data():
            series.setdefault(case.server, {})[case.clients] = runs
    if not series:
        return None
    counts = ", ".join(map(str, sorted({count for it in series.values() for count in it})))
    title = f"Claims with {counts} clients, on log scales. Lower and further right is better."
    parts = [f"<title>{title}</title>", text(PANEL_WIDTH, 20, title)]
    parts += [*panel(series, "p50", 0), *panel(series, "p99", PANEL_WIDTH)]
    for index, server in enumerate(series):
        row, column = divmod(index, LEGEND_COLUMNS)
        x, y = 220 + 220 * column, BOTTOM + 68 + 22 * row
        parts += [*curve(index, [(x, y)]), text(x + 12, y + 5, server, "start")]
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * PANEL_WIDTH} {y + 20}" '
        f'role="img" font-family="sans-serif" font-size="14" fill="{TEXT_COLOR}">'
    )
    return "\n".join([head, *parts, "</svg>\n"])
