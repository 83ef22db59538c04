import type { Adapter } from "../adapter.js";
import { checkStatement, checkStrayWrite } from "../context.js";
import { EARLY_COMMIT } from "../dialect.js";
import { transactionEnded } from "../work.js";
import { checkRoot, dialectOf, isWrite, observe } from "./shared.js";

interface Reply {
  records?: unknown[];
  affected?: number;
}

interface Runner {
  query(text: string, values: unknown[], isStructured: true): Promise<Reply>;
  startTransaction(): Promise<void>;
  commitTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
  release(): Promise<void>;
  isTransactionActive: boolean;
}

interface DataSource<T> {
  options: { type: string };
  subscribers: object[];
  createQueryRunner(mode: "master"): Runner & { manager: T };
}

const COMMIT_HOOKS = ["beforeTransactionCommit", "afterTransactionCommit"];
const steps = new WeakMap<Runner, "running" | "failed">();

/** Takes a `DataSource`. A transaction step gets an `EntityManager`. */
export function typeormAdapter<T extends { queryRunner?: Runner }>(
  source: DataSource<T>,
): Adapter<T> {
  checkRoot(typeof source?.createQueryRunner === "function", "a TypeORM DataSource");
  // `initialize` replaces the array, and may be called after this function.
  const subscribe = (): (() => number) =>
    observe(source.subscribers, (afterQuery) => {
      source.subscribers.push({ beforeQuery, afterQuery });
    });
  async function borrow<R>(work: (runner: Runner & { manager: T }) => Promise<R>): Promise<R> {
    subscribe();
    const runner = source.createQueryRunner("master");
    try {
      return await work(runner);
    } finally {
      await runner.release();
    }
  }
  const dialect = dialectOf(source.options.type);
  return {
    dialect,
    async query(text, values, manager) {
      // Subscribers that write before a commit must be part of the transaction.
      const run = (runner: Runner): Promise<Reply | void> =>
        text === EARLY_COMMIT ? runner.commitTransaction() : runner.query(text, values, true);
      const runner = manager?.queryRunner;
      // An application's adapter may open the transaction through its framework.
      if (runner && !steps.has(runner)) steps.set(runner, "running");
      const reply = await (manager ? run(runner as Runner) : borrow(run));
      return { rows: reply?.records ?? [], rowCount: reply?.affected ?? null };
    },
    transaction: (work) =>
      borrow((runner) => transact(runner, dialect === "mysql", () => work(runner.manager))),
    progress: () => subscribe()(),
    hasCommitHooks: () =>
      source.subscribers.some((subscriber) => COMMIT_HOOKS.some((hook) => hook in subscriber)),
  };
}

async function transact(
  runner: Runner,
  isMysql: boolean,
  work: () => Promise<void>,
): Promise<void> {
  steps.set(runner, "running");
  try {
    await runner.startTransaction();
    await work();
    // Each call ends one level, and unfinished work may have left a savepoint.
    while (runner.isTransactionActive) await runner.commitTransaction();
  } catch (error) {
    steps.set(runner, "failed");
    try {
      while (runner.isTransactionActive) await runner.rollbackTransaction();
    } finally {
      // In MySQL, the journal's rollback removes the savepoints, and begins another transaction.
      if (isMysql) await runner.query("ROLLBACK", [], true);
    }
    throw error;
  }
}

function beforeQuery({ query, queryRunner }: { query: string; queryRunner: Runner }): void {
  if (steps.has(queryRunner)) checkStatement(queryRunner, query);
  if (!isWrite(query)) return;
  if (steps.get(queryRunner) === "failed") throw transactionEnded();
  if (!steps.has(queryRunner)) checkStrayWrite();
}
