"""The statements of docs/reference/journal.md, and their translation for each database."""

import functools
import itertools
import re
from typing import Literal

Dialect = Literal["postgresql", "mysql", "sqlite"]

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
    PRIMARY KEY (journal_key, began, name),
    FOREIGN KEY (journal_key) REFERENCES oncegate_journals (journal_key) ON DELETE CASCADE
)"""
_CASCADE = """CREATE TRIGGER IF NOT EXISTS oncegate_journals_cascade
AFTER DELETE ON oncegate_journals
BEGIN DELETE FROM oncegate_steps WHERE journal_key = OLD.journal_key; END"""

ADDED_COLUMNS = {
    "provider_key": "ALTER TABLE oncegate_steps ADD COLUMN provider_key varchar(255)",
    "error": "ALTER TABLE oncegate_steps ADD COLUMN error text",
}
MIGRATION_ADVICE = (
    "final errors and key= need two more columns; call create_tables() as the table's owner, "
    f"or run: {'; '.join(ADDED_COLUMNS.values())}"
)

STATEMENTS = {
    "create": """
        INSERT INTO oncegate_journals
            (journal_key, began, since, digest, state, holder, retention_ms, expires_at)
        SELECT :key, :since, :since, :digest, 'open', :attempt, :retention_ms, :expires_at
        WHERE NOW_MS < :expires_at
        ON CONFLICT DO NOTHING
    """,
    "revive": """
        UPDATE oncegate_journals SET state = 'open', holder = NULL, since = :since
        WHERE journal_key = :key AND digest = :digest AND state = 'finished' AND since < :since
    """,
    "take_over": """
        UPDATE oncegate_journals
        SET holder = :attempt, since = :since, retention_ms = :retention_ms,
            expires_at = GREATEST(expires_at, :expires_at)
        WHERE journal_key = :key AND digest = :digest AND since <= :since
            AND (state = 'open' OR (state = 'finished' AND (since = :since OR :restored = 1)))
    """,
    "replace": """
        UPDATE oncegate_journals
        SET holder = :attempt, began = :since, since = :since, digest = :digest, state = 'open',
            retention_ms = :retention_ms, expires_at = :expires_at
        WHERE journal_key = :key AND state <> 'open' AND since < :since AND :restored = 0
    """,
    "clear": """
        DELETE FROM oncegate_steps WHERE journal_key = :key AND began < :since
    """,
    "load": """
        SELECT j.holder, j.state, j.began, j.since, j.digest,
            s.name, s.kind, s.result, NOW_MS - s.started_at AS age_ms, s.started_by
        FROM oncegate_journals j
        LEFT JOIN oncegate_steps s ON s.journal_key = j.journal_key AND s.began = j.began
        WHERE j.journal_key = :key
        ORDER BY s.started_at, s.name
    """,
    "details": """
        SELECT name, provider_key, error FROM oncegate_steps
        WHERE journal_key = :key AND began = :began
    """,
    "start": """
        INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at)
        SELECT journal_key, began, :name, :kind, holder, NOW_MS FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "start_with": """
        INSERT INTO oncegate_steps
            (journal_key, began, name, kind, started_by, started_at, provider_key, error)
        SELECT journal_key, began, :name, :kind, holder, NOW_MS, :provider_key, :error
        FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "record": """
        UPDATE oncegate_steps SET result = :result
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    """,
    "result": """
        SELECT result FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
    """,
    "fail": """
        UPDATE oncegate_steps SET kind = 'failed', error = :error, provider_key = :provider_key
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "withdraw": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :attempt AND result IS NULL
    """,
    "restart": """
        UPDATE oncegate_steps SET started_by = :attempt
        WHERE journal_key = :key AND began = :began AND name = :name
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "settle": """
        UPDATE oncegate_steps SET result = :result
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "renew": """
        UPDATE oncegate_steps
        SET kind = 'keyed_call', provider_key = :provider_key, started_by = :attempt,
            started_at = NOW_MS
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "forget": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "limit": """
        SELECT set_config('idle_in_transaction_session_timeout', :idle_ms, true)
    """,
    "finish": """
        UPDATE oncegate_journals
        SET state = 'finished', holder = NULL,
            expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
        WHERE journal_key = :key AND holder = :attempt
    """,
    "prune": """
        DELETE FROM oncegate_journals
        WHERE state <> 'open' AND expires_at < :now AND journal_key IN (
            SELECT journal_key FROM (
                SELECT journal_key FROM oncegate_journals
                WHERE state <> 'open' AND expires_at < :now LIMIT 1000
            ) AS expired
        )
    """,
    "close": """
        UPDATE oncegate_journals
        SET state = 'closed', holder = NULL,
            expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
        WHERE journal_key = :key AND state = 'open'
    """,
    "discard": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND state = 'closed' FOR UPDATE
            )
    """,
    "reopen": """
        UPDATE oncegate_journals SET state = 'open' WHERE journal_key = :key AND state = 'closed'
    """,
    "now": "SELECT NOW_MS",
    "unfinished": """
        SELECT journal_key FROM oncegate_journals WHERE state = 'open' ORDER BY since LIMIT :limit
    """,
    "columns": "SELECT attname FROM pg_attribute WHERE attrelid = to_regclass('oncegate_steps')",
    "limit_locks": "SET LOCAL lock_timeout = 2000",
    "lock_schema": "SELECT pg_advisory_xact_lock(hashtext('oncegate_journals'))",
}
_UNSYNCED = "AND set_config('synchronous_commit', 'off', true) IS NOT NULL"
_LIMITED = f"{STATEMENTS['limit'].replace('SELECT', 'AND')} IS NOT NULL"
_POSTGRESQL = {
    # The commit of `start` or `finish` also makes this row durable, before anything relies on it.
    "create": STATEMENTS["create"].replace("ON CONFLICT", f"{_UNSYNCED} ON CONFLICT"),
    **{
        f"limit_and_{name}": STATEMENTS[name].replace("FOR UPDATE", f"{_LIMITED} FOR UPDATE")
        for name in ("start", "start_with")
    },
}
_MYSQL = {
    "create": STATEMENTS["create"]
    .replace("INSERT", "INSERT IGNORE")
    .replace("WHERE", "FROM DUAL WHERE")
    .replace("ON CONFLICT DO NOTHING", ""),
    # With FOR UPDATE in its subquery, MySQL's DELETE also removes the journal.
    **{
        name: text.replace("FOR UPDATE", "LOCK IN SHARE MODE")
        for name, text in STATEMENTS.items()
        if "AND EXISTS" in text
    },
    "columns": """
        SELECT column_name FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'oncegate_steps'
    """,
    "limit_locks": "SET @oncegate_lock = @@lock_wait_timeout, SESSION lock_wait_timeout = 2",
    "restore_locks": "SET SESSION lock_wait_timeout = @oncegate_lock",
    "limit": "SET @oncegate_wait = @@SESSION.wait_timeout, SESSION wait_timeout = :idle_seconds",
    "restore_limit": "SET SESSION wait_timeout = @oncegate_wait",
}
_SQLITE = {"columns": "SELECT name FROM pragma_table_info('oncegate_steps')"}
_NOW_MS = {
    "postgresql": "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)",
    "mysql": "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
    "sqlite": "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
}
_PARAMETER = re.compile(r":(\w+)")


def dialect_named(name: str) -> Dialect:
    match name:
        case "postgresql" | "mysql" | "sqlite":
            return name
        case "mariadb":
            return "mysql"
    raise ValueError(f"the journal supports postgresql, mysql, mariadb and sqlite, not {name!r}")


def schema(database: str) -> list[str]:
    """Return the statements that create the tables, for a migration.

    `database` is "postgresql", "mysql", "mariadb" or "sqlite".
    """
    match dialect_named(database):
        case "postgresql":
            return [_JOURNALS, _INDEX, _STEPS]
        case "sqlite":
            return [_JOURNALS, _INDEX, _STEPS, _CASCADE]
        case "mysql":
            index = ",\n    INDEX oncegate_journals_expiry (expires_at)\n)"
            tables = _JOURNALS.replace("\n)", index), _STEPS.replace(" text", " longtext")
            return [f"{it} ENGINE = InnoDB COLLATE = utf8mb4_bin" for it in tables]


@functools.cache
def translate(statement: str, dialect: Dialect, placeholder: str) -> tuple[str, list[str]]:
    """Return the text and its parameters' names. In `placeholder`, `{}` is the position."""
    text = (STATEMENTS | {"mysql": _MYSQL, "sqlite": _SQLITE}.get(dialect, _POSTGRESQL))[statement]
    text = " ".join(text.split()).replace("NOW_MS", _NOW_MS[dialect])
    if dialect == "sqlite":
        text = text.replace("GREATEST", "max").replace(" FOR UPDATE", "")
    positions, names = itertools.count(1), _PARAMETER.findall(text)
    return _PARAMETER.sub(lambda _: placeholder.format(next(positions)), text), names
