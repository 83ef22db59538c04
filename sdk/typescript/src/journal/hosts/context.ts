/** Follows a request through queues and bundles, to tell whose code is running. */

import { isPromise } from "node:util/types";

import { ambient, isRequired, type Scope } from "../../scope.js";
import { Attempt } from "../core/attempt.js";
import { currentScope, currentWork, insideScope } from "../core/context.js";
import { Answer } from "../core/host.js";

let hasRequiredScopes = false;
// This is never reset, because a task that a request has queued can run after its response.
let hasSeenJournal = false;

ambient.enter = <T>(scope: Scope, action: () => T): T => {
  hasRequiredScopes ||= isRequired(scope.header);
  noteHeader(scope.header);
  return insideScope(scope, action);
};

ambient.transactionStep = (): string | undefined => {
  const work = currentWork();
  const step = (work?.step.parent ?? work)?.step;
  return step?.kind === "transaction" ? step.name : undefined;
};

// A bundle may give the handlers another copy of this package than the server.
const OBSERVERS = Symbol.for("oncegate.beginningObservers");
type Observer = (header: string) => boolean;
const observers = (Reflect.get(globalThis, OBSERVERS) ?? new Set()) as Set<Observer>;
Reflect.set(globalThis, OBSERVERS, observers);
observers.add((header) => {
  const scope = currentScope();
  if (scope?.header !== header) return !(hasRequiredScopes && isRequired(header));
  scope.isBegunElsewhere = true;
  return !scope.isSealed;
});

export function owns(scope: Scope | undefined): Answer {
  if (scope && !scope.hasEnded?.() && !scope.isShared) {
    // A queue that an ordinary request has started may be working for one with a journal.
    const isDeclared = scope.header !== undefined || scope.isUnrecorded;
    if (isDeclared || scope.attempt instanceof Attempt) return Answer.Yes;
  }
  return hasSeenJournal ? Answer.Unknown : Answer.No;
}

export function noteHeader(header: string | undefined): void {
  hasSeenJournal ||= header !== undefined;
}

/**
 * Tells the wrappers of every copy of this package that an attempt begins without their scope.
 * Returns false if one of them could say that this request has begun none.
 */
export function announceBeginning(header: string): boolean {
  return [...observers].every((observe) => observe(header));
}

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
