/** Prepares the journal's statements with `pg`, which would have PostgreSQL plan every use. */

import { createHash } from "node:crypto";

import type { Replies, Result, Statement } from "../core/adapter.js";
import {
  atomically,
  type BatchReplies,
  type CustomClient,
  type Encoding,
  inOrder,
  sendBatch,
  warnOfProtocol,
} from "./pg-batch.js";
import { warnOfChange } from "./private.js";

export interface Client {
  query(text: string, values?: unknown[]): Promise<Result>;
  processID?: unknown;
  pipeline?: unknown;
}

interface PgClient {
  query(statement: { name: string; text: string; values: unknown[] }): Promise<Result>;
}

/**
 * What a connection can take. `direct` keeps its session, `pooled` takes batches but keeps nothing,
 * and `text` has a wrapper that understands only ordinary statements.
 */
type Reach = "direct" | "pooled" | "text";

/** The session lacks a statement that was prepared, or has one that was not. Nothing has run. */
const OTHER_SESSION: unknown[] = ["26000", "42P05"];
/** `pg` refuses a name whose text has changed, as by a tracing comment, and sends nothing. */
const CHANGED_TEXT = /^Prepared statements must be unique/;
const PROBE = { text: "SELECT pg_backend_pid()", values: [], name: "", isPrepared: false };
const names = new Map<string, string>();

/** The prepared statements of one pool. */
export class Prepared {
  readonly #reach = new WeakMap<Client, Reach>();
  readonly #batched = new WeakMap<Client, Set<string>>();
  #isEnabled = true;
  #isGroupable = false;
  /** A wrapper has misread a batch, though it may let others pass, as when it samples requests. */
  #takesOnlyText = false;

  /** Whether `group` is likely to work, going by the pool's newest connection. */
  get canGroup(): boolean {
    return this.#isEnabled && this.#isGroupable && !this.#takesOnlyText;
  }

  async query(client: Client, text: string, values: unknown[], isAlone: boolean): Promise<Result> {
    if (this.#isEnabled && values.length > 0 && (await this.#reachOf(client)) === "direct") {
      try {
        return await (client as Client & PgClient).query({ name: nameOf(text), text, values });
      } catch (error) {
        const { code, message } = Object(error) as { code?: unknown; message?: unknown };
        const isRewritten = CHANGED_TEXT.test(String(message));
        // The application may reset its sessions, as with DISCARD ALL.
        if (!isRewritten && !OTHER_SESSION.includes(code)) throw error;
        this.#isEnabled = false;
        if (!isRewritten && !isAlone) throw error;
      }
    }
    return client.query(text, values);
  }

  /** Runs the statements of a transaction until one fails, in one round trip if possible. */
  async batch(client: Client, statements: Statement[]): Promise<Replies> {
    // In its pipeline mode, pg refuses custom queries.
    const isPossible = !client.pipeline && (await this.#reachOf(client)) !== "text";
    return isPossible ? this.#submit(client, statements, inOrder) : this.#inTurn(client, statements);
  }

  /** Commits all statements or none. An unsuitable connection runs none, without an error. */
  async group(client: Client, statements: Statement[]): Promise<Replies> {
    const isPossible = !client.pipeline && (await this.#reachOf(client)) === "direct";
    return isPossible ? this.#submit(client, statements, atomically) : { results: [] };
  }

  async #reachOf(client: Client): Promise<Reach> {
    if (this.#takesOnlyText || !isPg(client)) return "text";
    const known = this.#reach.get(client);
    if (known) return known;

    const reach = await probe(client);
    this.#reach.set(client, reach);
    this.#isGroupable = reach === "direct" && !client.pipeline;
    return reach;
  }

  async #submit(client: Client, statements: Statement[], encoding: Encoding): Promise<Replies> {
    const mayName = this.#isEnabled && this.#reach.get(client) === "direct";
    const known = this.#batched.get(client) ?? new Set<string>();
    this.#batched.set(client, known);
    const named = statements.map(({ text, values }) => {
      // pg keeps its own list of prepared statements, so these have other names.
      const name = mayName && values.length ? `${nameOf(text)}_batch` : "";
      return { text, values, name, isPrepared: known.has(name) };
    });

    const replies = await sendBatch(client as Client & CustomClient, named, encoding);
    for (const { name } of named.slice(0, replies.results.length)) if (name) known.add(name);
    const { code } = Object(replies.error) as { code?: unknown };
    if (OTHER_SESSION.includes(code)) this.#isEnabled = false;
    if (replies.isMisread) this.#takesOnlyText = true;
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

/** Sends a harmless batch, to see what a wrapper makes of it. A pooler invents the process ID. */
async function probe(client: Client): Promise<Reach> {
  const { results, error, isMisread }: BatchReplies = client.pipeline
    ? { results: [await client.query(PROBE.text, [])] }
    : await sendBatch(client as Client & CustomClient, [PROBE], inOrder);
  if (isMisread) return "text";
  if (error) throw error as Error;

  const [pid] = Object.values(Object(results[0]?.rows[0]) as object) as unknown[];
  if (pid === undefined) {
    warnOfProtocol();
    return "text";
  }
  return Number(pid) === client.processID ? "direct" : "pooled";
}

/** An application's wrapper may take only text. */
function isPg(client: Client): boolean {
  if (Object.hasOwn(client, "query")) return false;
  if (typeof client.processID === "number") return true;

  // This public method tells pg's own client from other drivers. A null ID was never sent.
  if ("escapeIdentifier" in client && client.processID !== null) {
    warnOfChange("pg's processID", "statements are sent one by one");
  }
  return false;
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
