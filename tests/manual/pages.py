"""Finds the code blocks of the manual."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.DOTALL | re.MULTILINE)


@dataclass(frozen=True)
class Block:
    page: str
    line: int
    language: str
    text: str
    introduction: str  # The paragraph before the block.

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    @property
    def file_name(self) -> str | None:
        """The name in a first line such as `# policy.toml`."""
        match = re.match(r"# ([\w-]+\.\w+)\n", self.text)
        return match[1] if match else None


def blocks_of(page: str) -> list[Block]:
    text = (DOCS / page).read_text()
    blocks = []
    for it in FENCED.finditer(text):
        before = text[: it.start()]
        paragraph = before.rstrip().rpartition("\n\n")[2]
        blocks.append(Block(page, before.count("\n") + 1, it[2], textwrap.dedent(it[3]), paragraph))
    return blocks


def blocks_in(language: str) -> list[Block]:
    pages = sorted(str(file.relative_to(DOCS)) for file in DOCS.rglob("*.md"))
    found = [it for page in pages for it in blocks_of(page) if it.language == language]
    assert found, f"the manual has no {language} block"
    return found
