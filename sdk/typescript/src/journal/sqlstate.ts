/** Recognizes the database's errors inside the wrappers of each library. */

import { JournalError } from "./errors.js";
import { causesOf } from "./temporary.js";

const WRAPPERS = ["cause", "driverError", "meta", "driverAdapterError"];
const CODES = ["code", "sqlState", "state", "errno", "originalCode"];

/** Tests an error's SQLSTATE, MySQL error number and Prisma code. */
function hasCode(error: unknown, pattern: RegExp, depth = 0): boolean {
  if (typeof error !== "object" || error === null || depth > 6) return false;
  return (
    CODES.some((name) => pattern.test(String(Reflect.get(error, name)))) ||
    WRAPPERS.some((name) => hasCode(Reflect.get(error, name), pattern, depth + 1))
  );
}

/**
 * Whether a unique, foreign key, check, exclusion or not-null constraint refused a statement. Use
 * it as a transaction step's `finalOn`, and again on the error that the step throws.
 */
export function isConstraintViolation(error: unknown): boolean {
  const codes = /^(23\w{3}|1048|1062|145[12]|3819|4025|P200[234]|P2011)$/;
  return !(error instanceof JournalError) && hasCode(error, codes);
}

export function isMissingColumn(error: unknown): boolean {
  return hasCode(error, /^(42703|1054)$/);
}

export function isMissingTable(error: unknown): boolean {
  return hasCode(error, /^(42P01|1146)$/);
}

export function isDivisionByZero(error: unknown): boolean {
  return hasCode(error, /^22012$/);
}

/** Whether the database has rolled the transaction back in favour of another. */
export function isConflict(error: unknown): boolean {
  return hasCode(error, /^(40001|40P01|1213|P2034)$/);
}

/** Whether PostgreSQL has refused a commit by the work of a step with calls. */
export function isRefusedCommit(error: unknown): boolean {
  return causesOf(error).some(
    (cause) => cause instanceof Error && cause.message.includes("oncegate_step_must_not_commit"),
  );
}

/** Whether PostgreSQL has certainly committed nothing. After a lost connection, it may have. */
export function isRolledBack(error: unknown): boolean {
  const codes = /^(26000|55P03|57014|(54|P0)\w{3})$/;
  return isDefinite(error) || isConflict(error) || hasCode(error, codes);
}

/** Whether the database refused the statement itself, so that repeating it cannot help. */
export function isDefinite(error: unknown): boolean {
  return hasCode(error, /^((22|23|42)\w{3}|1054|1062|1146)$/);
}
