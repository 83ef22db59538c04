/** A step as the handler's code asks for it. */

import { checkPolicy, type ErrorRule } from "../../failures.js";
import type { Database, Statements } from "./database.js";
import { JournalError, STEP_NAME } from "./errors.js";
import type { Host } from "./host.js";
import type { Work } from "./work.js";

const PROVIDER_KEY = /^[ -~]{1,255}$/;
const ISOLATION_LEVELS = ["read committed", "repeatable read", "serializable"] as const;

export interface StepOptions {
  /**
   * The errors that prove that the step had no effect, besides `FinalError`. Every attempt throws
   * a `FinalError` instead, which keeps only the name of the error's class as its `type`.
   */
  finalOn?: ErrorRule;
}

export interface CallOnceOptions extends StepOptions {
  /**
   * What the call asks of its provider. It is required inside a transaction, whose work may compute
   * other values when it runs again, and ignored elsewhere. A different one blocks the request.
   */
  payload?: unknown;
}

export interface CallOptions extends CallOnceOptions {
  /** The provider's key, instead of a derived one. A call that has started keeps its first key. */
  key?: string;
  /** The provider's key only for a request without a journal. */
  fallbackKey?: string;
}

export interface TransactionOptions extends StepOptions {
  /** Lets the work make calls, which a rollback does not forget. The journal needs `callPool`. */
  withCalls?: boolean;
  /** The default is that of the database library. */
  isolation?: (typeof ISOLATION_LEVELS)[number];
}

export interface Step extends CallOptions, TransactionOptions {
  name: string;
  kind: "call" | "call_once" | "transaction";
  /** The transaction's work that makes this call. */
  parent?: Work;
  /** The digest of `payload`, for a call that has a parent. */
  digest?: string;
}

/** What a journal passes on to its attempts. Unrecorded calls need no database. */
export interface Settings<C> {
  host: Host;
  database?: Database<C>;
  callDatabase?: Statements;
  reportDetails?: boolean;
}

/** The stored form of a step's result or final error. */
export type Outcome = { result: string } | { error: string; isReplay?: boolean };

export function checkStep(step: Step): void {
  const { name, key, isolation } = step;
  if (typeof name !== "string" || !STEP_NAME.test(name)) {
    const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes";
    throw new JournalError(`the step name ${JSON.stringify(name)} must have ${rule}`);
  }
  if (key !== undefined && (typeof key !== "string" || !PROVIDER_KEY.test(key))) {
    throw new JournalError(`the key of "${name}" must have 1 to 255 printable ASCII characters`);
  }
  if (isolation !== undefined && !ISOLATION_LEVELS.includes(isolation)) {
    throw new JournalError(`the isolation of "${name}" must be ${ISOLATION_LEVELS.join(", or ")}`);
  }
  checkPolicy({ finalOn: step.finalOn });
}
