"""Translates a statement for a database and its driver.

A statement is named with its variations, as in `start+limited+pinned`.
"""

import functools
import itertools
import re
from typing import Literal

from .statements import STATEMENTS

Dialect = Literal["postgresql", "mysql", "sqlite"]

_UNSYNCED = "AND set_config('synchronous_commit', 'off', true) IS NOT NULL"
_MARKED = "SELECT attempt FROM oncegate_marks WHERE mark = :mark"
_POSTGRESQL = {
    # The commit of `start` or `finish` also makes this row durable, before anything relies on it.
    "create": STATEMENTS["create"].replace("ON CONFLICT", f"{_UNSYNCED} ON CONFLICT"),
    "mark": STATEMENTS["mark"].replace("VALUES (:mark, :owner)", "SELECT :mark, :owner WHERE true"),
    "marked": _MARKED,
    "unmark_and_fence": f"""
        WITH unmarked AS ({STATEMENTS["unmark"]} RETURNING 1),
        fenced AS (
            {STATEMENTS["fence"].replace("WHERE", "WHERE EXISTS (SELECT FROM unmarked) AND")}
            RETURNING kind
        )
        SELECT (SELECT count(*) FROM unmarked), (SELECT kind FROM fenced)
    """,
    "table": "SELECT 1 WHERE to_regclass(:name) IS NOT NULL",
    "counters": """
        SELECT 'oncegate_rows', sum(pg_stat_get_xact_tuples_inserted(oid)
            + pg_stat_get_xact_tuples_updated(oid) + pg_stat_get_xact_tuples_deleted(oid))
        FROM pg_catalog.pg_class WHERE relkind = 'r' HAVING current_setting('track_counts') = 'on'
    """,
}
_MYSQL = {
    "create": STATEMENTS["create"]
    .replace("INSERT", "INSERT IGNORE")
    .replace("WHERE", "FROM DUAL WHERE")
    .replace("ON CONFLICT DO NOTHING", ""),
    "enroll": "INSERT IGNORE INTO oncegate_database (id, token) VALUES (1, :attempt)",
    "mark": "INSERT IGNORE INTO oncegate_marks (mark, attempt) VALUES (:mark, :owner)",
    "marked": _MARKED,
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
    "table": """
        SELECT 1 FROM information_schema.tables
        WHERE table_schema = DATABASE() AND table_name = :name
    """,
    "stop_autocommit": "SET @oncegate_autocommit = @@autocommit, SESSION autocommit = 0",
    "restore_autocommit": "SET SESSION autocommit = @oncegate_autocommit",
    "limit_locks": "SET @oncegate_lock = @@lock_wait_timeout, SESSION lock_wait_timeout = 2",
    "restore_locks": "SET SESSION lock_wait_timeout = @oncegate_lock",
    "limit": "SET @oncegate_wait = @@SESSION.wait_timeout, SESSION wait_timeout = :idle_seconds",
    "restore_limit": "SET SESSION wait_timeout = @oncegate_wait",
    "counters": """
        SHOW SESSION STATUS WHERE Variable_name IN ('Com_insert', 'Com_insert_select',
            'Com_update', 'Com_update_multi', 'Com_delete', 'Com_delete_multi',
            'Com_replace', 'Com_replace_select', 'Com_load')
    """,
}
_SQLITE = {
    "columns": "SELECT name FROM pragma_table_info('oncegate_steps')",
    "table": "SELECT 1 FROM sqlite_master WHERE name = :name",
    "writes": "SELECT total_changes(), schema_version FROM pragma_schema_version",
}
_NOW_MS = {
    "postgresql": "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)",
    "mysql": "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
    "sqlite": "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
}
_POSTGRESQL_PARTS = """token, (pg_control_system()).system_identifier,
    (SELECT oid FROM pg_database WHERE datname = current_database()), tableoid"""
_TIMELINE = "left(pg_walfile_name(pg_current_wal_lsn()), 8)"
_MYSQL_PARTS = """token, /*!50700 @@server_uuid, */ /*M! @@server_id, */
    LEFT(SHA2(DATABASE(), 256), 8)"""
# MariaDB has no server UUID. A dump copies neither the data directory nor this file's age.
# The view `partitions` reads the file's time anew, whereas `tables` caches it per open handle.
_DISK = """(
    SELECT CONVERT(LEFT(SHA2(CONCAT(@@datadir, UNIX_TIMESTAMP(create_time)), 256), 16) USING ascii)
    FROM information_schema.partitions
    WHERE table_schema = DATABASE() AND table_name = 'oncegate_database'
)"""
_DATABASE_ID = {
    "postgresql": f"concat_ws('-', {_POSTGRESQL_PARTS}, {_TIMELINE})",
    "mysql": f"CONCAT_WS('-', {_MYSQL_PARTS} /*M! , {_DISK} */)",
    "sqlite": "token",
}
# Each of these variations shortens the identity of one dialect.
_SHORT_DATABASE_ID = {
    "timeless": {
        "postgresql": f"""
            CASE WHEN NOT pg_is_in_recovery() THEN concat_ws('-', {_POSTGRESQL_PARTS}) END
        """
    },
    "diskless": {"mysql": f"CONCAT_WS('-', {_MYSQL_PARTS})"},
}
# The rows that this transaction has written, or NULL if PostgreSQL may not have counted them all.
_WRITES = """(
    SELECT CASE WHEN every(relkind = 'r' AND relam = 2 AND relname <> 'pg_dist_partition')
        THEN CAST(sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)
            + pg_stat_get_xact_tuples_deleted(oid)) AS text) END
    FROM pg_catalog.pg_class
    WHERE relkind IN ('r', 'f') AND relname NOT IN ('oncegate_steps', 'oncegate_marks')
        AND current_setting('track_counts') = 'on'
        AND (SELECT pg_relation_size('pg_catalog.pg_class')) <= 2097152
)"""
_PROVEN_KIND = """
    CASE WHEN WRITES = current_setting('oncegate.writes', true) THEN 'read' ELSE 'transaction' END
"""
_LIMIT = STATEMENTS["limit"].replace("SELECT", "")
_COUNT = "set_config('oncegate.writes', coalesce(WRITES, 'unknown'), true)"
_PIN = "DATABASE_ID = :database"
_BEGINNING = frozenset({"create", "revive", "take_over", "replace", "clear"})
_PARAMETER = re.compile(r":(\w+)")


def dialect_named(name: str) -> Dialect:
    match name:
        case "postgresql" | "mysql" | "sqlite":
            return name
        case "mariadb":
            return "mysql"
    raise ValueError(f"the journal supports postgresql, mysql, mariadb and sqlite, not {name!r}")


@functools.cache
def translate(statement: str, dialect: Dialect, placeholder: str) -> tuple[str, list[str]]:
    """Return the text and its parameters' names. In `placeholder`, `{}` is the position."""
    name, *variations = statement.split("+")
    text = (STATEMENTS | {"mysql": _MYSQL, "sqlite": _SQLITE}.get(dialect, _POSTGRESQL))[name]
    text = " ".join(text.split())
    expression = _DATABASE_ID[dialect]
    for variation in variations:
        if variation in _SHORT_DATABASE_ID:
            expression = _SHORT_DATABASE_ID[variation].get(dialect, expression)
        else:
            text = _vary(name, text, variation)

    identity = f"(SELECT {expression} FROM oncegate_database WHERE id = 1)"
    text = text.replace("DATABASE_ID", identity).replace("WRITES", _WRITES)
    text = " ".join(text.split()).replace("NOW_MS", _NOW_MS[dialect])
    if dialect == "sqlite":
        text = text.replace("GREATEST", "max").replace(" FOR UPDATE", "")

    positions = itertools.count(1)
    names = _PARAMETER.findall(text)
    return _PARAMETER.sub(lambda _: placeholder.format(next(positions)), text), names


def _vary(name: str, text: str, variation: str) -> str:
    match variation:
        case "pinned" if name in _BEGINNING:
            return _with_condition(text, _PIN)
        case "pinned":
            return text.replace("AND holder = :attempt", f"AND holder = :attempt AND {_PIN}")
        case "backdated":  # The journal replaces a lost one, whose provider keys it must repeat.
            return re.sub("(SELECT :key,|began [=<]) :since", r"\1 :began", text)
        case "keyless":  # The oldest tables lack this column.
            return re.sub(", :?provider_key", "", text)
        case "writes":
            return text.replace("'transaction'", "'writes'")
        case "nested":
            text = text.replace(") SELECT", ", parent, payload) SELECT", 1)
            return text.replace(" FROM", ", :parent, :payload FROM", 1)
        case "limited":
            return _with_condition(text, f"{_LIMIT} IS NOT NULL")
        case "counted":
            return _with_condition(text, f"{_COUNT} IS NOT NULL")
        case "compared" if name == "record":
            return text.replace("SET", f"SET kind = {_PROVEN_KIND},", 1)
        case "compared":
            return text.replace("'transaction'", _PROVEN_KIND)
        case "read":
            return text.replace("SET", "SET kind = 'read',", 1)
        case "returning":
            return f"{text} RETURNING kind"
        case "guarded":  # Only an error stops a COMMIT that has already been sent.
            return f"WITH changed AS ({text} RETURNING 1) SELECT 1 / count(*) FROM changed"
    raise ValueError(f"unknown variation {variation!r}")


def _with_condition(text: str, condition: str) -> str:
    return text.replace("WHERE", f"WHERE {condition} AND", 1)
