/** A driver that changes a private part causes a warning, and still completes a payment. */

import assert from "node:assert/strict";
import { test } from "node:test";

import mysql from "mysql2/promise";
import { Journal, mysql2Adapter, postgresAdapter } from "oncegate/journal";
import pg from "pg";
import postgres from "postgres3";

import { type Library, open } from "./libraries.js";
import { newHeader, warningsOf } from "./support.js";

type Method = (...args: unknown[]) => unknown;

const [direct, pooled, mysqlUrl] = process.argv.slice(2);

/** Completes a payment, and returns its warnings. */
function pay<T>(source: Library<T>["source"]): Promise<string> {
  return warningsOf(async () => {
    const journal = new Journal(source);
    if (Reflect.get(source, "dialect") === "mysql") await journal.createTables();
    const attempt = await journal.beginHeader(newHeader());
    await attempt.call("charge", (key) => key);
    await attempt.transaction("save", (db) => typeof db);
    assert.equal(await attempt.finish(201), "complete");
  });
}

/** A pool of a version of pg that treats custom queries differently. */
function poolWith(change: (query: Record<string, Method>) => void): pg.Pool {
  class Client extends pg.Client {}
  Reflect.set(Client.prototype, "query", function (this: Client, ...args: unknown[]) {
    if ("submit" in Object(args[0])) change(args[0] as Record<string, Method>);
    return (pg.Client.prototype.query as Method).apply(this, args);
  });
  return new pg.Pool({ connectionString: direct, Client });
}

// Each warning is logged once, so this comes first.
test("today's drivers cause no warning", async (context) => {
  const urls = [direct, pooled];
  const cases = ["pg", "postgres", "postgres3"].flatMap((id) => urls.map((url) => [id, url]));
  for (const [id, url] of [...cases, ["mysql2", mysqlUrl]]) {
    const library = await open(id, url, 2);
    context.after(library.close);
    assert.equal(await pay(library.source), "", id);
  }
});

test("pg without processID", async (context) => {
  const pool = new pg.Pool({ connectionString: direct });
  context.after(() => pool.end());
  pool.on("connect", (client) => Reflect.deleteProperty(client, "processID"));
  assert.match(await pay(pool), /this version of pg's processID/);
});

test("pg with other methods for custom queries", async (context) => {
  const pool = poolWith((query) => {
    const { submit } = query;
    query.submit = () => submit({});
  });
  context.after(() => pool.end());
  assert.match(await pay(pool), /this version of pg's custom queries/);
});

test("pg with another form of rows gets no custom query after the probe", async (context) => {
  let count = 0;
  const pool = poolWith((query) => {
    count++;
    const { handleDataRow } = query;
    query.handleDataRow = () => handleDataRow({});
  });
  context.after(() => pool.end());
  await pay(pool);
  assert.equal(count, 1);
});

const POSTGRES_CHANGES: Record<string, (unsafe: Method) => object> = {
  options: () => ({ options: undefined }),
  onexecute: (unsafe) => ({ unsafe: (text: string, values: unknown) => unsafe(text, values) }),
  queries: (unsafe) => ({ unsafe: async (...args: unknown[]) => await unsafe(...args) }),
  "state.pid": (unsafe) => ({
    unsafe: async (...args: unknown[]) =>
      Object.assign((await unsafe(...args)) as object, { state: {} }),
  }),
};
for (const [part, change] of Object.entries(POSTGRES_CHANGES)) {
  test(`postgres.js without ${part}`, async (context) => {
    const sql = postgres(pooled, { prepare: false });
    context.after(() => sql.end());
    // The driver itself still needs these parts, so only the adapter sees the change.
    const changed = { ...sql, ...change(sql.unsafe as Method) };
    const warnings = await warningsOf(() => pay(postgresAdapter(changed)));
    assert.match(warnings, RegExp(`this version of postgres.js's ${part}`));
  });
}

test("mysql2 that bypasses releaseConnection", async (context) => {
  const pool = mysql.createPool(mysqlUrl);
  context.after(() => pool.end());
  const adapter = mysql2Adapter(pool);
  Reflect.deleteProperty(pool.pool, "releaseConnection");
  assert.match(await pay(adapter), /this version of mysql2's releaseConnection/);
});
