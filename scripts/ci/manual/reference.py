"""Fills the generated parts of the manual. Run it through scripts/reference.sh.

A table stands between two comments. The first names a source, and patterns for the keys of its rows:

    <!-- generated from process: gateway.tls*, peer_tls* -->
    <!-- end -->

Each row goes to the table with the longest matching pattern, and a row without a table is an error.
The sources know nothing of the manual, so a link that an editor puts around a row's name is kept.
"""

import argparse
import difflib
import os
import re
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import guide_haproxy
from reference_sources import ROOT, Row, Source, read_sources

TABLE = re.compile(
    r"(?P<start><!-- generated from (?P<source>\w+): (?P<patterns>[^\n]+) -->)"
    r"(?P<body>.*?)(?P<end><!-- end -->)",
    re.DOTALL,
)
LINKED_NAME = re.compile(r"^\| \[`([^`]+)`\]\(([^)]+)\)", re.MULTILINE)


def assign(sources: dict[str, Source], manual: str) -> dict[tuple[str, str], list[Row]]:
    """Finds the rows for each source and pattern that the manual names."""
    assigned: dict[tuple[str, str], list[Row]] = {
        (table["source"], pattern): []
        for table in TABLE.finditer(manual)
        for pattern in table["patterns"].split(", ")
    }

    for name, source in sources.items():
        patterns = [pattern for owner, pattern in assigned if owner == name]
        for row in source.rows:
            matching = [pattern for pattern in patterns if fnmatchcase(row.key, pattern)]
            if not matching:
                sys.exit(f"no table of docs/reference takes {row.key!r} from {name}; add a pattern")
            assigned[name, max(matching, key=len)].append(row)

    for (name, pattern), rows in assigned.items():
        if not rows:
            sys.exit(f"the pattern {pattern!r} selects nothing from {name}; remove it")
    return assigned


def line(cells: list[str]) -> str:
    escaped = (cell.replace("|", r"\|") for cell in cells)
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in escaped)


def renew(pages: dict[Path, str], sources: dict[str, Source]) -> dict[Path, str]:
    assigned = assign(sources, "".join(pages.values()))

    def fill(table: re.Match[str]) -> str:
        columns = sources[table["source"]].columns
        links = dict(LINKED_NAME.findall(table["body"]))
        lines = [line(columns), "|---" * len(columns) + "|"]
        for pattern in table["patterns"].split(", "):
            for row in assigned[table["source"], pattern]:
                link = links.get(row.name)
                name = f"[`{row.name}`]({link})" if link else f"`{row.name}`"
                lines.append(line([name, *row.cells]))
        return "\n".join([table["start"], "", *lines, "", table["end"]])

    return {page: TABLE.sub(fill, text) for page, text in pages.items()}


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    parser = argparse.ArgumentParser(prog="scripts/reference.sh")
    parser.add_argument("--check", action="store_true", help="only compare the tables")
    parser.add_argument("binary", nargs="?", type=Path, default=target / "debug/oncegate")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} does not exist; run cargo build")

    sources = read_sources(arguments.binary.resolve())
    pages = {page: page.read_text("utf-8") for page in sorted(ROOT.glob("docs/reference/*.md"))}
    renewed = renew(pages, sources)
    pages[guide_haproxy.TEMPLATE] = guide_haproxy.TEMPLATE.read_text("utf-8")
    renewed[guide_haproxy.TEMPLATE] = guide_haproxy.configuration()
    changed = {page: text for page, text in renewed.items() if text != pages[page]}

    for page, text in changed.items():
        name = str(page.relative_to(ROOT))
        if arguments.check:
            old, new = pages[page].splitlines(keepends=True), text.splitlines(keepends=True)
            sys.stdout.writelines(difflib.unified_diff(old, new, name, "generated", n=0))
        else:
            page.write_text(text, "utf-8")
            print(f"renewed {name}")

    if arguments.check and changed:
        sys.exit("these pages differ from their sources; run cargo build && scripts/reference.sh")


if __name__ == "__main__":
    main()
