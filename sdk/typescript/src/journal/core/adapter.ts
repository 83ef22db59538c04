import type { Dialect } from "./dialect.js";

export interface Result {
  /** The rows of a `SELECT`, as objects. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- as in the drivers' own types
  rows: any[];
  /** The number of rows that any other statement changed. */
  rowCount: number | null;
}

/** A connection that is checked out of a pool. */
export interface Connection {
  query(text: string, values?: unknown[]): Promise<Result>;
  /** Returns the connection to its pool, or closes it if `destroy` is true. */
  release(destroy?: boolean): void;
  on?(event: "error", listener: () => void): unknown;
  off?(event: "error", listener: () => void): unknown;
}

/** A pool of connections to the primary. */
export interface Pool<C = Connection> {
  connect(): Promise<C>;
  /** Never called. It lets TypeScript infer `C` from a driver that also takes a callback. */
  connect(callback: never): unknown;
}

/** Connects a journal to a database library, whose transactions have the type `T`. */
export interface Adapter<T> {
  readonly dialect: Dialect;
  /**
   * Runs a statement on the primary: in the given transaction, or else by itself, outside any of
   * the application's. The placeholders are `$1`, `$2`, … in order, or `?` in MySQL.
   */
  query(text: string, values: (string | null)[], transaction?: T): Promise<Result>;
  /**
   * Calls `work` once in a new transaction. Commits if it resolves, and otherwise rolls back. In
   * MySQL, it must keep the connection until then, because `work` restores the session's settings.
   */
  transaction(work: (transaction: T) => Promise<void>): Promise<unknown>;
  /** Counts the application's finished uses of the pool, to tell a busy pool from a starved one. */
  progress?(): number;
  /**
   * Whether the application runs code around each commit, which may have effects.
   * @internal
   */
  hasCommitHooks?(): boolean;
  /**
   * Names the application's subscribers that run after each commit.
   * @internal
   */
  afterCommitHooks?(): string[];
  /**
   * Names the library if the adapter's hook has missed the journal's own statements. It would then
   * miss a call's writes too.
   * @internal
   */
  unwatchedLibrary?(): string | undefined;
  /**
   * A limit on the whole transaction, which the journal enforces in the library's place.
   * @internal
   */
  readonly workTimeoutMs?: number;
  /**
   * The adapter takes the connection of each transaction from a driver's pool by itself.
   * @internal
   */
  readonly lendsConnections?: boolean;
}

export interface Statement {
  text: string;
  values: (string | null)[];
}

/** The results of a batch's statements up to its first error. Their columns may lack names. */
export interface Replies {
  results: (Result & { command?: string })[];
  error?: unknown;
}

/** Sends statements together, to save round trips. */
export interface Batching<T> {
  /** Like the adapter's, but sends `BEGIN` with the first statement of the adapter's `query`. */
  transaction(work: (transaction: T) => Promise<void>): Promise<unknown>;
  /** Sends these statements in a transaction, and throws the first error. */
  send(statements: Statement[], transaction: T): Promise<Result[]>;
  /** Sends these statements and `COMMIT`. None runs after an error. */
  commit(statements: Statement[], transaction: T): Promise<Replies>;
  /** Commits a write, perhaps with those of other attempts that have begun in this database. */
  share(statement: Statement, database: string): Promise<Result>;
}

/** As a member of an adapter, this would bypass the changes in an application's copy of that. */
export const batchings = new WeakMap<object, Batching<unknown>>();

/** The default `callPool` of an adapter. An application's changed copy of that gets none. */
export const callPools = new WeakMap<object, Adapter<unknown>>();
