/** Translates the statements of the contract for each database. */

import * as sql from "./statements.js";

/** MariaDB counts as `mysql`. */
export type Dialect = "postgresql" | "mysql";

const NOW_MS = {
  postgresql: "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)",
  mysql: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
};

const SAVE_LIMITS = "SET @oncegate_wait = @@wait_timeout, @oncegate_lock = @@lock_wait_timeout";
export const RESTORE_LIMITS =
  "SET SESSION wait_timeout = @oncegate_wait, SESSION lock_wait_timeout = @oncegate_lock";
export const EARLY_COMMIT = "COMMIT AND CHAIN";
export const EARLY_ROLLBACK = "ROLLBACK AND CHAIN";

const UNSYNCED = "AND set_config('synchronous_commit', 'off', true) IS NOT NULL";
const LIMITED = `${sql.LIMIT.replace("SELECT", "AND")} IS NOT NULL`;

const POSTGRESQL = new Map([
  // The commit of START or FINISH also makes this row durable, before anything relies on it.
  [sql.CREATE, sql.CREATE.replace("ON CONFLICT", `${UNSYNCED} ON CONFLICT`)],
]);

/** In PostgreSQL, the statement that starts a transaction step can do the work of `LIMIT` too. */
export function withLimit(dialect: Dialect, start: string): string {
  return dialect === "mysql" ? start : start.replace("FOR UPDATE", `${LIMITED} FOR UPDATE`);
}

const MYSQL = new Map<string, string>([
  [
    sql.CREATE,
    sql.CREATE.replace("INSERT", "INSERT IGNORE")
      .replace("WHERE", "FROM DUAL WHERE")
      .replace("ON CONFLICT DO NOTHING", ""),
  ],
  // With FOR UPDATE, MySQL also deletes the row that the subquery locks.
  ...[sql.DISCARD, sql.FAIL, sql.RESTART, sql.SETTLE, sql.RENEW, sql.FORGET].map(
    (it) => [it, it.replace("FOR UPDATE", "LOCK IN SHARE MODE")] as const,
  ),
  [sql.LIMIT, `${SAVE_LIMITS}, SESSION wait_timeout = (:idle_ms + 999) DIV 1000`],
  [sql.LIMIT_LOCK, `${SAVE_LIMITS}, SESSION lock_wait_timeout = 2`],
  [
    sql.COLUMNS,
    `SELECT column_name AS name FROM information_schema.columns
     WHERE table_schema = DATABASE() AND table_name = 'oncegate_steps'`,
  ],
]);

type Value = string | number | bigint | null | undefined;

/** For each statement, the pieces of its text alternate with the names of its parameters. */
const translations = {
  postgresql: new Map<string, string[]>(),
  mysql: new Map<string, string[]>(),
};

function translate(dialect: Dialect, statement: string): string[] {
  const source = (dialect === "mysql" ? MYSQL : POSTGRESQL).get(statement) ?? statement;
  const pieces = source.replaceAll("NOW_MS", NOW_MS[dialect]).trim().split(/:([a-z_]+)/);
  translations[dialect].set(statement, pieces);
  return pieces;
}

/** Returns a statement's text and parameters. Numbers are sent as text, which all drivers take. */
export function bind(dialect: Dialect, statement: string, named = {}): [string, (string | null)[]] {
  const values: (string | null)[] = [];
  const isMysql = dialect === "mysql";
  const add = (name: string): string => {
    const value = Reflect.get(named, name) as Value;
    // A MySQL connection's character set may lack emoji, for example.
    const isEscaped = isMysql && typeof value === "string" && ["result", "error"].includes(name);
    values.push(isEscaped ? toAscii(value) : (value?.toString() ?? null));
    const [place, integer] = isMysql ? ["?", "SIGNED"] : [`$${values.length}`, "bigint"];
    return ["number", "bigint"].includes(typeof value) ? `CAST(${place} AS ${integer})` : place;
  };
  const pieces = translations[dialect].get(statement) ?? translate(dialect, statement);
  return [pieces.map((it, index) => (index % 2 ? add(it) : it)).join(""), values];
}

export function toAscii(json: string): string {
  const escape = (char: string): string => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return json.replace(/[\u0080-\uffff]/g, escape);
}

/** Returns the statements that create the journal's tables, for a migration. */
export function schema(dialect: Dialect): string[] {
  const [journals, index, steps] = split(dialect, sql.SCHEMA);
  if (dialect === "postgresql") return [journals, index, steps];
  if (dialect !== "mysql") throw new TypeError('the dialect must be "postgresql" or "mysql"');
  const indexed = journals.replace("\n)", ",\n    INDEX oncegate_journals_expiry (expires_at)\n)");
  return [indexed, steps].map((it) => `${it} ENGINE = InnoDB COLLATE = utf8mb4_bin`);
}

export function migration(dialect: Dialect): string[] {
  return split(dialect, sql.MIGRATION);
}

export function migrationAdvice(dialect: Dialect): string {
  const statements = migration(dialect).join("; ");
  return `a step's key and final errors need two more columns, so run: ${statements};`;
}

function split(dialect: Dialect, script: string): string[] {
  const text = dialect === "mysql" ? script.replaceAll(" text", " longtext") : script;
  return text.trimStart().split(";\n").slice(0, -1);
}
