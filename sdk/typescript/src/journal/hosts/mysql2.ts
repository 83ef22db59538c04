import type { Adapter } from "../core/adapter.js";
import { watchConnectionsLike, watchPoolsLike } from "./drivers.js";
import { warnOfChange } from "./private.js";
import { checkRoot, fromMysql, intercept, lend, observe } from "./shared.js";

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

/** Takes a pool of `mysql2/promise`. A transaction step gets a `PoolConnection`. */
export function mysql2Adapter<C extends MysqlConnection>(pool: MysqlPool<C>): Adapter<C> {
  checkRoot(typeof pool?.getConnection === "function" && pool.pool, "a pool of mysql2/promise");
  const releases = observe(pool.pool, (count) => {
    // The pool emits no event when it passes a connection straight to a waiting caller.
    intercept(pool.pool, "releaseConnection", (proceed) => {
      count();
      return proceed();
    });
    watchPoolsLike(pool.pool);
  });

  async function borrow<T>(work: (connection: C) => Promise<T>): Promise<T> {
    const connection = await pool.getConnection();
    watchConnectionsLike(Reflect.get(connection, "connection"));
    try {
      const result = await work(connection);
      connection.release();
      // A hook that misses the journal's own release also misses those of the application.
      if (releases() === 0) {
        warnOfChange("mysql2's releaseConnection", "a busy pool can exceed poolTimeoutMs");
      }
      return result;
    } catch (error) {
      connection.destroy();
      throw error;
    }
  }
  return {
    dialect: "mysql",
    lendsConnections: true,
    async query(sql, values, db) {
      const options = { sql, rowsAsArray: false, nestTables: false };
      const run = (connection: C): Promise<unknown> => connection.execute(options, values);
      return fromMysql(await (db ? run(db) : borrow(run)));
    },
    transaction: (work) => borrow((connection) => transact(connection, work)),
    progress: releases,
  };
}

async function transact<C extends MysqlConnection>(
  connection: C,
  work: (connection: C) => Promise<void>,
): Promise<void> {
  await connection.query("BEGIN");
  try {
    await lend(connection, work);
    await connection.query("COMMIT");
  } catch (error) {
    await connection.query("ROLLBACK").catch(() => undefined);
    throw error;
  }
}
