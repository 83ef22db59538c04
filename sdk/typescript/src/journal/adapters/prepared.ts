/** Prepares the journal's statements with `pg`, which would have PostgreSQL plan every use. */

import { createHash } from "node:crypto";

import type { Result } from "../adapter.js";

interface Client {
  query(text: string, values?: unknown[]): Promise<Result>;
  processID?: unknown;
}

interface PgClient {
  query(statement: { name: string; text: string; values: unknown[] }): Promise<Result>;
}

/** The session lacks a statement that was prepared, or has one that was not. Nothing has run. */
const OTHER_SESSION: unknown[] = ["26000", "42P05"];
const names = new Map<string, string>();

/** The prepared statements of one pool. */
export class Prepared {
  readonly #isDirect = new WeakMap<Client, boolean>();
  #isEnabled = true;

  /** Finds out once whether a connection keeps its session. A pooler invents the process ID. */
  async #keepsSession(client: Client): Promise<boolean> {
    const { rows } = await client.query("SELECT pg_backend_pid() AS pid", []);
    const isDirect = Number((rows[0] as { pid?: unknown } | undefined)?.pid) === client.processID;
    this.#isDirect.set(client, isDirect);
    return isDirect;
  }

  async query(client: Client, text: string, values: unknown[], isAlone: boolean): Promise<Result> {
    // An application's wrapper may take only text.
    const isPg = typeof client.processID === "number" && !Object.hasOwn(client, "query");
    const isWanted = this.#isEnabled && isPg && values.length > 0;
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
