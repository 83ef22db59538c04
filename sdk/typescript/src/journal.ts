/** A journal of steps in PostgreSQL or MySQL, for operations with `on_unknown = "resume"`. */

import type { ServerResponse } from "node:http";

import { holdResponse } from "./buffering.js";
import type { ErrorClass } from "./failures.js";
import type { Adapter } from "./journal/adapter.js";
import { type Connection, pgAdapter, type Pool } from "./journal/adapters/drivers.js";
import { Attempt, type Settings } from "./journal/attempt.js";
import { Database, type Loaded, type StepKind } from "./journal/database.js";
import { JournalError } from "./journal/errors.js";
import { checkRules } from "./journal/final.js";
import { identify, providerKey } from "./journal/header.js";
import * as sql from "./journal/statements.js";
import { createTables } from "./journal/tables.js";
import { encodeResult } from "./journal/values.js";
import type { Json } from "./json.js";
import { attemptSlots, type Grant, JOURNAL } from "./lease.js";

export type { Adapter, Attempt, Connection, Pool };
export { mysql2Adapter, postgresAdapter } from "./journal/adapters/drivers.js";
export { drizzleAdapter } from "./journal/adapters/drizzle.js";
export { knexAdapter } from "./journal/adapters/knex.js";
export { prismaAdapter } from "./journal/adapters/prisma.js";
export { typeormAdapter } from "./journal/adapters/typeorm.js";
export type { CallOptions } from "./journal/attempt.js";
export { type Dialect, schema } from "./journal/dialect.js";
export { BlockedError, JournalError, SupersededError } from "./journal/errors.js";
export type { StepOptions } from "./journal/final.js";
export { isConstraintViolation } from "./journal/sqlstate.js";
export { SCHEMA } from "./journal/statements.js";

export interface JournalOptions {
  /**
   * How long a transaction step may pause between statements before the database ends it, so that
   * another attempt can take over; 10 s by default.
   */
  idleTimeoutMs?: number;
  /** How long a statement waits for a pool that makes no progress at all; 5 s by default. */
  poolTimeoutMs?: number;
  /** The `errorClasses` of every step. */
  errorClasses?: readonly ErrorClass[];
  /**
   * Operators see the steps of an unfinished request, with provider keys and the types of errors.
   * This adds the beginnings of results and error messages, which the cluster stores.
   */
  reportDetails?: boolean;
}

/** The journal of one request. */
export interface JournalRecord {
  state: Loaded["state"];
  /** In the order in which they started. Without `result` or `error`, the outcome is unknown. */
  steps: {
    name: string;
    kind: StepKind;
    ageMs: number;
    providerKey?: string;
    result?: Json;
    error?: Json;
  }[];
}

const begun = new WeakSet<ServerResponse>();

/**
 * Records a handler's steps, so that its request can run again after a crash without repeating an
 * effect. It needs no access to the cluster. The methods for operators name a request by the whole
 * value of its `Idempotency-Journal` header, or only by the key in it.
 */
export class Journal<C = Connection> {
  readonly #database: Database<C>;
  readonly #settings: Settings;

  /** Takes a `Pool` of `pg`, or an adapter such as `prismaAdapter(prisma)`. */
  constructor(source: Pool<C> | Adapter<C>, options: JournalOptions = {}) {
    const { idleTimeoutMs = 10_000, poolTimeoutMs = 5000, errorClasses = [] } = options;
    for (const [name, value] of Object.entries({ idleTimeoutMs, poolTimeoutMs })) {
      if (!Number.isInteger(value) || value < 1) {
        throw new TypeError(`${name} must be a positive integer`);
      }
    }
    checkRules({ errorClasses });
    this.#database = new Database(adapterOf(source), idleTimeoutMs, poolTimeoutMs);
    this.#settings = { errorClasses, reportDetails: options.reportDetails === true };
  }

  /**
   * Begins an attempt, given a handler's response or a worker's grant. Call it after
   * authentication. The attempt finishes when the response or the work ends. If the request has no
   * journal, the attempt runs its steps and records nothing.
   */
  async begin(target: ServerResponse | Grant): Promise<Attempt<C>> {
    if ("req" in target) return this.#beginResponse(target);
    const slot = attemptSlots.get(target);
    if (!slot || slot.attempt) {
      throw new JournalError("begin takes a response or the grant of running work, and only once");
    }
    return (slot.attempt = this.#attempt(target.journal)).begin();
  }

  /**
   * Begins an attempt from the request's `Idempotency-Journal` header, in a server that has no
   * Node.js responses. Every response then needs the header that `finish` returns, or the
   * `marker` of the error that this throws.
   */
  beginHeader(header: string | null | undefined): Promise<Attempt<C>> {
    const attempt = this.#attempt(header ?? undefined);
    return attempt.begin().catch(async (error: JournalError) => {
      throw Object.assign(error, { marker: await attempt.finish(500) });
    });
  }

  /** Creates the tables, or adds the columns that they lack. Replicas may call it together. */
  createTables(): Promise<void> {
    return createTables(this.#database);
  }

  /** Deletes the finished and closed journals whose retention has passed, and counts them. */
  async prune(): Promise<number> {
    const [{ now }] = await this.#database.rows<{ now: string }>(sql.NOW);
    for (let total = 0; ; ) {
      const deleted = await this.#database.count(sql.PRUNE, { now: BigInt(now) });
      if (!deleted) return total;
      total += deleted;
    }
  }

  /** Returns a request's journal, if it has one. */
  async inspect(request: string): Promise<JournalRecord | undefined> {
    const key = keyOf(request);
    const found = await this.#database.load(key);
    if (!found) return undefined;
    const steps = [...found.steps].map(([name, { kind, ageMs, result, error, sentKey }]) => ({
      name,
      kind,
      ageMs,
      providerKey: kind === "call" ? providerKey(key, found.began, name) : sentKey,
      result: result === null ? undefined : (JSON.parse(result) as Json),
      error: result === null && error ? (JSON.parse(error) as Json) : undefined,
    }));
    return { state: found.state, steps };
  }

  /**
   * Stops every attempt of a request from starting a step or finishing. Given the whole header
   * value, it also stops a handler that has not created its journal yet.
   */
  async close(request: string): Promise<void> {
    const isHeader = request.startsWith('"');
    const values = isHeader ? identify(request) : await this.#existing(request);
    for (const statement of isHeader ? [sql.CREATE, sql.REPLACE, sql.CLOSE] : [sql.CLOSE]) {
      await this.#database.count(statement, values);
    }
  }

  /** Lets the next attempt continue a closed journal. */
  async reopen(request: string): Promise<void> {
    await this.#database.count(sql.REOPEN, await this.#existing(request));
  }

  /** Records the result of a blocked step that took effect. The journal must be closed. */
  async resolve(request: string, step: string, result: unknown): Promise<void> {
    await this.#repair(request, sql.RECORD, step, encodeResult(result, step));
  }

  /**
   * Forgets a blocked step that had no effect, so that the next attempt makes the call. The journal
   * must be closed, and the process that started the step must have ended.
   */
  async discard(request: string, step: string): Promise<void> {
    await this.#repair(request, sql.DISCARD, step);
  }

  #attempt(header?: string): Attempt<C> {
    return new Attempt(this.#database, this.#settings, header);
  }

  #beginResponse(res: ServerResponse): Promise<Attempt<C>> {
    if (res.headersSent || begun.has(res)) {
      throw new JournalError("the request already has an attempt or a response");
    }
    begun.add(res);
    const header = res.req.headers[JOURNAL]?.toString();
    const attempt = this.#attempt(header);
    if (header !== undefined) mark(res, attempt).catch((error: Error) => res.destroy(error));
    else res.once?.("finish", () => attempt.review(res.statusCode));
    return attempt.begin();
  }

  async #existing(request: string): Promise<Loaded & { key: string }> {
    const key = keyOf(request);
    const found = await this.#database.load(key);
    if (!found) throw new JournalError(`there is no journal for ${JSON.stringify(key)}`);
    return { ...found, key };
  }

  async #repair(request: string, statement: string, name: string, result?: string): Promise<void> {
    const { state, key, began } = await this.#existing(request);
    if (state !== "closed") throw new JournalError(`the journal is ${state}, but must be closed`);
    if (!(await this.#database.count(statement, { key, began, name, result }))) {
      throw new JournalError(`the step ${JSON.stringify(name)} has not started, or has a result`);
    }
  }
}

function adapterOf<C>(source: Pool<C> | Adapter<C>): Adapter<C> {
  const { dialect, transaction, connect } = Object(source) as Record<string, unknown>;
  const hasDialect = dialect === "postgresql" || dialect === "mysql";
  if (hasDialect && typeof transaction === "function") return source as Adapter<C>;
  if (typeof connect === "function") return pgAdapter(source as Pool) as Adapter<C>;
  throw new TypeError("a journal needs a pool of pg, or an adapter such as prismaAdapter(prisma)");
}

function keyOf(request: string): string {
  return request.startsWith('"') ? identify(request).key : request;
}

/** Withholds the response, whether a handler or an error page writes it, to add the marker. */
async function mark(res: ServerResponse, attempt: Pick<Attempt, "finish">): Promise<void> {
  const held = holdResponse(res);
  const { status = 500, headers = [] } = (await held.response) ?? {};
  const isUndecided = /^\s*(retryable|unknown)/i.test(String(res.getHeader("idempotency-outcome")));
  const marker = (await attempt.finish(isUndecided ? 500 : status)) ?? "incomplete";
  held.forward([...headers.filter(([name]) => name !== JOURNAL), [JOURNAL, marker]]);
}
