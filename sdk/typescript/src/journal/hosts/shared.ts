/** What the adapters have in common. They describe each library's types, and import none. */

import type { Result } from "../core/adapter.js";
import { outsideSteps } from "../core/context.js";
import type { Dialect } from "../core/dialect.js";
import { transactionEnded } from "../core/work.js";
import { checkStatement } from "./writes.js";

type Method = (...args: unknown[]) => unknown;

const STATEMENT_METHODS: unknown[] = ["query", "execute", "unsafe", "file", "savepoint", "begin"];
/** The methods of mysql2 and postgres.js that stand for a statement which ends the transaction. */
const CONTROL_METHODS = new Map<unknown, string>([
  ["beginTransaction", "BEGIN"],
  ["commit", "COMMIT"],
  ["rollback", "ROLLBACK"],
]);
const counters = new WeakMap<object, () => number>();
/** The connections that are in a step's transaction. */
const lent = new WeakSet<object>();

export function dialectOf(name: unknown): Dialect {
  if (name === "postgres" || name === "postgresql") return "postgresql";
  if (name === "mysql" || name === "mariadb") return "mysql";
  throw new TypeError(`a journal needs PostgreSQL, MySQL or MariaDB, and not ${String(name)}`);
}

/** Inside a transaction of the application, a rollback would erase the record of a call. */
export function checkRoot(isRoot: unknown, expected: string): void {
  if (isRoot) return;
  throw new TypeError(`this adapter takes ${expected}, and not a connection or a transaction`);
}

/** Returns the SQL in a driver's first argument: text or options. */
export function textOf(query: unknown): unknown {
  const { text, sql } = Object(query) as { text?: string; sql?: string };
  return text ?? sql ?? query;
}

export function fromMysql(reply: unknown): Result {
  const [first] = reply as [object[] | { affectedRows: number }];
  if (Array.isArray(first)) return { rows: first, rowCount: null };
  return { rows: [], rowCount: first.affectedRows };
}

/** Installs hooks once for each client, and returns how often they have called `count`. */
export function observe(client: object, install: (count: () => void) => void): () => number {
  const known = counters.get(client);
  if (known) return known;
  let total = 0;
  const read = (): number => total;
  install(() => void total++);
  counters.set(client, read);
  return read;
}

/** Wraps a method, if it exists, for a library that has no hooks. */
export function intercept(
  target: object,
  name: string,
  wrapper: (proceed: () => unknown, args: unknown[], receiver: unknown) => unknown,
): void {
  const original = Reflect.get(target, name) as Method | undefined;
  if (typeof original !== "function") return;
  Reflect.set(target, name, function (this: unknown, ...args: unknown[]) {
    return wrapper(() => original.apply(this, args), args, this);
  });
}

export function isLent(connection: object): boolean {
  return lent.has(connection);
}

/**
 * Lends a connection to `work`. A statement that comes later, such as from the other branch of a
 * failed `Promise.all`, would commit by itself after the rollback, so it throws instead.
 */
export async function lend<C extends object>(
  connection: C,
  work: (connection: C) => Promise<void>,
  isLost = (): boolean => false,
): Promise<void> {
  let isReturned = false;
  const check = (text: unknown): void => {
    if (isReturned || isLost()) throw transactionEnded();
    checkStatement(loan, text);
  };
  const loan: C = new Proxy(connection, {
    apply(target, _, args: unknown[]) {
      // In postgres.js, a string is an identifier, and a template may be a part of a statement.
      const text = Array.isArray(args[0]) ? String(args[0][0]) : "";
      check(/^\s*end\b/i.test(text) ? "" : text);
      return (target as Method)(...args);
    },
    get(target, name) {
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== "function" || name === "constructor") return member;
      return new Proxy(member as Method, {
        apply(method, _, args: unknown[]) {
          if (STATEMENT_METHODS.includes(name)) check(textOf(args[0]));
          if (CONTROL_METHODS.has(name)) check(CONTROL_METHODS.get(name));
          const send = (): unknown => method.apply(connection, args);
          // The connection may be a wrapper, whose driver must not take this for a stray write.
          return name === "query" || name === "execute" ? outsideSteps(send) : send();
        },
      });
    },
  });
  // A connection of mysql2/promise offers the one that it wraps.
  const forms = [connection, Object(Reflect.get(connection, "connection")) as object];
  for (const form of forms) lent.add(form);
  try {
    await work(loan);
  } finally {
    for (const form of forms) lent.delete(form);
    isReturned = true;
  }
}
