/** Runs the journal's statements through the application's database library. */

import { setTimeout as sleep } from "node:timers/promises";

import { type Adapter, type Batching, batchings, type Result, type Statement } from "./adapter.js";
import { outsideSteps } from "./context.js";
import { bind, type Dialect, migrationAdvice, orFailing, sharedDatabase } from "./dialect.js";
import { JournalError } from "./errors.js";
import { newId } from "./header.js";
import type { Answer, Host } from "./host.js";
import { refusesTimeline, withoutTemporaryFile } from "./identity.js";
import { inMysqlSession } from "./mysql.js";
import {
  isDefinite,
  isDivisionByZero,
  isMissingColumn,
  isMissingTable,
  lacksTemporaryFile,
} from "./sqlstate.js";
import * as sql from "./statements.js";
import type { TransactionOptions } from "./step.js";
import { Watchdog } from "./watchdog.js";
import type { Work } from "./work.js";

/** These follow a call, whose outcome only this process knows. They are safe to repeat. */
const REPEATED = [sql.RECORD, sql.RESULT, sql.FAIL, sql.WITHDRAW];
const REPEAT_MS = 5000;
/** A transaction with calls is idle for as long as its provider takes. */
const CALLS_IDLE_MS = 120_000;

export type StepKind = "call" | "keyed_call" | "call_once" | "transaction" | "read" | "failed";

export interface StoredStep {
  kind: StepKind;
  result: string | null;
  ageMs: number;
  startedBy: string;
  sentKey?: string;
  error?: string;
}

export interface Loaded {
  /** The rows which show that a call has written in its transaction. They are no steps. */
  writes?: string[];
  holder: string | null;
  state: "open" | "finished" | "closed";
  began: bigint;
  since: bigint;
  digest: string;
  /** In the order in which they started. */
  steps: Map<string, StoredStep>;
}

/** A database's identity, and its row for a journal key. */
export interface Location {
  id: string;
  row?: Pick<Loaded, "since" | "digest">;
}

type Row = Pick<Loaded, "holder" | "state" | "digest"> &
  Record<"began" | "since" | "agems" | "startedby", string> &
  Record<"name" | "result", string | null> & { kind: StepKind };
type IdentityRow = Record<"id" | "since" | "digest", string | null>;
type Details = { name: string } & Record<"providerkey" | "error", string | null>;

/** The statements that commit by themselves. */
export type Statements = Pick<Database<unknown>, "host" | "count" | "rows" | "load" | "locate">;

interface Plan extends Pick<TransactionOptions, "withCalls" | "isolation"> {
  /** The statement with which the transaction begins. */
  limit?: string;
  /** Promises that one of the journal's statements precedes the application's. */
  mayBatch?: boolean;
}

interface Conclusion {
  /** The statement that changed no row. The transaction must then be rolled back. */
  unchanged?: string;
  /** The step's stored kind, if the database has confirmed the commit already. */
  kind?: StepKind;
}

/** Runs a statement in a transaction, and returns the number of rows that it changed. */
type Run = (statement: string, values?: object) => Promise<number>;

export interface Session {
  run: Run;
  /** Runs a step's first statement and then `guards`. Returns the count of the first one's rows. */
  start(statement: string, values: object, guards: string[]): Promise<number>;
  /** Runs a step's last statements, which must each change a row, and `unguards`. It may commit. */
  conclude(statements: string[], values: object, unguards: string[]): Promise<Conclusion>;
}

/** `COMMIT` failed, perhaps on a deferred constraint. The cause is the library's error. */
export class CommitError extends JournalError {
  constructor(cause: unknown) {
    super(`the commit failed: ${String(cause)}`, { cause });
  }
}

export class Database<C> {
  readonly dialect: Dialect;
  readonly #watchdog: Watchdog;

  constructor(
    readonly host: Host,
    private readonly adapter: Adapter<C>,
    private readonly idleTimeoutMs: number,
    poolTimeoutMs: number,
  ) {
    this.dialect = adapter.dialect;
    this.#watchdog = new Watchdog(adapter, poolTimeoutMs);
  }

  get afterCommitHooks(): string[] {
    return this.adapter.afterCommitHooks?.() ?? [];
  }

  get hasCommitHooks(): boolean {
    return this.adapter.hasCommitHooks?.() ?? false;
  }

  get lendsConnections(): boolean {
    return this.adapter.lendsConnections ?? false;
  }

  wrote(call: Work): Answer {
    return this.host.wrote(call, this.adapter);
  }

  /** Returns the number of changed rows. If this rejects, `undo` runs after the statement ends. */
  async count(statement: string, values?: object, undo?: string): Promise<number> {
    let isSettled = false;
    const shared = sharedDatabase(statement, values);
    const pending = this.#alone(statement, values, shared).finally(() => (isSettled = true));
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

  async identify(): Promise<string> {
    return (await this.#readIdentity(sql.IDENTIFY)).id;
  }

  /** This is one statement, because a failover can come between two. */
  async locate(key: string): Promise<Location> {
    const { id, since, digest } = await this.#readIdentity(sql.LOCATE, key);
    return { id, row: since && digest ? { since: BigInt(since), digest } : undefined };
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
    const writes: string[] = [];
    for (const { name, kind, result, agems, startedby } of rows) {
      if (name === null) continue;
      if ((kind as string) === "writes") {
        writes.push(name);
        continue;
      }
      const { providerkey, error } = details.get(name) ?? {};
      const rest = { sentKey: providerkey ?? undefined, error: error ?? undefined };
      steps.set(name, { kind, result, ageMs: Number(agems), startedBy: startedby, ...rest });
    }
    return { holder, state, began, since: BigInt(since), digest, steps, writes };
  }

  /**
   * Runs `work` in a transaction. Throws the work's own error, whatever the library makes of it, or
   * else a `JournalError`.
   */
  async transact<T>(plan: Plan, work: (db: C, session: Session) => Promise<T>): Promise<T> {
    const batching = plan.mayBatch ? (batchings.get(this.adapter) as Batching<C>) : undefined;
    const idleMs = Math.max(this.idleTimeoutMs, plan.withCalls ? CALLS_IDLE_MS : 0);
    let outcome: Promise<T> | undefined;
    let isOver = false;
    let isAbandoned = false;
    let onBegun = (): void => undefined;
    const begun = new Promise<void>((resolve) => (onBegun = resolve));

    const body = async (db: C): Promise<void> => {
      if (isAbandoned || outcome) throw new JournalError("the transaction is no longer needed");
      const run: Run = async (statement, values) => {
        if (isOver) throw new JournalError("the transaction ended before its step");
        const all = { ...values, idle_ms: String(idleMs) };
        return (await this.#query(statement, all, db)).rowCount ?? 0;
      };
      const start: Session["start"] = async (statement, values, guards) => {
        if (batching && guards.length) {
          const all = { ...values, idle_ms: String(idleMs) };
          return this.#startWith(batching, [statement, ...guards], all, db);
        }
        const count = await run(statement, values);
        for (const guard of guards) await run(guard);
        return count;
      };
      const conclude: Session["conclude"] = async (statements, values, unguards) => {
        if (batching) return this.#commitWith(batching, statements, unguards, values, db);
        for (const statement of statements) {
          if (!(await run(statement, values))) return { unchanged: statement };
        }
        for (const unguard of unguards) await run(unguard);
        return {};
      };
      const session = { run, start, conclude };
      const timed = (): Promise<T> => within(this.adapter.workTimeoutMs, work(db, session));
      outcome = this.#watchdog.during(idleMs, () => this.#limited(plan, run, timed));
      onBegun();
      await outcome;
    };
    const ended = outsideSteps(async () => await (batching ?? this.adapter).transaction(body))
      .then(
        () => undefined,
        (cause: unknown) => ({ cause }),
      )
      .finally(() => (isOver = true));
    await this.#watchdog.watch(Promise.race([begun, ended])).finally(() => (isAbandoned = true));
    const failure = await ended;
    if (!outcome) throw this.#failed(failure?.cause);
    const value = await outcome;
    if (failure) throw new CommitError(failure.cause);
    return value;
  }

  /** A failover changes the identity, so it is never cached. */
  async #readIdentity(statement: string, key?: string): Promise<IdentityRow & { id: string }> {
    const read = async (): Promise<IdentityRow> => {
      const [row] = await this.rows<IdentityRow>(statement, { key }).catch((error: unknown) => {
        if (!refusesTimeline(error)) throw error;
        return this.rows<IdentityRow>(statement, { key, form: "short" });
      });
      return row;
    };

    let row = await read();
    if (row.id === null) row = await this.count(sql.ENROLL, { attempt: newId() }).then(read);
    if (row.id === null) throw new JournalError("oncegate_database has no row; is this a replica?");
    return { ...row, id: row.id };
  }

  async #startWith(
    batching: Batching<C>,
    statements: string[],
    values: object,
    db: C,
  ): Promise<number> {
    const bound = statements.map((statement) => bind(this.dialect, statement, values));
    const [first] = await batching.send(bound, db).catch((cause: unknown) => {
      throw this.#failed(cause);
    });
    return first.rowCount ?? 0;
  }

  async #commitWith(
    batching: Batching<C>,
    statements: string[],
    unguards: string[],
    values: object,
    db: C,
  ): Promise<Conclusion> {
    const sent = [...statements.map(orFailing), ...unguards];
    const bound = sent.map((statement) => bind(this.dialect, statement, values));
    const { results, error } = await batching.commit(bound, db);
    if (error) {
      if (results.length === sent.length) throw new CommitError(error);
      if (isDivisionByZero(this.host, error)) return { unchanged: statements[results.length] };
      throw this.#failed(error);
    }

    const record = results[statements.length - 1];
    const [kind] = Object.values(record.rows[0] as Record<string, StepKind>);
    return results[sent.length].command === "COMMIT" ? { kind } : {};
  }

  async #limited<T>({ limit, isolation }: Plan, run: Run, work: () => Promise<T>): Promise<T> {
    const isolate = isolation && `SET TRANSACTION ISOLATION LEVEL ${isolation}`;
    if (limit && this.dialect === "mysql") return inMysqlSession(run, limit, isolate, work);
    if (isolate) await run(isolate);
    if (limit) await run(limit);
    return work();
  }

  async #alone(statement: string, values?: object, shared?: string): Promise<Result> {
    let deadline: number | undefined;
    for (let pause = 10; ; pause = Math.min(2 * pause, 200)) {
      try {
        return await outsideSteps(() => this.#commit(statement, values, shared));
      } catch (error) {
        deadline ??= performance.now() + REPEAT_MS;
        const isLate = performance.now() >= deadline;
        if (!REPEATED.includes(statement) || isDefinite(this.host, error) || isLate) throw error;
        await sleep(pause);
      }
    }
  }

  #commit(statement: string, values?: object, shared?: string): Promise<Result> {
    const batching = batchings.get(this.adapter);
    if (!shared || !batching) return this.#query(statement, values);
    return batching.share(bind(this.dialect, statement, values), shared).catch((cause: unknown) => {
      throw this.#failed(cause);
    });
  }

  async #query(statement: string, values?: object, transaction?: C): Promise<Result> {
    try {
      return await this.#send(bind(this.dialect, statement, values), transaction);
    } catch (cause) {
      throw this.#failed(cause);
    }
  }

  async #send({ text, values }: Statement, transaction?: C): Promise<Result> {
    try {
      return await this.adapter.query(text, values, transaction);
    } catch (error) {
      const substitute = withoutTemporaryFile(text);
      if (substitute === text || !lacksTemporaryFile(this.host, error)) throw error;
      return this.adapter.query(substitute, values, transaction);
    }
  }

  #failed(cause: unknown): JournalError {
    if (cause instanceof JournalError) return cause;
    const { host, dialect } = this;
    const reason = isMissingColumn(host, cause) ? migrationAdvice(dialect) : String(cause);
    const advice = isMissingTable(host, cause) ? "; call createTables, or migrate to schema()" : "";
    return new JournalError(`the journal's database failed: ${reason}${advice}`, { cause });
  }
}

function within<T>(limitMs: number | undefined, work: Promise<T>): Promise<T> {
  if (limitMs === undefined) return work;
  let timer: NodeJS.Timeout;
  const late = new Promise<never>((_, reject) => {
    const message = `the transaction has exceeded its timeout of ${limitMs} ms`;
    timer = setTimeout(() => reject(new JournalError(message)), limitMs);
  });
  return Promise.race([work, late]).finally(() => clearTimeout(timer));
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
