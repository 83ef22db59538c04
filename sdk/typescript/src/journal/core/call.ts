/** Runs the work of a call between its intent and its outcome. */

import { setImmediate } from "node:timers/promises";

import { isConsumed, NothingSent } from "../../errors.js";
import { JournalError } from "./errors.js";
import { encodeError } from "./final.js";
import type { Progress } from "./finish.js";
import { Answer } from "./host.js";
import type { Outcome, Settings, Step } from "./step.js";
import { isFinal, noteTimeoutName } from "./temporary.js";
import type { Work } from "./work.js";

/** `perform` runs the work, and returns the stored form of its result. */
export async function runCall<C>(
  { host, database }: Settings<C>,
  progress: Progress,
  work: Work,
  perform: () => Promise<string>,
): Promise<Outcome> {
  const { step } = work;
  const { recorder, report, isReported, isRequired } = progress;
  if (isReported) {
    if (step.kind === "call_once") await recorder?.withdraw(step);
    throw startedLate(step);
  }

  let result: string;
  try {
    result = await perform();
  } catch (cause) {
    if (await isCancellation(progress, step, host.causesOf(cause))) throw cause;
    const isUnsent = cause instanceof NothingSent && !isConsumed(cause);
    if (isUnsent && step.kind === "call_once") await recorder?.withdraw(step);
    if (!isFinal(host, cause, step, isRequired)) {
      noteTimeoutName(host, cause, step, report);
      throw cause;
    }
    const error = encodeError(cause, step);
    return recorder?.fail(step, error) ?? { error };
  }
  if (!recorder) return { result };

  // A replay would silently skip a write that nobody has seen.
  if (step.parent && database?.wrote(work) !== Answer.No) {
    work.warnOfWriteInParent();
    await recorder.recordWrites(step);
  }
  return recorder.record(step, result);
}

/** An aborted `fetch` throws the reason for the abort, which may be another step's error. */
async function isCancellation(progress: Progress, step: Step, causes: unknown[]): Promise<boolean> {
  const isShared = (): boolean =>
    [...progress.thrown].some(([name, thrown]) => name !== step.name && causes.includes(thrown));
  const wasShared = isShared();

  // A step that aborts this one may not have thrown its error yet.
  if (progress.activity.running.size > 1) await setImmediate();
  return wasShared || isShared();
}

export function startedLate({ name }: Step): JournalError {
  return new JournalError(`the attempt ended while the step "${name}" was starting; await it`);
}
