/** The statements that commit a transaction step together with its result. */

import { createHash } from "node:crypto";

import type { Database, Session, StepKind } from "./database.js";
import { NO_LIMIT, withLimit, withProof } from "./dialect.js";
import { asHolder, blocked, JournalError } from "./errors.js";
import { type Recorder, startOf } from "./recorder.js";
import { isRefusedCommit } from "./sqlstate.js";
import * as sql from "./statements.js";
import { endedByWork, type Work } from "./work.js";

/** Runs the step's work, and returns the stored form of its result. */
type Perform<C> = (db: C) => Promise<string>;

/** Runs the transaction of a request that has no journal. */
export function commitUnrecorded<C>(
  database: Database<C>,
  { step }: Work,
  perform: Perform<C>,
): Promise<string> {
  const noLimit = database.dialect === "mysql" ? NO_LIMIT : undefined;
  const limit = step.withCalls ? sql.LIMIT : noLimit;
  return database.transact({ ...step, limit }, async (db, session) => {
    const result = await perform(db);
    // If the work swallowed an error, this fails, whereas COMMIT would silently roll back.
    await session.run(sql.NOW);
    return result;
  });
}

/** A mark that owns itself satisfies its foreign key, so the work may check constraints early. */
function selfContained(text: string): { mark: string; owner: string } {
  const mark = createHash("sha256").update(text).digest("hex");
  return { mark, owner: mark };
}

export class RecordedTransaction<C> {
  readonly #values: object;
  readonly #isPostgres: boolean;
  /** Whether a cursor makes PostgreSQL refuse a commit by the work. */
  readonly #isGuarded: boolean;
  /** Whether PostgreSQL is asked to prove that the work wrote nothing. */
  readonly #isProving: boolean;
  /** The result waits for after-commit hooks, so that a later attempt blocks if one was lost. */
  readonly #isDeferred: boolean;
  #confirmedKind?: StepKind;

  constructor(
    private readonly database: Database<C>,
    private readonly recorder: Recorder,
    private readonly work: Work,
  ) {
    this.#isPostgres = database.dialect === "postgresql";
    this.#isGuarded = this.#isPostgres && work.step.withCalls === true;

    const values = recorder.valuesOf(work.step);
    this.#values = this.#isGuarded ? { ...values, ...selfContained(values.mark) } : values;
    this.#isProving = this.#isPostgres && recorder.needsProof && !database.hasCommitHooks;
    this.#isDeferred = database.afterCommitHooks.length > 0;
  }

  /** Returns the result once it is known to be committed. */
  async commit(perform: Perform<C>): Promise<string> {
    const { step } = this.work;
    const isOpen = this.recorder.journal.state === "open";
    const hasStart = isOpen || step.withCalls;
    const limit = this.#isPostgres && hasStart ? undefined : sql.LIMIT;

    const body = async (db: C, session: Session): Promise<string> => {
      if (hasStart) await this.#start(session);
      const result = await perform(db);
      if (!isOpen) throw blocked("new", "an earlier attempt rejected the request", step.name);
      await this.#record(session, this.#isDeferred ? null : result);
      return result;
    };
    const result = await this.database
      .transact({ ...step, limit, mayBatch: true }, body)
      .catch((error: unknown) => this.#explain(error));

    const kind = this.#confirmedKind ?? (await this.#confirm());
    this.recorder.note(step, { result: this.#isDeferred ? null : result, kind });
    return this.#isDeferred ? (await this.recorder.record(step, result)).result : result;
  }

  /** A step with calls only leaves a mark, because they need the lock that `start` takes. */
  async #start(session: Session): Promise<void> {
    const { step } = this.work;
    const plain = step.withCalls ? sql.MARK : startOf(step);
    const statement = this.#isPostgres ? withLimit(plain, this.#isProving) : plain;
    const guards = this.#isGuarded ? [sql.GUARD] : [];
    const inserted = await session.start(statement, this.#values, guards);
    if (!inserted && step.withCalls) throw endedByWork(step.name);
    asHolder(inserted);

    // MySQL cannot refuse a commit by the work, and a newer attempt may have finished this step.
    if (step.withCalls && !this.#isPostgres) await this.recorder.checkHolder();
  }

  async #record(session: Session, result: string | null): Promise<void> {
    const { step, hasOutsideEffect } = this.work;
    const plain = step.withCalls ? sql.FENCE : sql.RECORD;
    const mayBeRead = this.#isProving && this.recorder.needsProof && !hasOutsideEffect;
    const last = mayBeRead ? withProof(plain) : plain;

    const statements = step.withCalls ? [sql.UNMARK, last] : [last];
    const values = { ...this.#values, result };
    const unguards = this.#isGuarded ? [sql.UNGUARD] : [];
    const { unchanged, kind } = await session.conclude(statements, values, unguards);
    if (unchanged === sql.UNMARK) throw endedByWork(step.name);
    if (unchanged && !step.withCalls) throw this.#rolledBack();
    asHolder(!unchanged);
    this.#confirmedKind = kind;
  }

  /** PostgreSQL answers the COMMIT of a failed transaction without an error. */
  async #confirm(): Promise<StepKind> {
    if (!this.#isPostgres) return "transaction";
    const [row] = await this.database.rows<{ kind: StepKind }>(sql.CONFIRM, this.#values);
    if (!row) throw this.#rolledBack();
    return row.kind;
  }

  /** If the work has committed by itself, its error does not mean that nothing was written. */
  async #explain(error: unknown): Promise<never> {
    const { name, withCalls } = this.work.step;
    if (!withCalls || error instanceof JournalError) throw error;
    const hasCommitted = this.#isPostgres
      ? isRefusedCommit(this.database.host, error)
      : (await this.database.rows(sql.LEFT_MARK, this.#values)).length > 0;
    throw hasCommitted ? endedByWork(name) : error;
  }

  #rolledBack(): JournalError {
    return new JournalError(`the transaction of the step "${this.work.step.name}" was rolled back`);
  }
}
