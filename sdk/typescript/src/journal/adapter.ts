import type { Dialect } from "./dialect.js";

export interface Result {
  /** The rows of a `SELECT`, as objects. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- as in the drivers' own types
  rows: any[];
  /** The number of rows that any other statement changed. */
  rowCount: number | null;
}

/** Connects a journal to a database library, whose transactions have the type `T`. */
export interface Adapter<T> {
  readonly dialect: Dialect;
  /**
   * Runs a statement on the primary: in the given transaction, or else by itself, outside any of
   * the application's. The placeholders are `$1`, `$2`, … in order, or `?` in MySQL.
   */
  query(text: string, values: (string | null)[], transaction?: T): Promise<Result>;
  /** Calls `work` once in a new transaction. Commits if it resolves, and otherwise rolls back. */
  transaction(work: (transaction: T) => Promise<void>): Promise<unknown>;
  /** Counts the application's finished uses of the pool, to tell a busy pool from a starved one. */
  progress?(): number;
}
