/** Adapters for pg, mysql2 and postgres.js. */

import type { EventEmitter } from "node:events";

import type { Adapter, Result } from "../adapter.js";
import { checkStrayWrite } from "../context.js";
import { JournalError } from "../errors.js";
import { Prepared } from "./prepared.js";
import { checkRoot, fromMysql, intercept, isWrite, lend, observe } from "./shared.js";

/** A connection that is checked out of a pool, such as a `PoolClient` of `pg`. */
export interface Connection {
  query(text: string, values?: unknown[]): Promise<Result>;
  /** Returns the connection to its pool, or closes it if `destroy` is true. */
  release(destroy?: boolean): void;
  on?(event: "error", listener: () => void): unknown;
  off?(event: "error", listener: () => void): unknown;
}

/** A pool of connections to the primary, such as a `Pool` of `pg`. */
export interface Pool<C = Connection> {
  connect(): Promise<C>;
  /** Never called. It lets TypeScript infer `C` from a driver that also takes a callback. */
  connect(callback: never): unknown;
}

interface MysqlConnection {
  query(text: string): Promise<unknown>;
  execute(options: { sql: string }, values: (string | null)[]): Promise<unknown>;
  release(): void;
  destroy(): void;
}

export interface MysqlPool<C = MysqlConnection> {
  getConnection(): Promise<C>;
  pool: object;
}

interface Statements {
  unsafe(text: string, values: never): PromiseLike<unknown>;
}

export interface Postgres<T = Statements> extends Statements {
  begin(options: string, work: (sql: T) => Promise<void>): Promise<unknown>;
}

export function pgAdapter(pool: Pool): Adapter<Connection> {
  async function borrow<T>(work: (connection: Connection) => Promise<T>): Promise<T> {
    const connection = await pool.connect();
    if (typeof connection?.release !== "function") {
      throw new JournalError("a journal needs a pool, and not a single connection");
    }
    let isReleased = false;
    const release = (destroy: boolean): void => {
      if (!isReleased) connection.release(destroy);
      isReleased = true;
    };
    // Without a listener, the idle timeout would end the process. The next query reports it.
    const discard = (): void => release(true);
    connection.on?.("error", discard);
    try {
      const result = await work(connection);
      release(false);
      return result;
    } finally {
      discard();
      connection.off?.("error", discard);
    }
  }
  const releases = observe(pool, (count) => {
    (pool as Partial<EventEmitter>).on?.("release", count);
    // A test double keeps its own method. Handlers of 0.4.0 may write this way, so it only warns.
    if (Object.hasOwn(pool, "query")) return;
    intercept(pool, "query", (proceed, [query]) => {
      const text = (query as { text?: string } | undefined)?.text ?? query;
      if (isWrite(text)) checkStrayWrite("warn");
      return proceed();
    });
  });
  const prepared = new Prepared();
  /** The connection behind each loan of a running transaction. */
  const lenders = new Map<Connection, Connection>();
  let emptyQueues = 0;
  return {
    dialect: "postgresql",
    query(text, values, db) {
      if (!db) return borrow((it) => prepared.query(it, text, values, true));
      const lender = lenders.get(db);
      return lender ? prepared.query(lender, text, values, false) : db.query(text, values);
    },
    transaction: (work) =>
      borrow((connection) => {
        const send = (text: string): Promise<Result> => connection.query(text, []);
        return transact(send, connection, (db) => {
          lenders.set(db, connection);
          return work(db).finally(() => lenders.delete(db));
        });
      }),
    progress() {
      // A pool without a queue is not starved, however long a paused database takes to connect.
      if (Reflect.get(pool, "waitingCount") === 0) emptyQueues++;
      return releases() + emptyQueues;
    },
  };
}

/** Takes a pool of `mysql2/promise`. A transaction step gets a `PoolConnection`. */
export function mysql2Adapter<C extends MysqlConnection>(pool: MysqlPool<C>): Adapter<C> {
  checkRoot(typeof pool?.getConnection === "function" && pool.pool, "a pool of mysql2/promise");
  async function borrow<T>(work: (connection: C) => Promise<T>): Promise<T> {
    const connection = await pool.getConnection();
    try {
      const result = await work(connection);
      connection.release();
      return result;
    } catch (error) {
      connection.destroy();
      throw error;
    }
  }
  return {
    dialect: "mysql",
    async query(sql, values, db) {
      const options = { sql, rowsAsArray: false, nestTables: false };
      const run = (connection: C): Promise<unknown> => connection.execute(options, values);
      return fromMysql(await (db ? run(db) : borrow(run)));
    },
    transaction: (work) =>
      borrow((connection) => transact((it) => connection.query(it), connection, work)),
    progress: observe(pool.pool, (count) => {
      // The pool emits no event when it passes a connection straight to a waiting caller.
      intercept(pool.pool, "releaseConnection", (proceed) => {
        count();
        return proceed();
      });
      for (const name of ["query", "execute"]) {
        intercept(pool, name, (proceed, [query]) => {
          if (isWrite((query as { sql?: string } | undefined)?.sql ?? query)) checkStrayWrite();
          return proceed();
        });
      }
    }),
  };
}

/** Takes the `sql` function of postgres.js. A transaction step gets a `TransactionSql`. */
export function postgresAdapter<T extends Statements>(sql: Postgres<T>): Adapter<T> {
  checkRoot(typeof sql?.begin === "function" && "end" in sql, "the result of postgres()");
  return {
    dialect: "postgresql",
    async query(text, values, db) {
      const rows = (await (db ?? sql).unsafe(text, values as never)) as [] & { count: number };
      return { rows: [...rows], rowCount: rows.count };
    },
    async transaction(work) {
      // Version 3 rejects as soon as the connection is lost, and then reuses it. Whatever this
      // transaction sent after that, even its ROLLBACK, would reach another caller's session.
      let isLost = false;
      const hold = (): Promise<void> => new Promise((resolve) => !isLost && resolve());
      try {
        await sql.begin("", (db) => lend(db, work, () => isLost).finally(hold));
      } finally {
        isLost = true;
      }
    },
    // The pool has no events, so this counts the transactions that get a connection.
    progress: observe(sql, (count) => {
      intercept(sql, "begin", (proceed, args) => {
        checkStrayWrite();
        const work = args.pop() as (db: T) => unknown;
        args.push((db: T) => {
          count();
          return work(db);
        });
        return proceed();
      });
    }),
  };
}

async function transact<C extends object>(
  send: (statement: string) => Promise<unknown>,
  connection: C,
  work: (connection: C) => Promise<void>,
): Promise<void> {
  await send("BEGIN");
  try {
    await lend(connection, work);
    await send("COMMIT");
  } catch (error) {
    await send("ROLLBACK").catch(() => undefined);
    throw error;
  }
}
