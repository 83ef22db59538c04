import { register } from "../../bundles.js";
import { OncegateError } from "../../errors.js";

export const STEP_NAME = /^[!#-[\]-~]{1,128}$/;

/** The journal was misused or could not be reached, so the attempt cannot finish. */
export class JournalError extends OncegateError {
  static {
    register(this, "JournalError");
  }

  /** The `Idempotency-Journal` response header for this error. */
  readonly marker: string = "incomplete";
}

/** Continuing could repeat an effect, so an operator must resolve the request. */
export class BlockedError extends JournalError {
  static {
    register(this, "BlockedError");
  }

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
  static {
    register(this, "SupersededError");
  }

  constructor() {
    super("another attempt or an operator has taken the journal");
  }
}

export function asHolder(isHolder: unknown): asserts isHolder {
  if (!isHolder) throw new SupersededError();
}

/** This database cannot run the request, and the marker tells the cluster why. */
export class ElsewhereError extends JournalError {
  readonly statusCode = 503;

  constructor(
    override readonly marker: string,
    reason: string,
  ) {
    super(`${reason}, so no step has run`);
    // Frameworks log the stack, and this is routine.
    this.stack = String(this);
  }
}

/** This is how a gateway learns a database's identity. */
export function wrongDatabase(actual: string, hasJournal: boolean): ElsewhereError {
  const marker = `wrong-database; database="${actual}"${hasJournal ? "; has-journal" : ""}`;
  return new ElsewhereError(marker, `the request is not pinned to this database (${actual})`);
}

export function missingJournal(pin = ""): ElsewhereError {
  const reason = "the request may only continue a journal, and has none";
  return new ElsewhereError(`missing; database="${pin}"`, reason);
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
