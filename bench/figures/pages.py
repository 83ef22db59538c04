"""Fills the marked places of the manual with tables."""

import re
from pathlib import Path

import case_tables
import headlines
import markdown
import request_tables
import saved
import suite_tables
import summaries
from measurements import MEASUREMENTS

PAGES = ("README.md", "docs/benchmarks.md")
PLACE = re.compile(r"(?s)(<!-- figures: (.*?) -->\n).*?(<!-- end of figures -->)")

# A table that is named after a measurement is followed by that measurement's command.
TABLES = {**suite_tables.TABLES, **request_tables.TABLES, **case_tables.TABLES, **summaries.TABLES}


def render(name: str) -> str:
    if name == "speed":
        return request_tables.headline()
    if name == "headlines":
        return headlines.sentences()
    if name not in TABLES:
        raise ValueError(f"there is no table {name}")

    text = markdown.table(TABLES[name]())
    if name in MEASUREMENTS:
        (part, run), *others = saved.runs(name).items()
        subject = f"The first of {len(others) + 1} commands" if others else "The command"
        command = f"bench/run.sh {run['command']} {part}".strip()
        text += f"\n\n{subject} is `{command}`."
    return text


def filled(page: str) -> str:
    def fill(place: re.Match[str]) -> str:
        start, name, end = place.groups()
        return f"{start}\n{render(name)}\n\n{end}"

    return PLACE.sub(fill, page)


def outdated() -> dict[Path, str]:
    """The new text of each page or plot that differs from the saved results."""
    texts = {page: filled(page.read_text()) for page in map(saved.ROOT.joinpath, PAGES)}
    texts[saved.ROOT / headlines.PLOT] = headlines.plot()
    return {page: text for page, text in texts.items() if text != page.read_text()}
