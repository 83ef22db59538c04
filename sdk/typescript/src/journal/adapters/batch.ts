/** Sends several statements to PostgreSQL in one round trip, as a custom query of `pg`. */

import { EventEmitter } from "node:events";

import type { Replies, Statement } from "../adapter.js";

/** The part of the protocol that `pg` offers to custom queries, such as those of `pg-cursor`. */
interface Wire {
  stream: { cork?(): void; uncork?(): void };
  close(target: { type: "S"; name: string }): void;
  parse(statement: { name: string; text: string }): void;
  bind(portal: { portal?: string; statement: string; values: unknown[] }): void;
  execute(portal: object): void;
  sync(): void;
}

export interface NamedStatement extends Statement {
  /** Empty for a statement that the session does not keep. */
  name: string;
  isPrepared: boolean;
}

/** The statements share one `Sync`, so the server skips all that follow an error. */
export class Batch extends EventEmitter {
  /** For tracing libraries. */
  readonly text: string;
  /** `pg` and tracing libraries may wrap this. */
  callback: (error?: unknown) => void;
  readonly #results: Replies["results"] = [];
  readonly #parsed = new Set<string>();
  #rows: unknown[][] = [];

  constructor(
    protected readonly statements: NamedStatement[],
    resolve: (replies: Replies) => void,
  ) {
    super();
    this.text = statements.map(({ text }) => text).join(";\n");
    this.callback = (error) => resolve({ results: this.#results, error });
  }

  submit(wire: Wire): void {
    wire.stream.cork?.();
    this.send(wire);
    wire.sync();
    wire.stream.uncork?.();
  }

  protected send(wire: Wire): void {
    for (const statement of this.statements) {
      this.bind(wire, statement);
      wire.execute({});
    }
  }

  protected bind(wire: Wire, statement: NamedStatement, portal?: string): void {
    const { name, text, values, isPrepared } = statement;
    if (!isPrepared && !this.#parsed.has(name)) {
      if (name) {
        // A batch that failed may have prepared it. Closing a missing statement is no error.
        wire.close({ type: "S", name });
        this.#parsed.add(name);
      }
      wire.parse({ name, text });
    }
    wire.bind({ portal, statement: name, values });
  }

  handleDataRow({ fields }: { fields: unknown[] }): void {
    this.#rows.push(fields);
  }

  handleCommandComplete({ text }: { text: string }): void {
    const [command, ...counts] = text.split(" ");
    this.#results.push({ command, rows: this.#rows, rowCount: Number(counts.at(-1) ?? 0) });
    this.#rows = [];
  }

  handleError(error: unknown): void {
    this.callback(error);
  }

  handleReadyForQuery(): void {
    this.callback();
  }
}

/**
 * A whole transaction, which `Sync` commits. No idle limit applies before that, so it locks no row
 * until all parameters have arrived: this host could fail between two packets.
 */
export class AtomicBatch extends Batch {
  protected override send(wire: Wire): void {
    for (const [index, statement] of this.statements.entries()) {
      this.bind(wire, statement, `og${index}`);
    }
    for (const index of this.statements.keys()) wire.execute({ portal: `og${index}` });
  }
}
