"""Gathers mdBook's sources: docs/README.md and everything that its links lead to.

usage: collect.py REPOSITORY OUTDIR

The site must work without a checkout, so a linked file outside docs/ becomes a page too.
The headings and lists of docs/README.md become the sidebar.
"""

import os
import re
import shutil
import sys
from pathlib import Path

INDEX = Path("docs/README.md")
IMAGES = {".png", ".svg"}
# Code is matched first, so that `handlers[name](request)` is not taken for a link.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\]\((?P<file>[^)#:]+)(?P<anchor>#[^)]*)?\)", re.DOTALL)


def site_path(file: Path) -> Path:
    """Return the place of a repository file among the book's sources."""
    if file.suffix not in {".md", *IMAGES}:
        return Path("files", f"{file}.md")
    path = file.relative_to("docs") if file.is_relative_to("docs") else "repository" / file
    return path.with_name("index.md") if path.name == "README.md" else path


def resolve(page: Path, link: str) -> Path:
    file = Path(os.path.normpath(page.parent / link))
    if not file.is_file() or not file.resolve().is_relative_to(Path.cwd()):
        sys.exit(f"{page}: the link {link} does not lead to a file of the repository")
    return file


def render(file: Path, found: list[Path]) -> str:
    """Return the Markdown of a file's page, and append new link targets to `found`."""
    text = file.read_text("utf-8")
    if file.suffix != ".md":
        return f"# {file}\n\n`````{file.suffix[1:]}\n{text.rstrip()}\n`````\n"

    def relink(match: re.Match[str]) -> str:
        if not match["file"]:
            return match[0]
        target = resolve(file, match["file"])
        if target not in found:
            found.append(target)
        path = os.path.relpath(site_path(target), site_path(file).parent)
        return f"]({path}{match['anchor'] or ''})"

    return CODE_OR_LINK.sub(relink, text)


def summary(files: list[Path]) -> str:
    lines = ["# Summary\n", "[Contents](index.md)"]
    unlisted = {file for file in files if file != INDEX and file.suffix not in IMAGES}
    for line in INDEX.read_text("utf-8").splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        elif line.startswith("- "):
            for title, link in re.findall(r"\[([^]]+)\]\(([^)#:]+)\)", line):
                if (file := resolve(INDEX, link)) in unlisted:
                    unlisted.remove(file)
                    lines.append(f"- [{title}]({site_path(file)})")
    lines.append("- [Linked files]()")
    lines += [f"  - [{file}]({site_path(file)})" for file in sorted(unlisted)]
    return "\n".join(lines)


def main() -> None:
    repository, out = (Path(argument).resolve() for argument in sys.argv[1:])
    os.chdir(repository)
    files = [INDEX]
    for file in files:  # The list grows as pages are rendered.
        target = out / site_path(file)
        target.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix in IMAGES:
            shutil.copyfile(file, target)
        else:
            target.write_text(render(file, files), "utf-8")
    (out / "SUMMARY.md").write_text(summary(files), "utf-8")


if __name__ == "__main__":
    main()
