/** Links a request or a job to its attempt, without loading the journal or any Node.js module. */

import type { Grant } from "./lease.js";

export const JOURNAL = "idempotency-journal";
export const NOT_BEGUN = "not-begun";

/** A `Journal`, as a claim needs it. */
export interface DeclaredJournal {
  databaseId(): Promise<string>;
}

/** An attempt's marker, and the reason if that is not `complete`. Both need a journal. */
export interface Ending {
  marker?: string;
  failure?: Error;
}

/** One request or job, which begins at most one attempt. */
export interface Scope {
  header?: string;
  attempt?: { end(status: number, isRejection?: boolean, thrown?: unknown): Promise<Ending> };
  /** The outcome says that no attempt has begun, so none may begin later. */
  isSealed?: boolean;
  /** Another copy of this package, as in a bundle, has begun the attempt. */
  isBegunElsewhere?: boolean;
  /** The request has passed `withJournal`. */
  isWrapped?: boolean;
  /** Whatever still runs in the scope, such as a queue, may now be working for another request. */
  hasEnded?(): boolean;
  /** Another request has begun its attempt in this one's context. */
  isShared?: boolean;
  /** The application has declared that steps need no attempt here. */
  isUnrecorded?: boolean;
}

/** The scopes of running work. */
export const jobScopes = new WeakMap<Grant, Scope>();
const responseScopes = new WeakMap<object, Scope>();

/** The journal replaces these when it is loaded. */
export const ambient = {
  /** Makes the scope available to `currentAttempt`. */
  enter: <T>(_: Scope, action: () => T): T => action(),
  /** Returns the name of the transaction step in which the caller runs. */
  transactionStep: (): string | undefined => undefined,
};

export function scopeOf(response: { writableEnded?: boolean }): Scope {
  const known = responseScopes.get(response);
  if (known) return known;

  const scope: Scope = { hasEnded: () => response.writableEnded === true };
  responseScopes.set(response, scope);
  return scope;
}

/** Returns whether no attempt has begun, and keeps one from beginning later. */
export function seal(scope: Scope): boolean {
  if (scope.attempt || scope.isBegunElsewhere) return false;
  scope.isSealed = true;
  return true;
}

export function isRequired(header?: string): boolean {
  return parameterOf(header, "required") === "?1";
}

/** Without a required journal, `not-begun` only keeps such a failure from ending the resends. */
export function isFailedResend(header: string | undefined, status: number): boolean {
  return status >= 500 && parameterOf(header, "continued") === "?1";
}

/** Reads a flag or a token, even from a header that is otherwise malformed. */
export function parameterOf(header: string | undefined, name: string): string | undefined {
  const withoutStrings = header?.replace(/"(?:[^"\\]|\\.)*"/g, "") ?? "";
  const parameters = withoutStrings.split(";").slice(1).map((it) => it.trim().split("="));
  const found = parameters.filter(([given]) => given === name).at(-1);
  return found && (found[1] ?? "?1");
}

export function checkDeclared(journal?: DeclaredJournal): void {
  if (journal === undefined || typeof journal?.databaseId === "function") return;
  throw new TypeError("the option journal takes a Journal");
}

/**
 * Returns a claim's `journal_database`. Replays must work while the database is down, and `begin`
 * reports that failure to new work.
 */
export function declare(journal: DeclaredJournal): Promise<string> {
  return journal.databaseId().catch(() => "");
}

/** Lets the claims of one batch share a statement, so that they are sent together. */
export function declaredOnce(journal: DeclaredJournal): DeclaredJournal {
  checkDeclared(journal);
  const id = declare(journal);
  return { databaseId: () => id };
}
