import { OncegateError } from "../errors.js";

export const STEP_NAME = /^[!#-[\]-~]{1,128}$/;

/** The journal was misused or could not be reached, so the attempt cannot finish. */
export class JournalError extends OncegateError {
  /** The `Idempotency-Journal` response header for this error. */
  readonly marker: string = "incomplete";
}

/** Continuing could repeat an effect, so an operator must resolve the request. */
export class BlockedError extends JournalError {
  override readonly marker: string;
  /** Missing if the attempt could not begin. */
  readonly step?: string;
  /** @internal */
  reportedAs?: string;

  constructor(reason: string, step?: string) {
    super(`the request is blocked${step ? ` on step ${JSON.stringify(step)}` : ""}: ${reason}`);
    this.step = step;
    this.marker = STEP_NAME.test(step ?? "") ? `blocked; step="${step}"` : "blocked";
  }
}

/** `reportedAs` is the `reason` in the attempt's report. */
export function blocked(reportedAs: string, reason: string, step?: string): BlockedError {
  return Object.assign(new BlockedError(reason, step), { reportedAs });
}

/** Another attempt or an operator has taken the journal. */
export class SupersededError extends JournalError {
  constructor() {
    super("another attempt or an operator has taken the journal");
  }
}

export function asHolder(isHolder: unknown): asserts isHolder {
  if (!isHolder) throw new SupersededError();
}

export const WRONG_DATABASE = "wrong-database";

/** The request is pinned to another database. This is how a gateway learns the right one. */
export class WrongDatabaseError extends JournalError {
  override readonly marker: string;
  readonly statusCode = 503;

  constructor(actual: string) {
    super(`the request is not pinned to this database (${actual}), so no step has run`);
    this.marker = `${WRONG_DATABASE}; database="${actual}"`;
    // Frameworks log the stack, and this is routine after a gateway has started.
    this.stack = String(this);
  }
}

/** Logs a warning, and adds its code to the attempt's report for `oncegate verify`. */
export type Warn = (code: string, text: string) => void;

const MAX_WARNINGS = 100;
const warned = new Set<string>();

/** Logs each text once. The limit is for step names that contain an ID. */
export function warn(text: string): void {
  if (warned.has(text) || warned.size >= MAX_WARNINGS) return;
  warned.add(text);
  process.emitWarning(text, "OncegateWarning");
}
