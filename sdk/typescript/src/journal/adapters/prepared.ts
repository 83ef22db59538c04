/** Prepares the journal's statements with `pg`, which would have PostgreSQL plan every use. */

import { createHash } from "node:crypto";

import type { Replies, Result, Statement } from "../adapter.js";
import { AtomicBatch, Batch } from "./batch.js";

export interface Client {
  query(text: string, values?: unknown[]): Promise<Result>;
  processID?: unknown;
  pipeline?: unknown;
}

interface PgClient {
  query(statement: { name: string; text: string; values: unknown[] }): Promise<Result>;
  query(batch: Batch): unknown;
}

/** The session lacks a statement that was prepared, or has one that was not. Nothing has run. */
const OTHER_SESSION: unknown[] = ["26000", "42P05"];
const names = new Map<string, string>();

/** The prepared statements of one pool. */
export class Prepared {
  readonly #isDirect = new WeakMap<Client, boolean>();
  readonly #batched = new WeakMap<Client, Set<string>>();
  #isEnabled = true;
  #isGroupable = false;

  /** Whether `group` is likely to work, going by the pool's newest connection. */
  get canGroup(): boolean {
    return this.#isEnabled && this.#isGroupable;
  }

  /** Finds out once whether a connection keeps its session. A pooler invents the process ID. */
  async #keepsSession(client: Client): Promise<boolean> {
    const { rows } = await client.query("SELECT pg_backend_pid() AS pid", []);
    const isDirect = Number((rows[0] as { pid?: unknown } | undefined)?.pid) === client.processID;
    this.#isDirect.set(client, isDirect);
    this.#isGroupable = isDirect && !client.pipeline;
    return isDirect;
  }

  async query(client: Client, text: string, values: unknown[], isAlone: boolean): Promise<Result> {
    const isWanted = this.#isEnabled && isPg(client) && values.length > 0;
    if (isWanted && (this.#isDirect.get(client) ?? (await this.#keepsSession(client)))) {
      try {
        return await (client as Client & PgClient).query({ name: nameOf(text), text, values });
      } catch (error) {
        if (!OTHER_SESSION.includes((error as { code?: unknown }).code)) throw error;
        // The application resets its sessions, as with DISCARD ALL.
        this.#isEnabled = false;
        if (!isAlone) throw error;
      }
    }
    return client.query(text, values);
  }

  /** Runs the statements of a transaction until one fails, in one round trip if possible. */
  async batch(client: Client, statements: Statement[]): Promise<Replies> {
    // In its pipeline mode, pg refuses custom queries.
    if (!isPg(client) || client.pipeline) return this.#inTurn(client, statements);
    return this.#submit(client, statements, Batch);
  }

  /** Commits all statements or none. An unsuitable connection runs none, without an error. */
  async group(client: Client, statements: Statement[]): Promise<Replies> {
    if (!isPg(client) || client.pipeline) return { results: [] };
    const isDirect = this.#isDirect.get(client) ?? (await this.#keepsSession(client));
    return isDirect ? this.#submit(client, statements, AtomicBatch) : { results: [] };
  }

  async #submit(client: Client, statements: Statement[], Query: typeof Batch): Promise<Replies> {
    const isDirect = this.#isDirect.get(client) ?? (await this.#keepsSession(client));
    const known = this.#batched.get(client) ?? new Set<string>();
    this.#batched.set(client, known);
    const named = statements.map(({ text, values }) => {
      // pg keeps its own list of prepared statements, so these have other names.
      const name = this.#isEnabled && isDirect && values.length ? `${nameOf(text)}_batch` : "";
      return { text, values, name, isPrepared: known.has(name) };
    });

    const replies = await new Promise<Replies>((resolve) => {
      (client as Client & PgClient).query(new Query(named, resolve));
    });
    for (const { name } of named.slice(0, replies.results.length)) if (name) known.add(name);
    const { code } = Object(replies.error) as { code?: unknown };
    if (OTHER_SESSION.includes(code)) this.#isEnabled = false;
    return replies;
  }

  async #inTurn(client: Client, statements: Statement[]): Promise<Replies> {
    const results: Result[] = [];
    try {
      for (const { text, values } of statements) {
        results.push(await this.query(client, text, values, false));
      }
      return { results };
    } catch (error) {
      return { results, error };
    }
  }
}

/** An application's wrapper may take only text. */
function isPg(client: Client): boolean {
  return typeof client.processID === "number" && !Object.hasOwn(client, "query");
}

/** A name follows from its text, so two versions of this library can share a connection. */
function nameOf(text: string): string {
  let name = names.get(text);
  if (!name) {
    name = `oncegate_${createHash("sha256").update(text).digest("hex").slice(0, 32)}`;
    names.set(text, name);
  }
  return name;
}
