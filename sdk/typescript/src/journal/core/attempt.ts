/** Runs the steps of one attempt. */

import { randomUUID } from "node:crypto";

import { consume } from "../../errors.js";
import type { Jsonified } from "../../json.js";
import { refusalOfWork } from "../../results.js";
import type { Ending } from "../../scope.js";
import type { Connection } from "./adapter.js";
import { openJournal } from "./begin.js";
import { runCall, startedLate } from "./call.js";
import { currentScope, currentWork, insideWork, originatingWork } from "./context.js";
import { CommitError } from "./database.js";
import { blocked, JournalError, warn } from "./errors.js";
import { decodeError, encodeError } from "./final.js";
import { Progress } from "./finish.js";
import { identify } from "./header.js";
import { checkNoEffects, nest, obstacleOf } from "./nested.js";
import { checkNotSkipped, Recorder } from "./recorder.js";
import { isConflict, isMissingColumn } from "./sqlstate.js";
import {
  type CallOnceOptions,
  type CallOptions,
  checkStep,
  type Outcome,
  type Settings,
  type Step,
  type TransactionOptions,
} from "./step.js";
import { checkResponse, isFinal } from "./temporary.js";
import { commitUnrecorded, RecordedTransaction } from "./transaction.js";
import { decode, encodeResult } from "./values.js";
import { Work } from "./work.js";

type Perform = (step: Step) => Promise<Outcome>;

/**
 * One execution of a request. A step returns the JSON form of its recorded result, and independent
 * steps may run together. Once a step has thrown an error that is not final, the attempt starts no
 * other and cannot finish.
 */
export class Attempt<C = Connection> {
  readonly #settings: Settings<C>;
  readonly #progress: Progress;
  /** The running work of the transactions with calls. */
  readonly #enclosing = new Set<Work>();
  /** `currentAttempt` has returned this attempt, perhaps to another request's task. */
  #isAmbient = false;

  /** @internal */
  constructor(settings: Settings<C>, header?: string) {
    this.#settings = settings;
    this.#progress = new Progress(header, settings.reportDetails === true);
  }

  /**
   * Calls a provider that has idempotency keys, with a key that is the same in every attempt.
   * Without a journal, that is `key`, `fallbackKey` or else a random one.
   */
  call<T>(
    name: string,
    work: (key: string) => T | Promise<T>,
    options: CallOptions = {},
  ): Promise<Jsonified<T>> {
    const { finalOn, payload, key, fallbackKey } = options;
    const wanted: Step = { name, kind: "call", finalOn, payload, key };
    return this.#step(wanted, work, (step) => {
      const { recorder } = this.#progress;
      if (recorder && fallbackKey !== undefined && key === undefined) {
        warn("the journal replaces fallbackKey with its own key; to send yours, pass it as `key`");
      }
      const sent = recorder?.providerKey(name) ?? key ?? fallbackKey ?? randomUUID();
      return this.#call(this.#newWork(step, sent), () => work(sent));
    });
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * outcome, later ones throw `BlockedError`, unless `work` threw `NothingSent`.
   */
  callOnce<T>(
    name: string,
    work: () => T | Promise<T>,
    options: CallOnceOptions = {},
  ): Promise<Jsonified<T>> {
    const { finalOn, payload } = options;
    return this.#step({ name, kind: "call_once", finalOn, payload }, work, (step) =>
      this.#call(this.#newWork(step), work),
    );
  }

  /**
   * Commits the statements of `work` together with its result. It must use only the given
   * transaction, and must not commit, roll back or release it.
   */
  transaction<T>(
    name: string,
    work: (db: C) => T | Promise<T>,
    options: TransactionOptions = {},
  ): Promise<Jsonified<T>> {
    const { finalOn, withCalls, isolation } = options;
    const wanted: Step = { name, kind: "transaction", finalOn, withCalls, isolation };
    return this.#step(wanted, work, (step) => this.#transact(this.#newWork(step), work));
  }

  /**
   * Declares that nothing remains of this request's steps, because they had no effect or have been
   * undone. If the response releases the key, the next request starts afresh. A later step
   * withdraws the declaration, and it throws while a step is open or running.
   */
  startOver(): void {
    const { activity, recorder, failure, rolledBack, ending } = this.#progress;
    if (ending) throw new JournalError("the attempt has ended; call startOver before responding");

    const work = currentWork();
    const enclosing = work?.attempt === this && work.step.withCalls ? work.step.name : undefined;
    const unfinished = [...activity.running, ...(recorder?.openSteps ?? [])];
    const open = unfinished.find((name) => name !== enclosing);
    if (open) throw new JournalError(`the request cannot start over while "${open}" is open`);
    if (failure && !rolledBack) throw failure;

    this.#progress.startsOver = true;
  }

  /**
   * Ends the attempt, and returns the `Idempotency-Journal` header for a response with this status,
   * or nothing if the request has no journal. Call it only if you began with `beginHeader`.
   */
  async finish(status: number): Promise<string | undefined> {
    return (await this.end(status)).marker;
  }

  /** @internal */
  async begin(): Promise<this> {
    const progress = this.#progress;
    const { database, callDatabase } = this.#settings;
    if (progress.header === undefined || !database) return this;
    try {
      progress.own = identify(progress.header);
      const journal = await openJournal(database, progress.own);
      progress.recorder = new Recorder(database, callDatabase ?? database, progress.own, journal);
      return this;
    } catch (error) {
      throw progress.fail(error as JournalError);
    }
  }

  /** @internal */
  end(status: number, isRejection = status >= 400, thrown?: unknown): Promise<Ending> {
    return this.#progress.end(status, isRejection, thrown);
  }

  /** @internal */
  review(status: number): void {
    this.#progress.review(status, status >= 400);
  }

  /** @internal */
  noteAmbientUse(): void {
    this.#isAmbient = true;
  }

  async #step<T>(wanted: Step, action: unknown, perform: Perform): Promise<T> {
    const progress = this.#progress;
    const { activity, recorder, report, own } = progress;
    const { name } = wanted;
    let final: Error | undefined;
    let step: Step | undefined;
    try {
      const refusal = refusalOfWork(action);
      if (refusal) throw new JournalError(`the step "${name}" cannot start: ${refusal}`);
      step = this.#admit(wanted);
      activity.running.add(name);
      own?.verify?.reach("before", name);
      if (step.withCalls) await recorder?.loadNested(step);

      const outcome = recorder?.visit(step) ?? (await this.#run(step, perform));
      own?.verify?.reach("after", name);
      step.parent?.calls.set(name, "result" in outcome ? "finished" : "failed");
      if ("result" in outcome) {
        progress.hasResult = true;
        return decode(outcome.result) as T;
      }
      final = decodeError(outcome.error, step, outcome.isReplay ?? false);
    } catch (cause) {
      // A step that sent nothing says nothing about the request's other steps.
      consume(cause);
      if (step) report.errors.set(name, cause);
      progress.failStep(name, cause);
      throw cause;
    } finally {
      if (step) {
        progress.thrown.set(name, final);
        activity.running.delete(name);
      }
      activity.notify();
    }
    throw final;
  }

  #admit(wanted: Step): Step {
    const progress = this.#progress;
    const { name } = wanted;
    if (wanted.withCalls) progress.forgetRollback(name);
    if (progress.failure) throw progress.failure;
    if (progress.ending) {
      throw new JournalError("the attempt has ended; run every step before responding");
    }
    if (progress.header !== undefined && !progress.recorder) {
      throw new JournalError("the attempt has not begun; await it");
    }

    checkStep(wanted);
    if (progress.report.reached.has(name)) throw this.#usedTwice(name);
    const outer = this.#workAround(wanted);
    const step = outer ? nest(wanted, outer) : wanted;

    step.parent?.calls.set(name, "open");
    progress.report.reached.set(name, step.kind);
    progress.startsOver = false;
    return step;
  }

  #usedTwice(name: string): JournalError {
    const problem = `the step name "${name}" is used twice`;
    // A resend would replay the first use. Only a nested call's payload shows whose that was.
    const isNested = [...this.#enclosing].some((work) => work.calls.has(name));
    if (!this.#isAmbient || !this.#progress.recorder || isNested) return new JournalError(problem);

    const advice = "a queue may have run it for another request; wrap tasks in AsyncResource.bind";
    return blocked("changed", `${problem}, so ${advice}`, name);
  }

  #workAround({ name, payload }: Step): Work | undefined {
    const origin = originatingWork();
    if (origin?.attempt === this) return origin;
    if (payload === undefined || currentScope()?.attempt === this) return undefined;

    // A queue has hidden the caller's context, but only a call in a transaction needs a payload.
    const [work, another] = this.#enclosing;
    if (!another) return work;
    throw new JournalError(
      `the step "${name}" cannot see its transaction; wrap its task in AsyncResource.bind`,
    );
  }

  async #run(step: Step, perform: Perform): Promise<Outcome> {
    const { activity, recorder } = this.#progress;
    activity.notify();
    if (!recorder) return perform(step);

    let found = await recorder.resume(step);
    if (found === "new") {
      await this.#awaitTurn(recorder, step);
      found = await recorder.adopt(step);
    }
    if (typeof found === "object") {
      recorder.checkNoWriteLost(step, found);
      return found;
    }
    if (found !== "repeat" && step.kind !== "transaction") await recorder.start(step);
    return perform(step);
  }

  /** Throws unless a new step may start. */
  async #awaitTurn(recorder: Recorder, step: Step): Promise<void> {
    const progress = this.#progress;
    const awaited = (): string | undefined => recorder.awaitedBy(step, progress.activity.running);
    const held = step.parent ? [step.name, step.parent.step.name] : [step.name];
    await progress.activity.until(held, () => !awaited() || progress.failure !== undefined);
    if (progress.failure) throw progress.failure;
    checkNotSkipped(awaited());

    // A transaction that rejected the request left no row, so it runs again to repeat its error.
    const { state, steps } = recorder.journal;
    if (state === "open") return;
    const mayHaveRejected = step.withCalls ? recorder.hasOnlyErrors : !steps.size;
    if (step.kind !== "transaction" || !mayHaveRejected) {
      throw blocked("new", "the journal finished without it", step.name);
    }
  }

  #call(work: Work, action: () => unknown): Promise<Outcome> {
    const perform = (): Promise<string> => this.#perform(work, action);
    return runCall(this.#settings, this.#progress, work, perform);
  }

  async #transact(work: Work, action: (db: C) => unknown): Promise<Outcome> {
    const { name, withCalls } = work.step;
    const { database, callDatabase } = this.#settings;
    const { recorder, report } = this.#progress;
    if (!database) {
      throw new JournalError(`outside an attempt, "${name}" needs currentAttempt(journal)`);
    }
    if (withCalls && !callDatabase) {
      throw new JournalError(
        `the step "${name}" has calls, so its journal needs the option callPool: ` +
          "a second pool of a few connections to the same database",
      );
    }
    if (!action.length && !withCalls) {
      report.warn(
        "foreign-session",
        `the work of the step "${name}" does not take its transaction as a parameter; ` +
          "a later attempt would repeat a write through any other client",
      );
    }
    for (const hook of database.afterCommitHooks) {
      report.warn(
        "after-commit",
        `a crash just after a step's commit would skip the subscriber ${hook}, and so blocks ` +
          "the request; write to an outbox in the step instead",
      );
    }

    work.hasLoan = database.lendsConnections;
    work.isRepeatable = recorder !== undefined;
    const perform = async (db: C): Promise<string> => {
      if (this.#progress.isReported) throw startedLate(work.step);
      const result = await this.#perform(work, () => action(db));
      const obstacle = obstacleOf(this.#progress, work);
      if (obstacle) throw obstacle;
      if (withCalls) recorder?.checkCallsVisited(name);
      return result;
    };
    try {
      if (!recorder) return { result: await commitUnrecorded(database, work, perform) };
      return { result: await new RecordedTransaction(database, recorder, work).commit(perform) };
    } catch (thrown) {
      // A timeout ends the transaction without waiting for its work.
      work.hasEnded = true;
      if (obstacleOf(this.#progress, work)) throw work.violation ?? thrown;
      return this.#afterRollback(work, thrown);
    }
  }

  /** Records a transaction's final error, or notes that the attempt can still go on. */
  async #afterRollback(work: Work, thrown: unknown): Promise<Outcome> {
    const { step } = work;
    const { recorder, report, isRequired } = this.#progress;
    const { host } = this.#settings;
    const cause = thrown instanceof CommitError ? thrown.cause : thrown;
    const error = isFinal(host, cause, step, isRequired) && encodeError(cause, step);
    const canGoOn = (): boolean => {
      if (thrown instanceof JournalError) return !!step.withCalls && isConflict(host, thrown);
      return step.withCalls || (report.reached.size === 1 && !recorder?.journal.steps.size);
    };

    if (error && step.withCalls) checkNoEffects(this.#progress, work);
    if (error && !recorder) return { error };
    if (error && recorder?.journal.state === "open") {
      try {
        return await recorder.fail(step, error);
      } catch (failure) {
        if (!isMissingColumn(host, failure) || !canGoOn()) throw failure;
      }
    }

    if (!canGoOn()) throw thrown;
    this.#progress.noteRollback(work, thrown);
    if (!error) throw thrown;
    return { error };
  }

  #newWork(step: Step, key?: string): Work {
    const { recorder, report } = this.#progress;
    return new Work(this, step, () => key ?? recorder?.providerKey(step.name), report.warn);
  }

  /** Returns the stored form of the work's result. */
  async #perform(work: Work, action: () => unknown): Promise<string> {
    const { name, kind } = work.step;
    const { own, report, isRequired } = this.#progress;
    own?.verify?.reach("error", name);
    action = own?.verify?.disturb(name, action) ?? action;
    if (work.step.withCalls) this.#enclosing.add(work);
    let value: unknown;
    try {
      value = await insideWork({ attempt: this, hasEnded: () => work.hasEnded }, work, action);
    } catch (error) {
      this.#progress.thrown.set(name, error);
      throw error;
    } finally {
      this.#enclosing.delete(work);
    }
    own?.verify?.reach("inside", name);

    const { host } = this.#settings;
    if (kind !== "transaction") checkResponse(host, value, name, isRequired, report.warn);
    try {
      return encodeResult(host, value);
    } catch (cause) {
      throw Object.assign(blocked("unrecordable", (cause as Error).message, name), { cause });
    }
  }
}
