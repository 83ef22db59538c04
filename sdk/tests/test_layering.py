"""The floors of the four journals, as sdk/docs/libraries.md describes them.

This reads only source files: `pytest --noconftest sdk/tests/test_layering.py` needs no build.
"""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

SDK = Path(__file__).parent.parent
FLOORS = ("core", "hosts")
PARTS = [
    "header",
    "begin",
    "step",
    "call",
    "transaction",
    "nested",
    "finish",
    "report",
    "statements",
    "host",
]

# A database's own name is missing here, because its dialect is part of the contract.
LIBRARIES = re.compile(
    r"""(?<![a-z])(?<!oncegate\.)(
        psycopg|asyncpg|pymysql|sqlite3|sqlalchemy|django|flask|fastapi|starlette|werkzeug
        |pydantic|httpx|httpcore|aiohttp|urllib3
        |prisma|drizzle|knex|typeorm|vendure|mysql2|postgres\.js|pg(?![\w])|nestjs|axios|undici
        |express(?![a-z])
        |gin(?![a-z])|labstack|gorm|pgx|pgconn|lib/pq|go-sql-driver
        |spring|hibernate|hikari|tomcat|catalina|jakarta|pgjdbc|org\.postgresql|com\.mysql
        |org\.mariadb
        |stripe|adyen|grpc|connectrpc
    )""",
    re.IGNORECASE | re.VERBOSE,
)


class Library(NamedTuple):
    root: str
    suffix: str
    floor: str
    """Matches an import of the floor that takes the place of `%s`."""
    facade: str
    """Matches an import of the public names."""


PYTHON_IMPORT = r"^\s*(from|import) .*"
LANGUAGES = {
    "python": Library(
        "python/src/oncegate/_journal",
        ".py",
        rf"{PYTHON_IMPORT}\b%s\b",
        r"^\s*(from|import) (\.\.\.|oncegate\.)( import )?(journal|asgi|wsgi|django|testing)\b",
    ),
    "typescript": Library(
        "typescript/src/journal",
        ".ts",
        r"""["'][./]+(journal/)?%s/""",
        r"""["']\.\./\.\./(journal|express|index|testing)\.js""",
    ),
    "go": Library(
        "go/internal",
        ".go",
        r'/internal/%s["/]',
        r'^(import|\t)[\w ]*"[\w./-]*oncegate(/sdk/go)?"$',
    ),
    "java": Library(
        "java/src/main/java/oncegate/internal",
        ".java",
        r"\boncegate\.internal\.%s\b",
        # Java cannot move a public type, so every floor uses the released exceptions and options.
        r"^import oncegate\.(Journal|Attempt|JournalFilter|JournalValve|IdempotencyFilter);",
    ),
}


def sources(root: Path, floor: str, library: Library) -> list[Path]:
    paths = sorted((root / floor).rglob(f"*{library.suffix}"))
    return [path for path in paths if not path.stem.endswith("_test")]


def violations(root: Path, library: Library) -> list[str]:
    found = []
    for height, floor in enumerate(FLOORS):
        above = FLOORS[height + 1 :]
        rules = {f"imports {name}": re.compile(library.floor % name) for name in above}
        rules["imports the facade"] = re.compile(library.facade)
        if floor == "core":
            rules["names a library"] = LIBRARIES

        for path in sources(root, floor, library):
            for number, line in enumerate(path.read_text().splitlines(), 1):
                place = f"{floor}/{path.name}:{number}"
                found += [f"{place} {fault}" for fault, rule in rules.items() if rule.search(line)]
    return found


@pytest.mark.parametrize("language", LANGUAGES)
def test_imports_point_downwards_and_the_core_names_no_library(language: str) -> None:
    library = LANGUAGES[language]
    assert violations(SDK / library.root, library) == []


@pytest.mark.parametrize("language", LANGUAGES)
def test_every_core_has_the_same_parts(language: str) -> None:
    library = LANGUAGES[language]
    names = {path.stem.lower() for path in sources(SDK / library.root, "core", library)}
    assert [part for part in PARTS if part not in names] == []


@pytest.mark.parametrize(
    ("language", "floor", "line", "fault"),
    [
        ("python", "core", "from ..hosts.driver import Driver", "imports hosts"),
        ("python", "core", "    from .. import hosts", "imports hosts"),
        ("python", "core", "import psycopg", "names a library"),
        ("python", "hosts", "from ...journal import Journal", "imports the facade"),
        ("typescript", "core", 'import { HOST } from "../hosts/libraries.js";', "imports hosts"),
        ("typescript", "core", 'import type { Pool } from "pg";', "names a library"),
        ("typescript", "core", 'import "../../journal.js";', "imports the facade"),
        ("go", "core", '\t"example.com/oncegate/internal/hosts"', "imports hosts"),
        ("go", "core", '\t"github.com/jackc/pgx/v5"', "names a library"),
        ("java", "core", "import oncegate.internal.hosts.Jpa;", "imports hosts"),
        ("java", "core", 'Class.forName("org.hibernate.Session");', "names a library"),
    ],
)
def test_an_injected_import_is_found(
    language: str, floor: str, line: str, fault: str, tmp_path: Path
) -> None:
    library = LANGUAGES[language]
    shutil.copytree(SDK / library.root / floor, tmp_path / floor)
    path = sources(tmp_path, floor, library)[-1]
    path.write_text(f"{line}\n{path.read_text()}")
    assert f"{floor}/{path.name}:1 {fault}" in violations(tmp_path, library)
