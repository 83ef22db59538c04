"""Reads and writes Markdown tables."""

import re

from saved import Row

NUMBER = re.compile(r"[-–\d,./ ()%]*(m?s|µs|MiB)?")


def read_rows(text: str) -> list[Row]:
    """The rows of every table in `text`, by the titles of their columns."""
    rows = []
    for block in re.findall(r"(?m)(?:^\|.*\n)+", text):
        titles, _, *lines = (
            [cell.strip() for cell in line.split("|")[1:-1]] for line in block.splitlines()
        )
        rows += [dict(zip(titles, cells, strict=True)) for cells in lines]
    return rows


def table(rows: list[Row]) -> str:
    if not rows:
        raise ValueError("a table has no rows")

    def rule(title: str) -> str:
        return "--:" if all(NUMBER.fullmatch(str(row[title])) for row in rows) else "---"

    titles = list(rows[0])
    lines = [titles, [rule(title) for title in titles]]
    lines += [[str(row[title]) for title in titles] for row in rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
