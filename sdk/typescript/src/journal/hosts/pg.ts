import type { EventEmitter } from "node:events";

import {
  type Adapter,
  type Batching,
  batchings,
  type Connection,
  type Pool,
  type Replies,
  type Result,
  type Statement,
} from "../core/adapter.js";
import { JournalError } from "../core/errors.js";
import { transactionEnded } from "../core/work.js";
import { watchConnectionsLike, watchPoolsLike } from "./drivers.js";
import { Groups } from "./pg-groups.js";
import { Prepared } from "./pg-prepared.js";
import { lend, observe } from "./shared.js";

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
    (pool as Partial<EventEmitter>).on?.("acquire", watchConnectionsLike);
    watchPoolsLike(pool);
  });

  const prepared = new Prepared();
  const groups = new Groups(borrow, prepared);
  /** The transaction behind each loan of a connection. */
  const transactions = new Map<Connection, Transaction>();
  const transact = (work: Work, isBatched: boolean): Promise<void> =>
    borrow((connection) => {
      const transaction = new Transaction(connection, prepared);
      return transaction.run(isBatched, (db) => {
        transactions.set(db, transaction);
        return work(db).finally(() => transactions.delete(db));
      });
    });

  let emptyQueues = 0;
  const adapter: Adapter<Connection> = {
    dialect: "postgresql",
    lendsConnections: true,
    query(text, values, db) {
      if (!db) return borrow((connection) => prepared.query(connection, text, values, true));
      return transactions.get(db)?.query({ text, values }) ?? db.query(text, values);
    },
    transaction: (work) => transact(work, false),
    progress() {
      // A pool without a queue is not starved, however long a paused database takes to connect.
      if (Reflect.get(pool, "waitingCount") === 0) emptyQueues++;
      return releases() + emptyQueues;
    },
  };
  const batching: Batching<Connection> = {
    transaction: (work) => transact(work, true),
    send: (statements, db) =>
      transactions.get(db)?.send(statements) ?? Promise.reject(transactionEnded()),
    commit: (statements, db) =>
      transactions.get(db)?.commit(statements) ?? Promise.reject(transactionEnded()),
    share: (statement, database) => groups.commit(statement, database),
  };
  batchings.set(adapter, batching);
  return adapter;
}

type Work = (db: Connection) => Promise<void>;

class Transaction {
  #hasBegun = false;
  #hasSentCommit = false;

  constructor(
    private readonly connection: Connection,
    private readonly prepared: Prepared,
  ) {}

  async run(isBatched: boolean, work: Work): Promise<void> {
    if (!isBatched) await this.connection.query("BEGIN", []);
    this.#hasBegun = !isBatched;
    try {
      await lend(this.connection, work, () => !this.#hasBegun || this.#hasSentCommit);
      if (!this.#hasSentCommit) await this.connection.query("COMMIT", []);
    } catch (error) {
      await this.connection.query("ROLLBACK", []).catch(() => undefined);
      throw error;
    }
  }

  async query({ text, values }: Statement): Promise<Result> {
    if (this.#hasBegun) return this.prepared.query(this.connection, text, values, false);
    const [result] = await this.send([{ text, values }]);
    return result;
  }

  async send(statements: Statement[]): Promise<Result[]> {
    const begin = this.#hasBegun ? [] : [{ text: "BEGIN", values: [] }];
    const replies = await this.prepared.batch(this.connection, [...begin, ...statements]);
    if (replies.error) throw replies.error as Error;
    this.#hasBegun = true;
    return replies.results.slice(begin.length);
  }

  commit(statements: Statement[]): Promise<Replies> {
    this.#hasSentCommit = true;
    return this.prepared.batch(this.connection, [...statements, { text: "COMMIT", values: [] }]);
  }
}
