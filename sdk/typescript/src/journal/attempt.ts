/** The steps of one attempt, and its marker. */

import { randomUUID } from "node:crypto";

import { consume, isConsumed, NothingSent } from "../errors.js";
import type { Jsonified } from "../json.js";
import type { Ending } from "../lease.js";
import { type Connection, type Database, encodeResult, run, type StepKind } from "./database.js";
import { JournalError, STEP_NAME } from "./errors.js";
import { Recorder } from "./recorder.js";
import * as sql from "./statements.js";

/** The statuses below 500 after which a client sends its request again. */
const TRANSIENT = [307, 308, 401, 407, 408, 421, 425, 429];

/**
 * One execution of a request. Await each step before the next. A step returns the JSON form of its
 * recorded result. Once a step has thrown, the attempt runs no other and cannot finish.
 */
export class Attempt<C extends Connection = Connection> {
  readonly #database: Database<C>;
  readonly #header?: string;
  readonly #visited = new Set<string>();
  #recorder?: Recorder;
  #failure?: JournalError;
  #isBusy = false;
  #ending?: Promise<Ending>;

  /** @internal */
  constructor(database: Database<C>, header?: string) {
    this.#database = database;
    this.#header = header;
  }

  /**
   * Calls a provider that has idempotency keys, with a key that is the same in every attempt. An
   * exception is no result, so return a decline as a value. A request without a journal uses
   * `fallbackKey`, or else a random key.
   */
  call<T>(
    name: string,
    work: (key: string) => T | Promise<T>,
    options: { fallbackKey?: string } = {},
  ): Promise<Jsonified<T>> {
    return this.#step(name, "call", () => {
      const key = this.#recorder?.providerKey(name) ?? options.fallbackKey ?? randomUUID();
      const perform = async (): Promise<string> => encodeResult(await work(key));
      return this.#recorder?.call(name, "call", perform) ?? perform();
    });
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * result, later ones throw `BlockedError`, unless `work` threw `NothingSent`.
   */
  callOnce<T>(name: string, work: () => T | Promise<T>): Promise<Jsonified<T>> {
    const perform = async (): Promise<string> => {
      try {
        return encodeResult(await work());
      } catch (error) {
        const isUnsent = error instanceof NothingSent && !isConsumed(error);
        if (isUnsent) await this.#recorder?.withdraw(name);
        throw error;
      }
    };
    const kind = "call_once";
    return this.#step(name, kind, () => this.#recorder?.call(name, kind, perform) ?? perform());
  }

  /**
   * Commits the statements of `work` together with its result. It must use only the given
   * connection, and must not commit, roll back or release it.
   */
  transaction<T>(name: string, work: (db: C) => T | Promise<T>): Promise<Jsonified<T>> {
    return this.#step(name, "transaction", () =>
      this.#database.transact(async (connection) => {
        const perform = async (): Promise<string> => encodeResult(await work(connection));
        if (this.#recorder) return this.#recorder.within(connection, name, perform);
        const result = await perform();
        // If the work swallowed an error, this fails, whereas COMMIT would silently roll back.
        await run(connection, sql.NOW);
        return result;
      }),
    );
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
    const header = this.#header;
    if (header === undefined) return this;
    await this.#exclusively(async () => {
      this.#recorder = await Recorder.open(this.#database, header);
    });
    return this;
  }

  /** @internal */
  end(status: number): Promise<Ending> {
    return (this.#ending ??= this.#end(status));
  }

  async #end(status: number): Promise<Ending> {
    if (this.#header === undefined) return {};
    await this.#exclusively(async () => {
      const isFinal = status < 500 && !TRANSIENT.includes(status);
      if (!isFinal) throw new JournalError("the handler has failed");
      await this.#recorder?.finish(this.#visited);
    }).catch(() => undefined);
    return { marker: this.#failure?.marker ?? "complete", failure: this.#failure };
  }

  #step<T>(name: string, kind: StepKind, perform: () => Promise<string>): Promise<T> {
    return this.#exclusively(async () => {
      const subject = `the step name ${JSON.stringify(name)}`;
      if (typeof name !== "string" || !STEP_NAME.test(name)) {
        const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes";
        throw new JournalError(`${subject} must have ${rule}`);
      }
      if (this.#visited.has(name)) throw new JournalError(`${subject} is used twice`);
      this.#visited.add(name);
      const recorded = await this.#recorder?.visit(name, kind, this.#visited);
      return JSON.parse(recorded ?? (await perform())) as T;
    });
  }

  /** Runs one action at a time. An exception fails the attempt. */
  async #exclusively<T>(action: () => Promise<T>): Promise<T> {
    if (this.#ending) {
      this.#failure ??= new JournalError("the attempt has ended; run every step before responding");
    }
    if (this.#isBusy) this.#failure ??= new JournalError("a step is still running; await it");
    if (this.#failure) throw this.#failure;
    this.#isBusy = true;
    try {
      return await action();
    } catch (cause) {
      // A step that sent nothing says nothing about the request's other steps.
      consume(cause);
      this.#failure ??=
        cause instanceof JournalError ? cause : new JournalError("a step has failed", { cause });
      throw cause;
    } finally {
      this.#isBusy = false;
    }
  }
}
