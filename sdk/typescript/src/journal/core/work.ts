/** One run of a step's work, and what the library observes of it. */

import { blocked, type BlockedError, JournalError, type Warn } from "./errors.js";
import { uuidOf } from "./header.js";
import type { Step } from "./step.js";

/** Statements that end a transaction. In MySQL, those that begin one do that too. */
const CONTROL = /^\s*(begin|start\s+transaction|commit|end|abort|rollback(?!(\s+\w+)?\s+to\b))\b/i;

export class Work {
  hasEnded = false;
  /** The work has done something that its transaction's counters do not show. */
  hasOutsideEffect = false;
  /** The adapter has lent this work a connection of its driver, so no other one is the step's. */
  hasLoan = false;
  /** The request has a journal, so a later attempt may run this transaction's work again. */
  isRepeatable = false;
  /** The step fails with this, even if the work catches it. */
  violation?: JournalError;
  /** The states of the calls that this transaction's work has reached. */
  readonly calls = new Map<string, "open" | "failed" | "finished">();
  #handle: unknown;
  #ordinals?: Map<string, number>;

  constructor(
    readonly attempt: object,
    readonly step: Step,
    private readonly stepKey: () => string | undefined,
    private readonly warn: Warn,
  ) {}

  /** Derives the key of an HTTP request. Its body may differ in the next attempt. */
  requestKey(method: string, path: string): string | undefined {
    this.hasOutsideEffect = true;
    const stepKey = this.stepKey();
    if (stepKey === undefined) return undefined;

    const target = `${method}\n${path}`;
    this.#ordinals ??= new Map();
    const ordinal = (this.#ordinals.get(target) ?? 0) + 1;
    this.#ordinals.set(target, ordinal);
    return uuidOf(`${stepKey}\n${target}\n${ordinal}`);
  }

  checkStrayWrite(): void {
    if (!this.isRepeatable) return;
    throw new JournalError(
      `the step "${this.step.name}" writes outside its transaction, which a later attempt would ` +
        "repeat; use the transaction that the step's work is given, or write to another " +
        "database in a call or callOnce step",
    );
  }

  checkStatement(handle: unknown, text: unknown): void {
    if (this.step.kind !== "transaction") return;

    // Code that outlives the work may use other transactions.
    this.#handle ??= handle;
    if (handle !== this.#handle) return;

    if (this.hasEnded) throw transactionEnded();
    if (this.step.withCalls && typeof text === "string" && CONTROL.test(text)) this.refuseToEnd();
  }

  uses(handle: unknown): boolean {
    return handle === this.#handle;
  }

  warnOfWriteInParent(): void {
    const message =
      `the call "${this.step.name}" writes in the step's transaction, so a rollback would block ` +
      "the request; write after the call, from its result";
    this.warn("unsaved-changes", message);
  }

  refuseToEnd(): never {
    this.violation = endedByWork(this.step.name);
    throw this.violation;
  }
}

export function transactionEnded(): JournalError {
  return new JournalError("the step's transaction has ended, so it takes no more statements");
}

export function endedByWork(step: string): BlockedError {
  const reason = "its work must not end the transaction; use a savepoint, or throw to roll back";
  return blocked("committed", reason, step);
}
