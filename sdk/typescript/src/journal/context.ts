/** Tracks which step's work is running, to detect nested steps and stray writes. */

import { AsyncLocalStorage } from "node:async_hooks";

import { JournalError, warn } from "./errors.js";

interface Step {
  attempt: object;
  name: string;
  isTransaction: boolean;
}

const storage = new AsyncLocalStorage<{ step?: Step }>();

export function currentStep(): Step | undefined {
  return storage.getStore()?.step;
}

export async function insideStep<T>(step: Step, work: () => T): Promise<T> {
  const store: { step?: Step } = { step };
  try {
    // A query builder runs only when it is awaited.
    return await storage.run(store, async () => await work());
  } finally {
    // Timers and sockets that the work created keep the store.
    store.step = undefined;
  }
}

export function outsideSteps<T>(action: () => T): T {
  return currentStep() ? storage.run({}, action) : action();
}

/** Adapters call this before a write that is not part of a step's transaction. */
export function checkStrayWrite(response: "throw" | "warn" = "throw"): void {
  const step = currentStep();
  if (!step?.isTransaction) return;
  const message =
    `the step "${step.name}" writes outside its transaction, which a later attempt would ` +
    "repeat; use the transaction that the step's work is given";
  if (response === "throw") throw new JournalError(message);
  warn(message);
}
