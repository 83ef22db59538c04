/** The steps of one attempt, and its marker. */

import { randomUUID } from "node:crypto";

import { consume, isConsumed, NothingSent } from "../errors.js";
import { classesOf, type ErrorClass } from "../failures.js";
import type { Jsonified } from "../json.js";
import type { Ending } from "../lease.js";
import { Activity } from "./activity.js";
import type { Connection } from "./adapters/drivers.js";
import { currentStep, insideStep } from "./context.js";
import { CommitError, type Database, type Run } from "./database.js";
import { blocked, BlockedError, JournalError, STEP_NAME, warn } from "./errors.js";
import { checkRules, decodeError, encodeError, isFinal, type StepOptions } from "./final.js";
import { identify, type Identity } from "./header.js";
import { type Intent, type Outcome, Recorder } from "./recorder.js";
import { Report } from "./report.js";
import { isMissingColumn } from "./sqlstate.js";
import * as sql from "./statements.js";
import { decode, encodeResult } from "./values.js";

/** The statuses below 500 after which a client sends its request again. */
const TRANSIENT = [307, 308, 401, 407, 408, 421, 425, 429];
const PROVIDER_KEY = /^[ -~]{1,255}$/;
/** How long a response waits for running steps, so that the next attempt finds their outcomes. */
const DRAIN_MS = 5000;

export interface CallOptions extends StepOptions {
  /** The provider's key, instead of a derived one. A call that has started keeps its first key. */
  key?: string;
  /** The provider's key only for a request without a journal. */
  fallbackKey?: string;
}

/** What a journal passes on to its attempts. */
export interface Settings {
  errorClasses: readonly ErrorClass[];
  reportDetails: boolean;
}

type Step = Intent & StepOptions;

/** The first step's transaction was rolled back, so the handler may still reject the request. */
class Rejection extends JournalError {}

/**
 * One execution of a request. A step returns the JSON form of its recorded result, and independent
 * steps may run together. Once a step has thrown an error that is not final, the attempt starts no
 * other and cannot finish.
 */
export class Attempt<C = Connection> {
  readonly #database: Database<C>;
  readonly #errorClasses: readonly ErrorClass[];
  readonly #header?: string;
  readonly #report: Report;
  readonly #activity = new Activity();
  readonly #outcomes = { calls: 0, transactions: 0, errors: 0 };
  #own?: Identity;
  #recorder?: Recorder;
  #failure?: JournalError;
  #ending?: Promise<Ending>;

  /** @internal */
  constructor(database: Database<C>, { errorClasses, reportDetails }: Settings, header?: string) {
    this.#database = database;
    this.#errorClasses = errorClasses;
    this.#header = header;
    this.#report = new Report(reportDetails);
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
    const { key, fallbackKey } = options;
    return this.#step({ name, kind: "call", key }, options, (step) => {
      if (this.#recorder && fallbackKey !== undefined && key === undefined) {
        warn("the journal replaces fallbackKey with its own key; to send yours, pass it as `key`");
      }
      const sent = this.#recorder?.providerKey(name) ?? key ?? fallbackKey ?? randomUUID();
      const isUnsendable = this.#own?.verify?.isAt("unsendable", name);
      return this.#call(step, () => work(isUnsendable ? `${sent}\nx` : sent));
    });
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * outcome, later ones throw `BlockedError`, unless `work` threw `NothingSent`.
   */
  callOnce<T>(
    name: string,
    work: () => T | Promise<T>,
    options: StepOptions = {},
  ): Promise<Jsonified<T>> {
    return this.#step({ name, kind: "call_once" }, options, (step) => this.#call(step, work));
  }

  /**
   * Commits the statements of `work` together with its result. It must use only the given
   * transaction, and must not commit, roll back or release it.
   */
  transaction<T>(
    name: string,
    work: (db: C) => T | Promise<T>,
    options: StepOptions = {},
  ): Promise<Jsonified<T>> {
    return this.#step({ name, kind: "transaction" }, options, (step) => this.#transact(step, work));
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
    if (this.#header === undefined) return this;
    try {
      this.#own = identify(this.#header);
      this.#recorder = await Recorder.open(this.#database, this.#own);
      return this;
    } catch (error) {
      throw this.#fail(error as JournalError);
    }
  }

  /** @internal */
  end(status: number, isRejection = status >= 400, thrown?: unknown): Promise<Ending> {
    return (this.#ending ??= this.#end(status, isRejection, thrown));
  }

  /**
   * Logs why this response would not finish a request that has a journal.
   * @internal
   */
  review(status: number, isRejection = status >= 400): void {
    const obstacle = isFinalStatus(status) && this.#obstacle(isRejection);
    if (!obstacle) return;
    warn(`with on_unknown = "resume", this request would not finish: ${obstacle.message}`);
  }

  async #end(status: number, isRejection: boolean, thrown: unknown): Promise<Ending> {
    if (this.#header === undefined) {
      this.review(status, isRejection);
      return {};
    }
    try {
      const obstacle = this.#obstacle(isRejection);
      if (obstacle) throw obstacle;
      if (!isFinalStatus(status)) throw new JournalError("the handler has failed");
      if (!this.#recorder) throw new JournalError("the attempt has not begun; await it");
      await this.#recorder.finish();
      const late = this.#obstacle(isRejection);
      if (late) throw late;
      const marker = this.#hasEffects(status) ? "complete; effects" : "complete";
      return { marker: this.#own?.verify ? this.#withReport(marker) : marker };
    } catch (error) {
      await this.#activity.drain(DRAIN_MS);
      const isHandlers = !this.#failure && !isFinalStatus(status);
      const failure = this.#fail(error as JournalError);
      return { marker: this.#withReport(failure.marker, isHandlers ? thrown : failure), failure };
    }
  }

  #withReport(marker: string, failure?: unknown): string {
    if (!this.#own?.report && !this.#own?.verify) return marker;
    return `${marker}; report="${this.#report.encode(this.#recorder, this.#own.verify, failure)}"`;
  }

  #obstacle(isRejection: boolean): JournalError | undefined {
    if (this.#failure && !(isRejection && this.#failure instanceof Rejection)) return this.#failure;
    const [name] = this.#activity.running;
    return name ? new JournalError(`the step "${name}" is still running; await it`) : undefined;
  }

  #hasEffects(status: number): boolean {
    const { calls, transactions, errors } = this.#outcomes;
    const isDecline = status === 402 && (calls === 0 || (calls === 1 && errors === 0));
    return status >= 300 && calls + transactions > 0 && !isDecline;
  }

  /** Keeps and returns the failure that decides the marker. */
  #fail(error: JournalError): JournalError {
    const isWorse = error instanceof BlockedError && !(this.#failure instanceof BlockedError);
    return (this.#failure = isWorse ? error : (this.#failure ?? error));
  }

  async #step<T>(
    intent: Intent,
    options: StepOptions,
    perform: (step: Step) => Promise<Outcome>,
  ): Promise<T> {
    let final: Error;
    let step: Step | undefined;
    try {
      step = this.#admit(intent, options);
      this.#own?.verify?.reach("before", step.name);
      const outcome = this.#recorder?.visit(step.name) ?? (await this.#run(step, perform));
      this.#own?.verify?.reach("after", step.name);
      if ("result" in outcome) {
        this.#outcomes[step.kind === "transaction" ? "transactions" : "calls"]++;
        return decode(outcome.result) as T;
      }
      this.#outcomes.errors++;
      final = decodeError(outcome.error, step, outcome.isReplay ?? false);
    } catch (cause) {
      // A step that sent nothing says nothing about the request's other steps.
      consume(cause);
      if (step) this.#report.errors.set(step.name, cause);
      const isOwn = cause instanceof JournalError;
      this.#fail(isOwn ? cause : new JournalError(describe(intent.name, cause), { cause }));
      throw cause;
    } finally {
      this.#activity.running.delete(intent.name);
      this.#activity.notify();
    }
    throw final;
  }

  #admit(intent: Intent, { finalOn, errorClasses = [] }: StepOptions): Step {
    if (this.#failure) throw this.#failure;
    if (this.#ending) {
      throw new JournalError("the attempt has ended; run every step before responding");
    }
    const { name, key } = intent;
    const subject = `the step name ${JSON.stringify(name)}`;
    if (typeof name !== "string" || !STEP_NAME.test(name)) {
      const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes";
      throw new JournalError(`${subject} must have ${rule}`);
    }
    if (this.#report.reached.has(name)) throw new JournalError(`${subject} is used twice`);
    const outer = currentStep();
    if (outer?.attempt === this) {
      throw new JournalError(`the step "${name}" is inside "${outer.name}"; run it afterwards`);
    }
    if (key !== undefined && (typeof key !== "string" || !PROVIDER_KEY.test(key))) {
      throw new JournalError(`the key of "${name}" must have 1 to 255 printable ASCII characters`);
    }
    checkRules({ finalOn, errorClasses });
    this.#report.reached.set(name, intent.kind);
    return { ...intent, finalOn, errorClasses: [...errorClasses, ...this.#errorClasses] };
  }

  async #run(step: Step, perform: (step: Step) => Promise<Outcome>): Promise<Outcome> {
    this.#activity.running.add(step.name);
    this.#activity.notify();
    const recorder = this.#recorder;
    if (!recorder) return perform(step);
    const found = await recorder.resume(step);
    if (typeof found === "object") return found;
    if (found === "new") await this.#awaitTurn(recorder, step);
    if (found !== "repeat" && step.kind !== "transaction") await recorder.start(step);
    return perform(step);
  }

  /** Throws unless a new step may start. */
  async #awaitTurn(recorder: Recorder, step: Step): Promise<void> {
    await this.#activity.until(() => recorder.hasVisitedAll || this.#failure !== undefined);
    if (this.#failure) throw this.#failure;
    recorder.checkAllVisited();
    const { state, steps } = recorder.journal;
    if (state !== "open" && (steps.size || step.kind !== "transaction")) {
      throw blocked("new", "the journal finished without it", step.name);
    }
  }

  async #call(step: Step, work: () => unknown): Promise<Outcome> {
    let result: string;
    try {
      result = await this.#work(step, work);
    } catch (cause) {
      const isUnsent = cause instanceof NothingSent && !isConsumed(cause);
      if (isUnsent && step.kind === "call_once") await this.#recorder?.withdraw(step);
      if (!isFinal(cause, step)) throw cause;
      const error = encodeError(cause, step.name, step);
      return this.#recorder?.fail(step, error) ?? { error };
    }
    return this.#recorder?.record(step, result) ?? { result };
  }

  async #transact(step: Step, work: (db: C) => unknown): Promise<Outcome> {
    if (!work.length) {
      warn(
        `the work of the step "${step.name}" does not take its transaction as a parameter; ` +
          "a later attempt would repeat a write through any other client",
      );
    }
    const recorder = this.#recorder;
    const body = async (db: C, run: Run): Promise<string> => {
      const perform = (): Promise<string> => this.#work(step, () => work(db));
      if (recorder) return recorder.within(run, step, perform);
      const result = await perform();
      // If the work swallowed an error, this fails, whereas COMMIT would silently roll back.
      await run(sql.NOW);
      return result;
    };
    try {
      const result = await this.#database.transact(recorder?.limit, body);
      recorder?.note(step, { result });
      return { result };
    } catch (thrown) {
      return this.#afterRollback(step, thrown);
    }
  }

  /** Records a transaction's final error, or notes that the request can still be rejected. */
  async #afterRollback(step: Step, thrown: unknown): Promise<Outcome> {
    const recorder = this.#recorder;
    const cause = thrown instanceof CommitError ? thrown.cause : thrown;
    const error = isFinal(cause, step) && encodeError(cause, step.name, step);
    const canReject = (): boolean =>
      !(thrown instanceof JournalError) &&
      this.#report.reached.size === 1 &&
      !recorder?.journal.steps.size;
    if (error && !recorder) return { error };
    if (error && recorder?.journal.state === "open") {
      try {
        return await recorder.fail(step, error);
      } catch (failure) {
        if (!isMissingColumn(failure) || !canReject()) throw failure;
      }
    }
    if (!canReject()) throw thrown;
    this.#fail(new Rejection(describe(step.name, cause), { cause }));
    if (!error) throw thrown;
    return { error };
  }

  /** Returns the stored form of the work's result. */
  async #work({ name, kind }: Step, work: () => unknown): Promise<string> {
    const isTransaction = kind === "transaction";
    this.#own?.verify?.reach("error", name);
    const value = await insideStep({ attempt: this, name, isTransaction }, work);
    this.#own?.verify?.reach("inside", name);
    try {
      return encodeResult(value, name);
    } catch (cause) {
      const reason = `its result cannot be recorded, so return plain data (${String(cause)})`;
      throw blocked("unrecordable", reason, name);
    }
  }
}

function isFinalStatus(status: number): boolean {
  return status < 500 && !TRANSIENT.includes(status);
}

function describe(name: string, error: unknown): string {
  return (
    `the step "${name}" has failed with ${classesOf(error)[0]?.name ?? "an error"}; ` +
    "if that proves that it had no effect, add it to the step's finalOn"
  );
}
