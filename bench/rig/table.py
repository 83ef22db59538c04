"""Markdown tables, and comparisons that withstand a machine whose speed drifts."""

from collections.abc import Iterator, Sequence
from statistics import median
from typing import TypeVar

T = TypeVar("T")


def heading(*columns: str) -> None:
    print()
    row(*columns)
    print("|" + "---|" * len(columns), flush=True)


def titles(fields: Sequence[str]) -> list[str]:
    return [field.replace("_", " ").capitalize() for field in fields]


def row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def interleaved(variants: Sequence[T], runs: int) -> Iterator[T]:
    """Every variant once in each run, in rotating order."""
    for run in range(runs):
        for turn in range(len(variants)):
            yield variants[(run + turn) % len(variants)]


class Ratio:
    """The median of the ratios within each run. It is printed with their range."""

    def __init__(self, own: Sequence[float], other: Sequence[float]) -> None:
        if not all(other):
            raise RuntimeError("a run has served nothing; give it more seconds")

        self._ratios = [above / below for above, below in zip(own, other, strict=True)]
        self.median = median(self._ratios)

    def __str__(self) -> str:
        return f"{self.median:.2f} ({min(self._ratios):.2f}–{max(self._ratios):.2f})"
