/** Runs the journal's statements on the application's connections. */

import { JournalError } from "./errors.js";
import * as sql from "./statements.js";

const NOW_MS = "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)";

interface Result {
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- as in the drivers' own types
  rows: any[];
  rowCount: number | null;
}

/** A connection that is checked out of a pool, such as a `PoolClient` of `pg`. */
export interface Connection {
  query(text: string, values?: unknown[]): Promise<Result>;
  /** Returns the connection to its pool, or closes it if `destroy` is true. */
  release(destroy?: boolean): void;
  on?(event: "error", listener: () => void): unknown;
  off?(event: "error", listener: () => void): unknown;
}

/** A pool of connections to the primary, such as a `Pool` of `pg`. */
export interface Pool<C extends Connection = Connection> {
  connect(): Promise<C>;
  /** Never called. It lets TypeScript infer `C` from a driver that also takes a callback. */
  connect(callback: never): unknown;
}

export type StepKind = "call" | "call_once" | "transaction";

export interface Loaded {
  holder: string | null;
  state: "open" | "finished" | "closed";
  began: bigint;
  since: bigint;
  digest: string;
  /** In the order in which they started. */
  steps: Map<string, { kind: StepKind; result: string | null; ageMs: number }>;
}

/** Drivers return a `bigint` column as text, unless they are configured otherwise. */
type Row = Pick<Loaded, "holder" | "state" | "digest"> &
  Record<"began" | "since" | "age_ms", string | number | bigint> &
  Record<"name" | "result", string | null> & { kind: StepKind };

function failed(cause: unknown): never {
  throw new JournalError(`the journal's database failed: ${String(cause)}`, { cause });
}

/** Runs a statement that is in the notation of the journal contract. */
export function run(connection: Connection, statement: string, named = {}): Promise<Result> {
  const values: string[] = [];
  const bind = (name: string): string => `$${values.push(`${Reflect.get(named, name.slice(1))}`)}`;
  const text = statement.replace(/:[a-z_]+/g, bind).replaceAll("NOW_MS", NOW_MS);
  return connection.query(text, values).catch(failed);
}

export function encodeResult(value: unknown): string {
  const text = JSON.stringify(value ?? null) as string | undefined;
  if (text === undefined) throw new TypeError("a step's result must have a JSON form");
  return text;
}

export class Database<C extends Connection> {
  constructor(
    private readonly pool: Pool<C>,
    readonly idleTimeoutMs: number,
  ) {}

  /** Returns the number of rows that the statement changed or selected. */
  async count(statement: string, values?: object): Promise<number> {
    return (await this.#borrow((it) => run(it, statement, values))).rowCount ?? 0;
  }

  async rows<T>(statement: string, values?: object): Promise<T[]> {
    return (await this.#borrow((it) => run(it, statement, values))).rows as T[];
  }

  async load(key: string): Promise<Loaded | undefined> {
    const rows = await this.rows<Row>(sql.LOAD, { key });
    if (!rows.length) return undefined;
    const steps: Loaded["steps"] = new Map();
    for (const { name, kind, result, age_ms } of rows) {
      if (name !== null) steps.set(name, { kind, result, ageMs: Number(age_ms) });
    }
    const [{ holder, state, began, since, digest }] = rows;
    return { holder, state, began: BigInt(began), since: BigInt(since), digest, steps };
  }

  transact<T>(work: (connection: C) => Promise<T>): Promise<T> {
    return this.#borrow(async (connection) => {
      await run(connection, "BEGIN");
      try {
        const result = await work(connection);
        await run(connection, "COMMIT");
        return result;
      } catch (error) {
        await run(connection, "ROLLBACK").catch(() => undefined);
        throw error;
      }
    });
  }

  /** After a failure the connection is closed, so that leftover work cannot commit through it. */
  async #borrow<T>(work: (connection: C) => Promise<T>): Promise<T> {
    const connection = await this.pool.connect().catch(failed);
    if (typeof connection?.release !== "function") {
      throw new JournalError("a journal needs a pool, and not a single connection");
    }
    // Without a listener, the idle timeout would end the process. The next query reports it.
    const ignore = (): void => undefined;
    connection.on?.("error", ignore);
    let hasFailed = true;
    try {
      const result = await work(connection);
      hasFailed = false;
      return result;
    } finally {
      connection.release(hasFailed);
      connection.off?.("error", ignore);
    }
  }
}
