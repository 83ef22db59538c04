/** Responses and errors that leave a step's outcome open, whatever the application's rule says. */

import {
  FinalError,
  IndeterminateError,
  InProgressError,
  LeaseLostError,
  NothingSent,
  NotRecordedError,
  SerializationError,
  UnavailableError,
} from "../../errors.js";
import { classesOf, classify, type ErrorClass, listed } from "../../failures.js";
import { OutcomeUnknownError } from "../../fetch.js";
import { JournalError, type Warn } from "./errors.js";
import { Answer, type Host } from "./host.js";
import type { Report } from "./report.js";
import type { Step } from "./step.js";
import { memberOf, orNothing } from "./values.js";

const UNDECIDED = [
  IndeterminateError,
  InProgressError,
  JournalError,
  LeaseLostError,
  NotRecordedError,
  OutcomeUnknownError,
  SerializationError,
  UnavailableError,
];
/** An application may give such a name to an error of its own, too. */
const TIMEOUT_CLASS = /(Timeout|TimedOut|DeadlineExceeded)(Error|Exception)?$/;

/** A call has returned a response that decides nothing. */
class TemporaryResponseError extends JournalError {}

/** `isStrict` is set if the journal is required. */
export function isFinal(host: Host, error: unknown, step: Step, isStrict: boolean): boolean {
  if (error instanceof NothingSent) return false;
  const causes = host.causesOf(error);
  if (causes.some(isUndecided) || isCutShort(host, error, causes, step, isStrict)) return false;
  return classify(error, { finalOn: step.finalOn }) === "final";
}

/** Reports a call's error that would be final but for a name. No resend gets past it. */
export function noteTimeoutName(host: Host, error: unknown, step: Step, report: Report): void {
  const causes = host.causesOf(error);
  const doubtful = causes.find((cause) => host.timedOut(cause) === Answer.Unknown);
  const isOpenAnyway = causes.some(
    (cause) =>
      isUndecided(cause) || host.wasCancelled(cause) || host.timedOut(cause) === Answer.Yes,
  );
  if (!doubtful || isOpenAnyway || classify(error, { finalOn: step.finalOn }) !== "final") return;

  const name = classesOf(doubtful)[0]?.name;
  const classes = new Set([...listed(step.finalOn).map((kind) => kind.name), name]);
  report.timeoutsByName.add(step.name);
  report.warn(
    "timeout-name",
    `the step "${step.name}" stays open, because ${name} is named like a timeout; if it proves ` +
      "that the call had no effect, throw it unwrapped, and write " +
      `finalOn: [${[...classes].join(", ")}]`,
  );
}

/** Throws if a call's result is an HTTP response after which the call must be made again. */
export function checkResponse(
  host: Host,
  result: unknown,
  name: string,
  isStrict: boolean,
  warn: Warn,
): void {
  const status = host.statusOf(result);
  if (status === undefined) return;

  const isTransient = status >= 500 || status === 408 || status === 429;
  const subject = `the step "${name}" has returned a temporary failure with the status ${status}`;
  if (hasOpenProblem(result) || (isTransient && isStrict)) {
    throw new TemporaryResponseError(`${subject}, so it stays open`);
  }
  if (isTransient) warn("temporary-result", `${subject}, which is now its result; throw instead`);
}

/** Whether an error, with the `causes` that include it, leaves the step open whatever its rule. */
function isCutShort(
  host: Host,
  error: unknown,
  causes: object[],
  step: Step,
  isStrict: boolean,
): boolean {
  const answers = step.kind === "transaction" ? [] : causes.map((cause) => host.timedOut(cause));
  const isEvident = answers.includes(Answer.Yes) || causes.some((it) => host.wasCancelled(it));
  if (isNamedTimeout(error, step)) return isEvident && isStrict;
  return isEvident || answers.includes(Answer.Unknown);
}

/** The rule lists the error's class of timeouts, or that class is an explicit final error. */
function isNamedTimeout(error: unknown, { finalOn }: Step): boolean {
  const classes = classesOf(error);
  const named = error instanceof FinalError ? classes : listed(finalOn);
  return classes.some(
    (kind, depth) => named.includes(kind) && classes.slice(depth).some(hasTimeoutName),
  );
}

export function hasTimeoutName({ name }: ErrorClass): boolean {
  return TIMEOUT_CLASS.test(name);
}

function isUndecided(error: object): boolean {
  if (UNDECIDED.some((undecided) => error instanceof undecided)) return true;
  // The fetch wrapper imports nothing, so the error of another copy is known only by its name.
  if (memberOf(error, "name") === "OutcomeUnknownError") return true;
  return hasOpenProblem(error) || hasOpenProblem(memberOf(error, "response"));
}

/** Whether oncegate, in front of the provider, asks for a retry or does not know the outcome. */
function hasOpenProblem(response: unknown): boolean {
  const name = "idempotency-problem";
  const headers = memberOf(response, "headers") as Partial<Headers> | undefined;
  const problem = orNothing(() => headers?.get?.(name)) ?? memberOf(headers, name);
  return typeof problem === "string" && /; *(retryable=\?1|executed=unknown)/.test(problem);
}
