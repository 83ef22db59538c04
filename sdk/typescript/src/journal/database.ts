/** Runs the journal's statements through the application's database library. */

import { setTimeout as sleep } from "node:timers/promises";

import type { Adapter, Result } from "./adapter.js";
import { outsideSteps } from "./context.js";
import {
  bind,
  type Dialect,
  EARLY_COMMIT,
  EARLY_ROLLBACK,
  migrationAdvice,
  RESTORE_LIMITS,
} from "./dialect.js";
import { JournalError } from "./errors.js";
import { isDefinite, isMissingColumn } from "./sqlstate.js";
import * as sql from "./statements.js";
import { Watchdog } from "./watchdog.js";

/** These follow a call, whose outcome only this process knows. They are safe to repeat. */
const REPEATED = [sql.RECORD, sql.RESULT, sql.FAIL, sql.WITHDRAW];
const REPEAT_MS = 5000;

export type StepKind = "call" | "keyed_call" | "call_once" | "transaction" | "failed";

export interface StoredStep {
  kind: StepKind;
  result: string | null;
  ageMs: number;
  startedBy: string;
  sentKey?: string;
  error?: string;
}

export interface Loaded {
  holder: string | null;
  state: "open" | "finished" | "closed";
  began: bigint;
  since: bigint;
  digest: string;
  /** In the order in which they started. */
  steps: Map<string, StoredStep>;
}

type Row = Pick<Loaded, "holder" | "state" | "digest"> &
  Record<"began" | "since" | "agems" | "startedby", string> &
  Record<"name" | "result", string | null> & { kind: StepKind };
type Details = { name: string } & Record<"providerkey" | "error", string | null>;

/** Runs a statement in a transaction, and returns the number of rows that it changed. */
export type Run = (statement: string, values?: object) => Promise<number>;

/** `COMMIT` failed, perhaps on a deferred constraint. The cause is the library's error. */
export class CommitError extends JournalError {}

export class Database<C> {
  readonly dialect: Dialect;
  readonly #watchdog: Watchdog;

  constructor(
    private readonly adapter: Adapter<C>,
    private readonly idleTimeoutMs: number,
    poolTimeoutMs: number,
  ) {
    this.dialect = adapter.dialect;
    this.#watchdog = new Watchdog(adapter, poolTimeoutMs);
  }

  /** Returns the number of changed rows. If this rejects, `undo` runs after the statement ends. */
  async count(statement: string, values?: object, undo?: string): Promise<number> {
    let isSettled = false;
    const pending = this.#alone(statement, values).finally(() => (isSettled = true));
    try {
      return (await this.#watchdog.watch(pending)).rowCount ?? 0;
    } catch (error) {
      if (!undo) throw error;
      const undone = pending.finally(() => this.count(undo, values)).catch(() => undefined);
      if (isSettled) await undone;
      throw error;
    }
  }

  async rows<T>(statement: string, values?: object): Promise<T[]> {
    return (await this.#watchdog.watch(this.#alone(statement, values))).rows.map(normalize) as T[];
  }

  async load(key: string): Promise<Loaded | undefined> {
    const rows = await this.rows<Row>(sql.LOAD, { key });
    if (!rows.length) return undefined;
    const [{ holder, state, since, digest }] = rows;
    const began = BigInt(rows[0].began);
    const hasDetails = rows.some(({ kind }) => kind === "keyed_call" || kind === "failed");
    const found = hasDetails ? await this.rows<Details>(sql.DETAILS, { key, began }) : [];
    const details = new Map(found.map((it) => [it.name, it]));
    const steps: Loaded["steps"] = new Map();
    for (const { name, kind, result, agems, startedby } of rows) {
      if (name === null) continue;
      const { providerkey, error } = details.get(name) ?? {};
      const rest = { sentKey: providerkey ?? undefined, error: error ?? undefined };
      steps.set(name, { kind, result, ageMs: Number(agems), startedBy: startedby, ...rest });
    }
    return { holder, state, began, since: BigInt(since), digest, steps };
  }

  /**
   * Runs `work` in a transaction that begins with the statement `limit`. Throws the work's own
   * error, whatever the library makes of it, or else a `JournalError`.
   */
  async transact<T>(limit: string | undefined, work: (db: C, run: Run) => Promise<T>): Promise<T> {
    let outcome: Promise<T> | undefined;
    let [isOver, isAbandoned] = [false, false];
    let onBegun = (): void => undefined;
    const begun = new Promise<void>((resolve) => (onBegun = resolve));
    const body = async (db: C): Promise<void> => {
      if (isAbandoned || outcome) throw new JournalError("the transaction is no longer needed");
      const run: Run = async (statement, values) => {
        if (isOver) throw new JournalError("the transaction ended before its step");
        const all = { ...values, idle_ms: String(this.idleTimeoutMs) };
        return (await this.#query(statement, all, db)).rowCount ?? 0;
      };
      const limited = (): Promise<T> => this.#limited(limit, run, () => work(db, run));
      outcome = this.#watchdog.during(this.idleTimeoutMs, limited);
      onBegun();
      await outcome;
    };
    const ended = outsideSteps(async () => await this.adapter.transaction(body))
      .then(
        () => undefined,
        (cause: unknown) => ({ cause }),
      )
      .finally(() => (isOver = true));
    await this.#watchdog.watch(Promise.race([begun, ended])).finally(() => (isAbandoned = true));
    const failure = await ended;
    if (!outcome) throw this.#failed(failure?.cause);
    const value = await outcome;
    if (failure) throw new CommitError(`the commit failed: ${String(failure.cause)}`, failure);
    return value;
  }

  /**
   * MySQL's limits belong to the session. They must last as long as the locks, but a library
   * returns the connection as soon as it commits. So this ends the transaction itself, restores
   * the limits, and leaves an empty transaction to the library.
   */
  async #limited<T>(limit: string | undefined, run: Run, work: () => Promise<T>): Promise<T> {
    if (limit) await run(limit);
    if (!limit || this.dialect !== "mysql") return work();
    try {
      const value = await work();
      await run(EARLY_COMMIT);
      return value;
    } catch (error) {
      await run(EARLY_ROLLBACK).catch(() => undefined);
      throw error;
    } finally {
      await run(RESTORE_LIMITS).catch(() => undefined);
    }
  }

  async #alone(statement: string, values?: object): Promise<Result> {
    let deadline: number | undefined;
    for (let pause = 10; ; pause = Math.min(2 * pause, 200)) {
      try {
        return await outsideSteps(() => this.#query(statement, values));
      } catch (error) {
        deadline ??= performance.now() + REPEAT_MS;
        const isLate = performance.now() >= deadline;
        if (!REPEATED.includes(statement) || isDefinite(error) || isLate) throw error;
        await sleep(pause);
      }
    }
  }

  async #query(statement: string, values?: object, transaction?: C): Promise<Result> {
    try {
      return await this.adapter.query(...bind(this.dialect, statement, values), transaction);
    } catch (cause) {
      throw this.#failed(cause);
    }
  }

  #failed(cause: unknown): JournalError {
    if (cause instanceof JournalError) return cause;
    const reason = isMissingColumn(cause) ? migrationAdvice(this.dialect) : String(cause);
    return new JournalError(`the journal's database failed: ${reason}`, { cause });
  }
}

/**
 * Libraries can be set to rename columns, and differ in the types of their values. This returns
 * text under lowercase names without underscores.
 */
function normalize(row: Record<string, Uint8Array | string | number | bigint | null>): object {
  const entries = Object.entries(row).map(([name, value]) => {
    const text = (value instanceof Uint8Array ? Buffer.from(value) : value)?.toString() ?? null;
    return [name.replaceAll("_", "").toLowerCase(), text] as const;
  });
  return Object.fromEntries(entries);
}
