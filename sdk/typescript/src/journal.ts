/** A journal of steps in PostgreSQL, for operations with `on_unknown = "resume"`. */

import type { ServerResponse } from "node:http";

import { holdResponse } from "./buffering.js";
import { Attempt } from "./journal/attempt.js";
import {
  type Connection,
  Database,
  encodeResult,
  type Loaded,
  type Pool,
  run,
  type StepKind,
} from "./journal/database.js";
import { JournalError } from "./journal/errors.js";
import { identify, providerKey } from "./journal/header.js";
import * as sql from "./journal/statements.js";
import type { Json } from "./json.js";
import { attemptSlots, type Grant, JOURNAL } from "./lease.js";

export type { Attempt, Connection, Pool };
export { BlockedError, JournalError, SupersededError } from "./journal/errors.js";
export { SCHEMA } from "./journal/statements.js";

export interface JournalOptions {
  /**
   * How long a transaction step may pause between statements before the database ends it, so that
   * another attempt can take over; 10 s by default.
   */
  idleTimeoutMs?: number;
}

/** The journal of one request. */
export interface JournalRecord {
  state: Loaded["state"];
  /** In the order in which they started. A step has no `result` while its outcome is unknown. */
  steps: { name: string; kind: StepKind; ageMs: number; providerKey?: string; result?: Json }[];
}

const begun = new WeakSet<ServerResponse>();

/**
 * Records a handler's steps, so that its request can run again after a crash without repeating an
 * effect. It needs no access to the cluster. The methods for operators name a request by the whole
 * value of its `Idempotency-Journal` header, or only by the key in it.
 */
export class Journal<C extends Connection = Connection> {
  readonly #database: Database<C>;

  constructor(pool: Pool<C>, { idleTimeoutMs = 10_000 }: JournalOptions = {}) {
    if (typeof pool?.connect !== "function") throw new TypeError("a journal needs a pool");
    if (!Number.isInteger(idleTimeoutMs) || idleTimeoutMs < 1) {
      throw new TypeError("idleTimeoutMs must be a positive integer");
    }
    this.#database = new Database(pool, idleTimeoutMs);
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
    return (slot.attempt = new Attempt(this.#database, target.journal)).begin();
  }

  /**
   * Begins an attempt from the request's `Idempotency-Journal` header, in a server that has no
   * Node.js responses. Every response then needs the header that `finish` returns, or the
   * `marker` of the error that this throws.
   */
  beginHeader(header: string | null | undefined): Promise<Attempt<C>> {
    return new Attempt(this.#database, header ?? undefined).begin();
  }

  /** Applies `SCHEMA` if the tables are missing. Replicas may call it together. */
  async createTables(): Promise<void> {
    if (await this.#database.count(sql.HAS_TABLES)) return;
    await this.#database.transact((it) => run(it, `${sql.LOCK_SCHEMA};${sql.SCHEMA}`));
  }

  /** Deletes the finished and closed journals whose retention has passed, and counts them. */
  async prune(): Promise<number> {
    const [time] = await this.#database.rows<object>(sql.NOW);
    for (let total = 0; ; ) {
      const deleted = await this.#database.count(sql.PRUNE, time);
      if (!deleted) return total;
      total += deleted;
    }
  }

  /** Returns a request's journal, if it has one. */
  async inspect(request: string): Promise<JournalRecord | undefined> {
    const key = keyOf(request);
    const found = await this.#database.load(key);
    if (!found) return undefined;
    const steps = [...found.steps].map(([name, { kind, ageMs, result }]) => ({
      name,
      kind,
      ageMs,
      providerKey: kind === "call" ? providerKey(key, found.began, name) : undefined,
      result: result === null ? undefined : (JSON.parse(result) as Json),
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
    await this.#repair(request, sql.RECORD, step, encodeResult(result));
  }

  /**
   * Forgets a blocked step that had no effect, so that the next attempt makes the call. The journal
   * must be closed, and the process that started the step must have ended.
   */
  async discard(request: string, step: string): Promise<void> {
    await this.#repair(request, sql.DISCARD, step);
  }

  #beginResponse(res: ServerResponse): Promise<Attempt<C>> {
    if (res.headersSent || begun.has(res)) {
      throw new JournalError("the request already has an attempt or a response");
    }
    begun.add(res);
    const header = res.req.headers[JOURNAL]?.toString();
    const attempt = new Attempt(this.#database, header);
    if (header !== undefined) mark(res, attempt).catch((error: Error) => res.destroy(error));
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
