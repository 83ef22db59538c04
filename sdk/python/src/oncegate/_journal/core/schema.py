"""The journal's tables, and the statements that bring older ones up to date."""

from .dialects import Dialect, dialect_named

_JOURNALS = """CREATE TABLE IF NOT EXISTS oncegate_journals (
    journal_key varchar(128) PRIMARY KEY,
    began bigint NOT NULL,
    since bigint NOT NULL,
    digest varchar(128) NOT NULL,
    state varchar(16) NOT NULL,
    holder varchar(64),
    retention_ms bigint NOT NULL,
    expires_at bigint NOT NULL
)"""
_INDEX = "CREATE INDEX IF NOT EXISTS oncegate_journals_expiry ON oncegate_journals (expires_at)"
_STEPS = """CREATE TABLE IF NOT EXISTS oncegate_steps (
    journal_key varchar(128) NOT NULL,
    began bigint NOT NULL,
    name varchar(128) NOT NULL,
    kind varchar(16) NOT NULL,
    started_by varchar(64) NOT NULL,
    started_at bigint NOT NULL,
    result text,
    provider_key varchar(255),
    error text,
    parent varchar(128),
    payload varchar(64),
    PRIMARY KEY (journal_key, began, name),
    FOREIGN KEY (journal_key) REFERENCES oncegate_journals (journal_key) ON DELETE CASCADE
)"""
_CASCADE = """CREATE TRIGGER IF NOT EXISTS oncegate_journals_cascade
AFTER DELETE ON oncegate_journals
BEGIN DELETE FROM oncegate_steps WHERE journal_key = OLD.journal_key; END"""
_DATABASE = (
    "CREATE TABLE IF NOT EXISTS oncegate_database "
    "(id integer PRIMARY KEY, token varchar(32) NOT NULL)"
)
_MARKS = """CREATE TABLE IF NOT EXISTS oncegate_marks (
    mark varchar(300) PRIMARY KEY,
    attempt varchar(64) NOT NULL{constraint}
)"""
COMMIT_CONSTRAINT = "oncegate_step_must_not_commit"
# If a mark differs from its owner, its transaction cannot commit until it has deleted the mark.
# Without the index of UNIQUE, the foreign key would make that deletion scan the table.
_UNCOMMITTABLE = f""",
    UNIQUE (attempt, mark),
    CONSTRAINT {COMMIT_CONSTRAINT} FOREIGN KEY (attempt) REFERENCES oncegate_marks (mark)
        DEFERRABLE INITIALLY DEFERRED"""
_INNODB = " ENGINE = InnoDB COLLATE = utf8mb4_bin"

ADDED_COLUMNS = {
    "provider_key": "ALTER TABLE oncegate_steps ADD COLUMN provider_key varchar(255)",
    "error": "ALTER TABLE oncegate_steps ADD COLUMN error text",
    "parent": "ALTER TABLE oncegate_steps ADD COLUMN parent varchar(128)",
    "payload": "ALTER TABLE oncegate_steps ADD COLUMN payload varchar(64)",
}
ADDED_TABLES: dict[Dialect, dict[str, str]] = {
    "postgresql": {
        "oncegate_database": _DATABASE,
        "oncegate_marks": _MARKS.format(constraint=_UNCOMMITTABLE),
    },
    "mysql": {
        "oncegate_database": _DATABASE + _INNODB,
        "oncegate_marks": _MARKS.format(constraint="") + _INNODB,
    },
    "sqlite": {"oncegate_database": _DATABASE},
}
MIGRATION_ADVICE = (
    "the journal's tables are missing or out of date; call create_tables() as their owner, or run "
    f"the statements of schema() and add the missing columns: {'; '.join(ADDED_COLUMNS.values())}"
)


def schema(database: str) -> list[str]:
    """Return the statements that create the tables, for a migration.

    `database` is "postgresql", "mysql", "mariadb" or "sqlite".
    """
    dialect = dialect_named(database)
    added = ADDED_TABLES[dialect].values()
    match dialect:
        case "postgresql":
            return [_JOURNALS, _INDEX, _STEPS, *added]
        case "sqlite":
            return [_JOURNALS, _INDEX, _STEPS, _CASCADE, *added]
        case "mysql":
            index = ",\n    INDEX oncegate_journals_expiry (expires_at)\n)"
            journals = _JOURNALS.replace("\n)", index)
            steps = _STEPS.replace(" text", " longtext")
            return [journals + _INNODB, steps + _INNODB, *added]
