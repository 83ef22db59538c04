import type { Adapter } from "../core/adapter.js";
import { currentWork, outsideSteps } from "../core/context.js";
import { Answer } from "../core/host.js";
import { warnOfChange } from "./private.js";
import { checkRoot, intercept, lend, observe } from "./shared.js";
import { checkStrayWrite, isWrite } from "./writes.js";

interface Statements {
  unsafe(text: string, values: never, options?: never): PromiseLike<unknown>;
}

export interface Postgres<T = Statements> extends Statements {
  begin(options: string, work: (sql: T) => Promise<void>): Promise<unknown>;
}

type Reply = object[] & { state?: { pid?: number } };

/** The private parts of a query. Its handler stands for the pool, or for one connection. */
interface Query {
  handle?(): unknown;
  handler?: object;
  strings?: string[];
  executed?: boolean;
}

interface Options {
  prepare?: boolean;
  max_pipeline?: number;
}

/**
 * Version 3 reads `max_pipeline` only once. This option of a statement makes it treat the
 * connection as full, so that it sends no other statement behind one without parameters.
 */
const UNPIPELINED = { onexecute: () => false };

const poolers = new WeakMap<object, Pooler>();
/** The handlers of the steps' transactions, and of their savepoints. */
const stepHandlers = new WeakSet<object>();

/** Takes the `sql` function of postgres.js. A transaction step gets a `TransactionSql`. */
export function postgresAdapter<T extends Statements>(sql: Postgres<T>): Adapter<T> {
  checkRoot(typeof sql?.begin === "function" && "end" in sql, "the result of postgres()");
  const pooler = poolers.get(sql) ?? new Pooler(sql);
  poolers.set(sql, pooler);
  return {
    dialect: "postgresql",
    lendsConnections: true,
    async query(text, values, db) {
      const options = db ? undefined : UNPIPELINED;
      const send = async (): Promise<unknown> =>
        await (db ?? sql).unsafe(text, values as never, options as never);
      const rows = (await (db ? send() : pooler.during(send))) as [] & { count: number };
      return { rows: [...rows], rowCount: rows.count };
    },
    async transaction(work) {
      // Version 3 rejects as soon as the connection is lost, and then reuses it. Whatever this
      // transaction sent after that, even its ROLLBACK, would reach another caller's session.
      let isLost = false;
      const hold = (): Promise<void> => new Promise((resolve) => !isLost && resolve());
      try {
        await pooler.during(() =>
          sql.begin("", (db) => lend(allowWrites(db), work, () => isLost).finally(hold)),
        );
      } finally {
        isLost = true;
      }
    },
    // The pool has no events, so this counts the transactions that get a connection.
    progress: observe(sql, (count) => {
      refuseStrayWrites(sql);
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

/** No hook can replace a `sql` function, but the queries of every client start in `handle`. */
function refuseStrayWrites(sql: Statements): void {
  const unsent = sql.unsafe("", [] as never) as Query;
  if (!unsent.handle || !unsent.handler || !unsent.strings) {
    warnOfChange("postgres.js's queries", "a step can write outside its transaction unnoticed");
    return;
  }

  const prototype = Object.getPrototypeOf(unsent) as object;
  observe(prototype, () =>
    intercept(prototype, "handle", (proceed, _, query) => {
      const { handler = {}, strings = [], executed } = query as Query;
      const isOutside = currentWork()?.hasLoan && !executed && !stepHandlers.has(handler);
      if (isOutside && isWrite(strings.join("?"))) checkStrayWrite();
      return proceed();
    }),
  );
}

/** Marks a step's transaction, and each savepoint that its work opens. */
function allowWrites<T extends Statements>(db: T): T {
  const { handler = {} } = db.unsafe("", [] as never) as Query;
  stepHandlers.add(handler);
  intercept(db, "savepoint", (proceed, args) => {
    const work = args.at(-1) as (inner: T) => unknown;
    // As a template's tag, it runs only that statement.
    if (typeof work !== "function") return outsideSteps(proceed);
    args[args.length - 1] = (inner: T) => work(allowWrites(inner));
    return proceed();
  });
  return db;
}

/**
 * By default, postgres.js prepares the work's statements, and version 3 even its COMMIT. A pooler
 * may send those to a session that lacks them, and may never answer pipelined ones. Behind a
 * pooler, the client's options for both are therefore off while the journal is using it.
 */
class Pooler {
  readonly #options: Options;
  readonly #original: Options;
  #isPresent?: Promise<boolean>;
  #uses = 0;

  constructor(private readonly sql: Statements & { options?: Options }) {
    this.#options = sql.options ?? {};
    this.#original = { prepare: this.#options.prepare, max_pipeline: this.#options.max_pipeline };
  }

  async during(use: () => Promise<unknown>): Promise<unknown> {
    this.#isPresent ??= this.#detect().catch((error: unknown) => {
      this.#isPresent = undefined;
      throw error;
    });
    if (!(await this.#isPresent)) return use();

    this.#uses++;
    Object.assign(this.#options, { prepare: false, max_pipeline: 1 });
    try {
      return await use();
    } finally {
      this.#uses--;
      if (this.#uses === 0) Object.assign(this.#options, this.#original);
    }
  }

  /** What is safe behind a pooler is safe anywhere, so an unknown server counts as one. */
  async #detect(): Promise<boolean> {
    let hasHook = false;
    const options = { onexecute: () => (hasHook = true) };
    const reply = await this.sql.unsafe("SELECT pg_backend_pid()", [] as never, options as never);
    if (isFromPooler(reply as Reply) === Answer.No) return false;

    this.#checkControls(hasHook);
    return true;
  }

  #checkControls(hasHook: boolean): void {
    const remedy = "behind a pooler, turn off its prepared statements and pipelining yourself";
    const { prepare, max_pipeline: depth } = this.#original;
    if (prepare === undefined || depth === undefined) {
      warnOfChange("postgres.js's options", remedy);
      return;
    }

    // The option `min` came with version 4, which needs no hook. A full pipeline skips the hook.
    const needsHook = !("min" in this.#options) && depth > 1;
    if (needsHook && !hasHook) warnOfChange("postgres.js's onexecute", remedy);
  }
}

/** A pooler invents the process ID that it tells its clients. */
function isFromPooler(reply: Reply): Answer {
  const pid = reply.state?.pid;
  if (pid === undefined) {
    warnOfChange("postgres.js's state.pid", "every server counts as a pooler");
    return Answer.Unknown;
  }
  return Number(Object.values(reply[0])[0]) === pid ? Answer.No : Answer.Yes;
}
