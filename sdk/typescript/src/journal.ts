/** A journal of steps in PostgreSQL or MySQL, for operations with `on_unknown = "resume"`. */

import type { ServerResponse } from "node:http";

import { type Adapter, callPools, type Connection, type Pool } from "./journal/core/adapter.js";
import { findAttempt } from "./journal/core/ambient.js";
import { Attempt } from "./journal/core/attempt.js";
import { currentScope } from "./journal/core/context.js";
import { Database, type Loaded, type StepKind } from "./journal/core/database.js";
import { JournalError } from "./journal/core/errors.js";
import { identify, providerKey } from "./journal/core/header.js";
import * as sql from "./journal/core/statements.js";
import type { Settings } from "./journal/core/step.js";
import { createTables } from "./journal/core/tables.js";
import { encodeResult } from "./journal/core/values.js";
import { announceBeginning, noteBeginning, noteHeader } from "./journal/hosts/context.js";
import { HOST } from "./journal/hosts/libraries.js";
import { pgAdapter } from "./journal/hosts/pg.js";
import { mark } from "./journal/hosts/server.js";
import type { Json } from "./json.js";
import type { Grant } from "./lease.js";
import { isRequired, jobScopes, JOURNAL, type Scope, scopeOf } from "./scope.js";

export type { Adapter, Attempt, Connection, Pool };
export { drizzleAdapter } from "./journal/hosts/drizzle.js";
export { knexAdapter } from "./journal/hosts/knex.js";
export { mysql2Adapter } from "./journal/hosts/mysql2.js";
export { postgresAdapter } from "./journal/hosts/postgres.js";
export { prismaAdapter } from "./journal/hosts/prisma.js";
export { typeormAdapter } from "./journal/hosts/typeorm.js";
export { vendureAdapter } from "./journal/hosts/vendure.js";
export { unrecorded } from "./journal/hosts/context.js";
export { type Dialect, schema } from "./journal/core/dialect.js";
export { BlockedError, JournalError, SupersededError } from "./journal/core/errors.js";
export { type ServerOptions, withJournal } from "./journal/hosts/server.js";
export { isConstraintViolation } from "./journal/hosts/wrapped-errors.js";
export { SCHEMA } from "./journal/core/statements.js";
export type {
  CallOnceOptions,
  CallOptions,
  StepOptions,
  TransactionOptions,
} from "./journal/core/step.js";

export interface JournalOptions {
  /**
   * A second pool or adapter for the same database, which transactions `withCalls` need. It records
   * their calls while they hold the first pool's connections. A few connections are enough.
   * On PostgreSQL, the adapters for TypeORM and Vendure bring their own.
   */
  callPool?: Pool<unknown> | Adapter<unknown>;
  /**
   * How long a transaction step may pause between statements before the database ends it, so that
   * another attempt can take over; 10 s by default. A step with calls gets at least two minutes.
   */
  idleTimeoutMs?: number;
  /** How long a statement waits for a pool that makes no progress at all; 5 s by default. */
  poolTimeoutMs?: number;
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
    kind: Exclude<StepKind, "read">;
    ageMs: number;
    providerKey?: string;
    result?: Json;
    error?: Json;
  }[];
}

/**
 * Returns the attempt of the request or job in which the caller runs. It throws if that has a
 * journal but has not begun. Anywhere else, it returns an attempt that records nothing, and whose
 * transactions use `journal`. An HTTP server needs `withJournal` or the idempotency middleware.
 * Once the process has received a journal, code that has no attempt needs `unrecorded`.
 */
export function currentAttempt<C = unknown>(journal?: Journal<C>): Attempt<C> {
  return findAttempt<C>(HOST) ?? journal?.unrecorded() ?? new Attempt({ host: HOST });
}

/**
 * Records a handler's steps, so that its request can run again after a crash without repeating an
 * effect. It needs no access to the cluster. The methods for operators name a request by the whole
 * value of its `Idempotency-Journal` header, or only by the key in it.
 */
export class Journal<C = Connection> {
  readonly #database: Database<C>;
  readonly #settings: Settings<C>;

  /** Takes a `Pool` of `pg`, or an adapter such as `prismaAdapter(prisma)`. */
  constructor(source: Pool<C> | Adapter<C>, options: JournalOptions = {}) {
    const { idleTimeoutMs = 10_000, poolTimeoutMs = 5000 } = options;
    for (const [name, value] of Object.entries({ idleTimeoutMs, poolTimeoutMs })) {
      if (!Number.isInteger(value) || value < 1) {
        throw new TypeError(`${name} must be a positive integer`);
      }
    }
    this.#database = new Database(HOST, adapterOf(source), idleTimeoutMs, poolTimeoutMs);

    const { callPool = callPools.get(source), reportDetails } = options;
    const callDatabase =
      callPool && new Database(HOST, adapterOf(callPool), idleTimeoutMs, poolTimeoutMs);
    if (callDatabase && (callPool === source || callDatabase.dialect !== this.#database.dialect)) {
      throw new TypeError("callPool must be a second pool for the journal's database");
    }
    const database = this.#database;
    this.#settings = { host: HOST, database, callDatabase, reportDetails };
  }

  /**
   * Begins an attempt, given a handler's response or a worker's grant. Call it after
   * authentication. The attempt finishes when the response or the work ends. If the request has no
   * journal, the attempt runs its steps and records nothing.
   */
  async begin(target: ServerResponse | Grant): Promise<Attempt<C>> {
    if ("req" in target) return this.#beginResponse(target);
    const scope = jobScopes.get(target);
    if (!scope || scope.attempt) {
      throw new JournalError("begin takes a response or the grant of running work, and only once");
    }
    return this.#attempt(scope, target.journal).begin();
  }

  /**
   * Begins an attempt from the request's `Idempotency-Journal` header, in a server that has no
   * Node.js responses. Every response then needs the header that `finish` returns, or the
   * `marker` of the error that this throws.
   */
  async beginHeader(header: string | null | undefined): Promise<Attempt<C>> {
    const value = header ?? undefined;
    const current = currentScope();
    const scope = value !== undefined && current?.header === value ? current : undefined;
    // Otherwise, an error page could say that this attempt has not begun.
    if (!scope && value !== undefined && !announceBeginning(value)) {
      throw new JournalError("beginHeader must run in its request's asynchronous context");
    }

    const attempt = this.#attempt(scope ?? {}, value);
    return attempt.begin().catch(async (error: JournalError) => {
      throw Object.assign(error, { marker: await attempt.finish(500) });
    });
  }

  /** @internal */
  unrecorded(): Attempt<C> {
    return new Attempt(this.#settings);
  }

  /** Returns the identity to which a required journal's requests are pinned. */
  databaseId(): Promise<string> {
    return this.#database.identify();
  }

  /** Creates the tables and columns that are missing. Replicas may call it together. */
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
      kind: kind === "read" ? "transaction" : kind,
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
      // An operator can close a journal after a failover too.
      await this.#database.count(statement, { ...values, pin: undefined });
    }
  }

  /** Lets the next attempt continue a closed journal. */
  async reopen(request: string): Promise<void> {
    await this.#database.count(sql.REOPEN, await this.#existing(request));
  }

  /** Records the result of a blocked step that took effect. The journal must be closed. */
  async resolve(request: string, step: string, result: unknown): Promise<void> {
    await this.#repair(request, sql.RECORD, step, encodeResult(HOST, result));
  }

  /**
   * Forgets a blocked step that had no effect, so that the next attempt makes the call. The journal
   * must be closed, and the process that started the step must have ended.
   */
  async discard(request: string, step: string): Promise<void> {
    await this.#repair(request, sql.DISCARD, step);
  }

  #attempt(scope: Scope, header?: string): Attempt<C> {
    if (scope.isSealed) throw new JournalError("the request already has a response");
    const attempt = new Attempt(this.#settings, header);
    scope.attempt = attempt;
    noteHeader(header);
    if (header !== undefined) noteBeginning(scope);
    return attempt;
  }

  #beginResponse(res: ServerResponse): Promise<Attempt<C>> {
    const scope = scopeOf(res);
    if (res.headersSent || scope.attempt) {
      throw new JournalError("the request already has an attempt or a response");
    }

    // Middleware that removes the header must not switch a required journal off.
    const header = isRequired(scope.header) ? scope.header : res.req.headers[JOURNAL]?.toString();
    const attempt = this.#attempt(scope, header);
    if (header === undefined) {
      res.once?.("finish", () => attempt.review(res.statusCode));
    } else {
      mark(res, attempt).catch((error: Error) => res.destroy(error));
    }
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
