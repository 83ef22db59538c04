/** What the codes and messages of a database's error mean. A host finds them in the error. */

import type { Host } from "./host.js";

function hasCode(host: Host, error: unknown, pattern: RegExp): boolean {
  return host.codesOf(error).some((code) => pattern.test(code));
}

export function isMissingColumn(host: Host, error: unknown): boolean {
  return hasCode(host, error, /^(42703|1054)$/);
}

export function isMissingTable(host: Host, error: unknown): boolean {
  return hasCode(host, error, /^(42P01|1146)$/);
}

export function isDivisionByZero(host: Host, error: unknown): boolean {
  return hasCode(host, error, /^22012$/);
}

/** Whether MariaDB cannot write a temporary file. That undoes a statement, but nothing more. */
export function lacksTemporaryFile(host: Host, error: unknown): boolean {
  const namesOne = (cause: object): boolean =>
    cause instanceof Error && /\(temporary\)|#sql/.test(cause.message);
  return hasCode(host, error, /^(1|3|1021)$/) && host.causesOf(error).some(namesOne);
}

/** Whether the database has rolled the transaction back in favour of another. */
export function isConflict(host: Host, error: unknown): boolean {
  return hasCode(host, error, /^(40001|40P01|1213)$/);
}

/** Whether PostgreSQL has refused a commit by the work of a step with calls. */
export function isRefusedCommit(host: Host, error: unknown): boolean {
  return host.causesOf(error).some(
    (cause) => cause instanceof Error && cause.message.includes("oncegate_step_must_not_commit"),
  );
}

/** Whether PostgreSQL has certainly committed nothing. After a lost connection, it may have. */
export function isRolledBack(host: Host, error: unknown): boolean {
  const codes = /^(26000|55P03|57014|(54|P0)\w{3})$/;
  return isDefinite(host, error) || isConflict(host, error) || hasCode(host, error, codes);
}

/** Whether the database refused the statement itself, so that repeating it cannot help. */
export function isDefinite(host: Host, error: unknown): boolean {
  return hasCode(host, error, /^((22|23|42)\w{3}|1054|1062|1146)$/);
}
