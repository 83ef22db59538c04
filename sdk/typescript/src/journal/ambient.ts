/** Finds the attempt of the request or job in which code is running. */

import { isPromise } from "node:util/types";

import { ambient, type Scope } from "../scope.js";
import { Attempt } from "./attempt.js";
import { currentScope, servesJournals } from "./context.js";
import { JournalError } from "./errors.js";

/**
 * Runs code that has no attempt, such as a scheduled task or a route without a journal, with steps
 * that record nothing. Once a process has received a journal, `currentAttempt` needs this
 * declaration there. It lasts until the request or job ends, or else until the task does. Where
 * there is a journal, it changes nothing.
 */
export function unrecorded<T>(task: () => T): T {
  const running = runningScope();
  if (running) {
    running.isUnrecorded = true;
    return task();
  }

  let hasEnded = false;
  let result: T | undefined;
  try {
    result = ambient.enter({ isUnrecorded: true, hasEnded: () => hasEnded }, task);
    return isPromise(result) ? (result.finally(() => (hasEnded = true)) as T) : result;
  } finally {
    hasEnded = !isPromise(result);
  }
}

/** Returns nothing only if steps may run unrecorded. */
export function findAttempt<C>(): Attempt<C> | undefined {
  const scope = runningScope();
  if (scope && !scope.isShared) {
    if (scope.attempt instanceof Attempt) {
      scope.attempt.noteAmbientUse();
      return scope.attempt as Attempt<C>;
    }
    if (scope.header !== undefined) {
      throw new JournalError(
        "this request has a journal, but no attempt; await journal.begin before currentAttempt",
      );
    }
    if (scope.isUnrecorded) return undefined;
  }

  if (!servesJournals()) return undefined;
  throw new JournalError(
    "currentAttempt cannot tell which request it is in; pass your server to withJournal, and " +
      "wrap a queue's tasks in AsyncResource.bind. If this code has no journal, run it in " +
      "unrecorded()",
  );
}

/** `begin` is given its request, which shows whether the current context belongs to another one. */
export function noteBeginning(scope: Scope): void {
  const current = currentScope();
  if (current && current !== scope) current.isShared = true;
}

/** A queue keeps the scope of the request that started it, and goes on to work for other ones. */
function runningScope(): Scope | undefined {
  const scope = currentScope();
  return scope?.hasEnded?.() ? undefined : scope;
}
