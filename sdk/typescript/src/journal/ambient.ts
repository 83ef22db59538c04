/** Finds the attempt of the request or job in which code is running. */

import type { Scope } from "../scope.js";
import { Attempt } from "./attempt.js";
import { currentScope } from "./context.js";
import { JournalError } from "./errors.js";

/** How many requests in flight have a journal, but run outside their scope. */
let untracked = 0;

/** Notes that `findAttempt` could miss this scope's attempt until `ended` settles. */
export function noteIfUntracked(scope: Scope, ended: Promise<unknown>): void {
  if (currentScope() === scope) return;
  untracked++;
  void ended.finally(() => untracked--);
}

/** Returns nothing only if steps may run unrecorded. */
export function findAttempt<C>(): Attempt<C> | undefined {
  const scope = currentScope();
  if (!scope && untracked) {
    throw new JournalError(
      "currentAttempt cannot tell which request it is in; pass your server to withJournal",
    );
  }
  if (scope?.attempt instanceof Attempt) return scope.attempt as Attempt<C>;
  if (scope?.header === undefined) return undefined;
  throw new JournalError(
    "this request has a journal, but no attempt; await journal.begin before currentAttempt",
  );
}
