import type { Adapter } from "../adapter.js";
import { checkStrayWrite } from "../context.js";
import { EARLY_COMMIT } from "../dialect.js";
import { checkRoot, dialectOf, isWrite, observe, transactionEnded } from "./shared.js";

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
  return {
    dialect: dialectOf(source.options.type),
    async query(text, values, manager) {
      // Subscribers that write before a commit must be part of the transaction.
      const run = (runner: Runner): Promise<Reply | void> =>
        text === EARLY_COMMIT ? runner.commitTransaction() : runner.query(text, values, true);
      const reply = await (manager ? run(manager.queryRunner as Runner) : borrow(run));
      return { rows: reply?.records ?? [], rowCount: reply?.affected ?? null };
    },
    transaction: (work) => borrow((runner) => transact(runner, () => work(runner.manager))),
    progress: () => subscribe()(),
  };
}

async function transact(runner: Runner, work: () => Promise<void>): Promise<void> {
  steps.set(runner, "running");
  try {
    await runner.startTransaction();
    await work();
    if (runner.isTransactionActive) await runner.commitTransaction();
  } catch (error) {
    steps.set(runner, "failed");
    // Each call ends one level, and unfinished work may have left a savepoint.
    while (runner.isTransactionActive) await runner.rollbackTransaction();
    throw error;
  }
}

function beforeQuery({ query, queryRunner }: { query: string; queryRunner: Runner }): void {
  if (!isWrite(query)) return;
  if (steps.get(queryRunner) === "failed") throw transactionEnded();
  if (!steps.has(queryRunner)) checkStrayWrite();
}
