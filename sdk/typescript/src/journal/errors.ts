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

const MAX_WARNINGS = 100;
const warned = new Set<string>();

/** Logs each text once. The limit is for step names that contain an ID. */
export function warn(text: string): void {
  if (warned.has(text) || warned.size >= MAX_WARNINGS) return;
  warned.add(text);
  process.emitWarning(text, "OncegateWarning");
}
