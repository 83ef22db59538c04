"""An SVG plot of goodput against offered load."""

import itertools
import math
from collections.abc import Iterator
from html import escape

# Each store's goodput by offered load, both in kB/s.
Series = dict[str, dict[int, float]]

LEFT = 50
RIGHT = 690
TOP = 40
BOTTOM = 320
LEGEND_COLUMNS = 4

# Mid-tones, which are readable on light and dark backgrounds. Dashes work without colour.
GREY = "#767d87"
STYLES = [("#2f81f7", "none"), ("#e5534b", "9 4"), ("#c28400", "3 3"), ("#009e73", "9 3 3 3")]


class Axis:
    def __init__(self, largest: float, start: int, end: int) -> None:
        steps = (digit * 10**power for power in itertools.count() for digit in (1, 2, 5))
        step = next(step for step in steps if 6 * step >= largest)
        self.ticks = range(0, math.ceil(largest) + step, step)
        self._start = start
        self._end = end

    def position(self, value: float) -> float:
        return round(self._start + value / self.ticks[-1] * (self._end - self._start), 1)


def text(x: float, y: float, content: str, anchor: str = "middle") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(content)}</text>'


def line(points: list[tuple[float, float]], style: str) -> str:
    return f'<polyline points="{" ".join(f"{x},{y}" for x, y in points)}" fill="none" {style}/>'


def grid(across: Axis, up: Axis) -> Iterator[str]:
    yield text(LEFT, TOP - 16, "Responses served (kB/s)", "start")
    yield text((LEFT + RIGHT) / 2, BOTTOM + 42, "Responses requested in all regions (kB/s)")

    for tick in across.ticks:
        yield text(across.position(tick), BOTTOM + 20, f"{tick:,}")
    for tick in up.ticks:
        y = up.position(tick)
        yield line([(LEFT, y), (RIGHT, y)], f'stroke="{GREY}" stroke-opacity="0.25"')
        yield text(LEFT - 8, y + 5, f"{tick:,}", "end")


def legend(index: int, name: str, style: str) -> str:
    row, column = divmod(index, LEGEND_COLUMNS)
    x = LEFT + column * (RIGHT - LEFT) / LEGEND_COLUMNS
    y = BOTTOM + 70 + 22 * row
    return line([(x, y), (x + 26, y)], style) + text(x + 32, y + 5, name, "start")


def render(series: Series, capacity: float) -> str:
    most_offered = max(capacity, *(max(points) for points in series.values()))
    most_served = max(capacity, *(max(points.values()) for points in series.values()))
    across = Axis(most_offered, LEFT, RIGHT)
    up = Axis(most_served, BOTTOM, TOP)
    parts = ["<title>Goodput against offered load, on narrow links</title>", *grid(across, up)]

    style = f'stroke="{GREY}"'
    ceiling = up.position(capacity)
    parts += [line([(LEFT, BOTTOM), (across.position(capacity), ceiling), (RIGHT, ceiling)], style)]
    parts += [legend(len(series), "A link's limit", style)]

    # The latest series gets the first style.
    for index, (name, points) in enumerate(reversed(series.items())):
        color, dashes = STYLES[index % len(STYLES)]
        style = f'stroke="{color}" stroke-width="2.5" stroke-dasharray="{dashes}"'
        placed = [(across.position(x), up.position(y)) for x, y in sorted(points.items())]
        parts += [line(placed, style), legend(index, name, style)]
        parts += [f'<circle cx="{x}" cy="{y}" r="4" fill="{color}"/>' for x, y in placed]

    height = BOTTOM + 88 + 22 * (len(series) // LEGEND_COLUMNS)
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {RIGHT + 30} {height}" '
        f'role="img" font-family="sans-serif" font-size="14" fill="{GREY}">'
    )
    return "\n".join([head, *parts, "</svg>\n"])
