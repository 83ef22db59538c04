"""Checks that the links, anchors, images and scripts of a built site resolve within it.

usage: check_links.py SITE

Links to other hosts are not followed.
"""

import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def broken_links(site: Path) -> Iterator[str]:
    pages = {file: Page(file) for file in site.rglob("*.html")}
    for file, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            if not target.is_relative_to(site) or not target.is_file():
                yield f"{file.relative_to(site)}: {link} is not in the site"
            elif target in pages and unquote(url.fragment) not in pages[target].anchors:
                yield f"{file.relative_to(site)}: {link} names no heading"


if __name__ == "__main__":
    sys.exit("\n".join(sorted(broken_links(Path(sys.argv[1]).resolve(strict=True)))) or 0)
