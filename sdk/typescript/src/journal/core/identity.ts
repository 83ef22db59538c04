/** A database's identity, and the pins that it matches. */

import type { Dialect } from "./dialect.js";

const POSTGRESQL = `token, (pg_control_system()).system_identifier,
        (SELECT oid FROM pg_database WHERE datname = current_database()), tableoid`;
const MYSQL = `token, /*!50700 @@server_uuid, */ /*M! @@server_id, */
        LEFT(SHA2(DATABASE(), 256), 8)`;
/**
 * MariaDB has no unique ID of a server.
 * The view `partitions` reads the file's time anew, whereas `tables` caches it per open handle.
 */
const MARIADB_FILE = `(
        SELECT CONVERT(LEFT(SHA2(CONCAT(@@datadir, UNIX_TIMESTAMP(create_time)), 256), 16)
            USING ascii)
        FROM information_schema.partitions
        WHERE table_schema = DATABASE() AND table_name = 'oncegate_database')`;

const EXPRESSIONS = {
  postgresql: {
    full: `concat_ws('-', ${POSTGRESQL}, left(pg_walfile_name(pg_current_wal_lsn()), 8))`,
    short: `CASE WHEN NOT pg_is_in_recovery() THEN concat_ws('-', ${POSTGRESQL}) END`,
  },
  mysql: {
    full: `CONCAT_WS('-', ${MYSQL} /*M! , ${MARIADB_FILE} */)`,
    short: `CONCAT_WS('-', ${MYSQL})`,
  },
};

const TIMELINE_REFUSAL = /wal_level must be set to|not supported for Aurora/;

/** The short form lacks the last part. Aurora's pins have it, and so do some of MariaDB's. */
export type Form = "full" | "short";

export interface Pinned {
  /** The identity of the only database that may run the request, if its journal is required. */
  pin?: string;
  /** No attempt can have run yet, so a short pin of MariaDB is not kept. */
  movable?: boolean;
}

/** Returns the subquery for which `DATABASE_ID` stands. */
export function identityQuery(dialect: Dialect, form: Form): string {
  return `(SELECT ${EXPRESSIONS[dialect][form]} FROM oncegate_database WHERE id = 1)`;
}

/** Returns the form with which a statement compares this pin. */
export function formOf(dialect: Dialect, own: Pinned): Form {
  const isShort = dialect === "postgresql" ? partsOf(own) !== 5 : isOfOlderMariadb(own);
  return isShort ? "short" : "full";
}

export function matchesPin(identity: string, own: Pinned): boolean {
  const mayBeShort = partsOf(own) === 4 || isOfOlderMariadb(own);
  return identity === own.pin || (mayBeShort && identity.replace(/-[^-]*$/, "") === own.pin);
}

/** Aurora PostgreSQL names no timeline. Its failover loses no commit, so it needs none. */
export function refusesTimeline(error: unknown): boolean {
  return error instanceof Error && TIMELINE_REFUSAL.test(error.message);
}

/** MariaDB's view `tables` gives the same identity. Unlike `partitions`, it needs no file. */
export function withoutTemporaryFile(text: string): string {
  return text.replaceAll("information_schema.partitions", "information_schema.tables");
}

function isOfOlderMariadb(own: Pinned): boolean {
  return partsOf(own) === 3 && !own.movable;
}

/** The sign of a negative system identifier separates nothing. */
function partsOf({ pin = "" }: Pinned): number {
  return pin.split(/--?/).length;
}
