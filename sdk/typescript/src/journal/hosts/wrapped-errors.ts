/** Finds the causes of an error, and the database's codes, inside each library's wrappers. */

import { JournalError } from "../core/errors.js";
import { isObject, memberOf, orNothing } from "../core/values.js";

/** The properties in which an error keeps others. Stripe's library uses `detail`. */
const WRAPPERS = ["cause", "errors", "detail", "originalError"];
const MAX_CAUSES = 100;
const DATABASE_WRAPPERS = ["cause", "driverError", "meta", "driverAdapterError"];
const CODES = ["code", "sqlState", "state", "errno", "originalCode"];
/** Prisma has this code of its own for a serialization failure or a deadlock. */
const PRISMA_CONFLICT = "P2034";

export function causesOf(error: unknown): object[] {
  const found = new Set([error].filter(isObject));
  for (const wrapper of found) {
    if (found.size >= MAX_CAUSES) break;
    const wrapped = WRAPPERS.flatMap((name) => memberOf(wrapper, name));
    for (const cause of wrapped.filter(isObject)) found.add(cause);
  }
  return [...found];
}

export function codesOf(error: unknown, depth = 0): string[] {
  if (!isObject(error) || depth > 6) return [];
  const own = CODES.map((name) => orNothing(() => String(Reflect.get(error, name))) ?? "");
  const wrapped = DATABASE_WRAPPERS.flatMap((name) => codesOf(memberOf(error, name), depth + 1));
  return [...own.map((code) => (code === PRISMA_CONFLICT ? "40001" : code)), ...wrapped];
}

/**
 * Whether a unique, foreign key, check, exclusion or not-null constraint refused a statement. Use
 * it inside a transaction step's work, or as its `finalOn`. The step then throws a `FinalError`.
 */
export function isConstraintViolation(error: unknown): boolean {
  const codes = /^(23\w{3}|1048|1062|145[12]|3819|4025|P200[234]|P2011)$/;
  return !(error instanceof JournalError) && codesOf(error).some((code) => codes.test(code));
}
