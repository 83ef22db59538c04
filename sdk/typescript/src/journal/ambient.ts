/** Finds the attempt of the request or job in which code is running. */

import { ambient, type Scope } from "../scope.js";
import { Attempt } from "./attempt.js";
import { currentScope, servesJournals } from "./context.js";
import { JournalError } from "./errors.js";

/**
 * Runs code that serves no request, such as a scheduled task, with steps that record nothing. Once
 * a process has received a journal, `currentAttempt` needs this declaration outside requests and
 * jobs. Inside one, it changes nothing.
 */
export function unrecorded<T>(task: () => T): T {
  return runningScope() ? task() : ambient.enter({}, task);
}

/** Returns nothing only if steps may run unrecorded. */
export function findAttempt<C>(): Attempt<C> | undefined {
  const scope = runningScope();
  if (!scope && servesJournals()) {
    throw new JournalError(
      "currentAttempt cannot tell which request it is in; pass your server to withJournal, and " +
        "the attempt itself to a queue. If this code serves no request, run it in unrecorded()",
    );
  }
  if (scope?.attempt instanceof Attempt) return scope.attempt as Attempt<C>;
  if (scope?.header === undefined) return undefined;
  throw new JournalError(
    "this request has a journal, but no attempt; await journal.begin before currentAttempt",
  );
}

/** A queue keeps the scope of the request that started it, and goes on to work for other ones. */
function runningScope(): Scope | undefined {
  const scope = currentScope();
  return scope?.hasResponded ? undefined : scope;
}
