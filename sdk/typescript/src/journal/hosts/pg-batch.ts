/** Sends several statements to PostgreSQL in one round trip, as a custom query of `pg`. */

import { EventEmitter } from "node:events";

import type { Replies, Statement } from "../core/adapter.js";
import { JournalError } from "../core/errors.js";
import { warnOfChange } from "./private.js";

/** The part of the protocol that `pg` offers to custom queries, such as those of `pg-cursor`. */
interface Wire {
  stream: { cork?(): void; uncork?(): void };
  close(target: { type: "S"; name: string }): void;
  parse(statement: { name: string; text: string }): void;
  bind(portal: { portal?: string; statement: string; values: unknown[] }): void;
  execute(portal: object): void;
  sync(): void;
}

const WIRE_METHODS = ["close", "parse", "bind", "execute", "sync"] as const;

export interface NamedStatement extends Statement {
  /** Empty for a statement that the session does not keep. */
  name: string;
  isPrepared: boolean;
}

/** Writes the messages of a batch, apart from its `Sync`. */
export type Encoding = (wire: Wire, statements: NamedStatement[]) => void;

/** A client of `pg`, whose `query` may have been wrapped. */
export interface CustomClient {
  query(custom: object): unknown;
}

export interface BatchReplies extends Replies {
  /** A wrapper has taken the batch for text, or `pg` cannot send it. `error` is then set. */
  isMisread?: boolean;
}

interface Callable {
  callback(error?: unknown): void;
}

/** The statements share one `Sync`, so the server skips all that follow an error. */
export function sendBatch(
  client: CustomClient,
  statements: NamedStatement[],
  encode: Encoding,
): Promise<BatchReplies> {
  const results: Replies["results"] = [];
  let rows: unknown[][] = [];
  let isSubmitted = false;

  return new Promise((resolve) => {
    const misread = (cause?: unknown): void => {
      const error = cause ?? new JournalError("a wrapper of pg's query has changed a statement");
      resolve({ results: [], error, isMisread: true });
    };

    // Tracing libraries pass on a shallow copy, so every member is the object's own. They and `pg`
    // may wrap the callback of that copy.
    const query = Object.assign(new EventEmitter(), {
      text: statements.map(({ text }) => text).join(";\n"),
      callback(error?: unknown): void {
        if (isSubmitted) resolve({ results, error });
        else misread(error);
      },
      submit(wire: Wire): Error | undefined {
        if (!isKnown(wire)) {
          warnOfProtocol();
          const error = new JournalError("pg has changed the protocol of its custom queries");
          misread(error);
          return error; // This makes `pg` go on to its next query.
        }

        isSubmitted = true;
        wire.stream.cork?.();
        encode(wire, statements);
        wire.sync();
        wire.stream.uncork?.();
        return undefined;
      },
      handleDataRow({ fields }: { fields: unknown[] }): void {
        rows.push(fields);
      },
      handleCommandComplete({ text }: { text: string }): void {
        const [command, ...counts] = text.split(" ");
        results.push({ command, rows, rowCount: Number(counts.at(-1) ?? 0) });
        rows = [];
      },
      handleError(this: Callable, error: unknown): void {
        // `pg` also calls this if the connection is lost before the batch's turn.
        isSubmitted = true;
        this.callback(error);
      },
      handleReadyForQuery(this: Callable): void {
        this.callback();
      },
    });

    // `pg` returns a custom query as it is, and a promise of rows for text.
    const inspect = (returned: unknown): void => {
      if (!isSubmitted && (Array.isArray(returned) || "rows" in Object(returned))) misread();
    };
    new Promise((sent) => sent(client.query(query))).then(inspect, misread);
  });
}

export function warnOfProtocol(): void {
  warnOfChange("pg's custom queries", "statements are sent one by one");
}

function isKnown(wire: Partial<Wire>): boolean {
  return Boolean(wire.stream) && WIRE_METHODS.every((name) => typeof wire[name] === "function");
}

export const inOrder: Encoding = (wire, statements) => {
  const parsed = new Set<string>();
  for (const statement of statements) {
    bind(wire, statement, parsed);
    wire.execute({});
  }
};

/**
 * A whole transaction, which `Sync` commits. No idle limit applies before that, so it locks no row
 * until all parameters have arrived: this host could fail between two packets.
 */
export const atomically: Encoding = (wire, statements) => {
  const parsed = new Set<string>();
  for (const [index, statement] of statements.entries()) bind(wire, statement, parsed, `og${index}`);
  for (const index of statements.keys()) wire.execute({ portal: `og${index}` });
};

function bind(wire: Wire, statement: NamedStatement, parsed: Set<string>, portal?: string): void {
  const { name, text, values, isPrepared } = statement;
  if (!isPrepared && !parsed.has(name)) {
    if (name) {
      // A batch that failed may have prepared it. Closing a missing statement is no error.
      wire.close({ type: "S", name });
      parsed.add(name);
    }
    wire.parse({ name, text });
  }
  wire.bind({ portal, statement: name, values });
}
