import type { Adapter } from "../adapter.js";
import { checkStrayWrite } from "../context.js";
import type { Dialect } from "../dialect.js";
import { checkRoot, dialectOf, intercept, observe } from "./shared.js";

interface Statements {
  $queryRawUnsafe(text: string, ...values: unknown[]): PromiseLike<unknown>;
  $executeRawUnsafe(text: string, ...values: unknown[]): PromiseLike<number>;
}

interface Limits {
  maxWait?: number;
  timeout?: number;
}

interface Prisma<T> extends Statements {
  $connect(): unknown;
  $transaction(work: (tx: T) => Promise<void>, options?: Limits): Promise<unknown>;
}

const WRITE = /^(create|update|upsert|delete|executeRaw)/;

/**
 * Takes a `PrismaClient` that has a driver adapter. A transaction step gets the same `tx` as in
 * `$transaction`, whose `maxWait` and `timeout` are a minute by default: Prisma's own are shorter
 * than the wait for a frozen attempt.
 */
export function prismaAdapter<T extends Statements>(
  prisma: Prisma<T>,
  { dialect, maxWait = 60_000, timeout = 60_000 }: Limits & { dialect?: Dialect } = {},
): Adapter<T> {
  checkRoot(typeof prisma?.$connect === "function", "a PrismaClient");
  return {
    dialect: dialectOf(dialect ?? Reflect.get(prisma, "_activeProvider")),
    async query(text, values, tx) {
      const db = tx ?? prisma;
      return text.startsWith("SELECT")
        ? { rows: (await db.$queryRawUnsafe(text, ...values)) as object[], rowCount: null }
        : { rows: [], rowCount: await db.$executeRawUnsafe(text, ...values) };
    },
    transaction: (work) => prisma.$transaction(work, { maxWait, timeout }),
    // An extension would see only the queries of the new client that `$extends` returns.
    progress: observe(prisma, (count) => {
      intercept(prisma, "_request", async (proceed, [request]) => {
        const { action, transaction } = request as { action: string; transaction?: object };
        if (!transaction && WRITE.test(action)) checkStrayWrite();
        const result = await proceed();
        count();
        return result;
      });
      intercept(prisma, "$transaction", (proceed, _, receiver) => {
        if ((receiver as Partial<Prisma<T>>).$connect) checkStrayWrite();
        return proceed();
      });
    }),
  };
}
