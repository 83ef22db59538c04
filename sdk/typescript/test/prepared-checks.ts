/** The journal prepares its statements only where a connection of `pg` keeps them. */

import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";

import { Journal } from "oncegate/journal";
import pg from "pg";

import { newHeader } from "./support.js";

let pool: pg.Pool;
let journal: Journal<pg.PoolClient>;
beforeEach(() => {
  pool = new pg.Pool({ connectionString: process.argv[2], max: 1 });
  journal = new Journal(pool);
});
afterEach(() => pool.end());

/** Completes a request, and counts the session's prepared statements. */
async function pay(header = newHeader()): Promise<number | null> {
  const attempt = await journal.beginHeader(header);
  await attempt.call("charge", (key) => key);
  await attempt.transaction("save", async (db) => void (await db.query("SELECT 1")));
  assert.equal(await attempt.finish(201), "complete");
  return (await pool.query("TABLE pg_prepared_statements")).rowCount;
}

test("each statement is prepared once", async () => {
  assert.deepEqual([await pay(), await pay()], [6, 6]);
});

test("nothing is prepared if the process ID is a pooler's", async () => {
  pool.on("connect", (client) => Reflect.set(client, "processID", -1));
  assert.equal(await pay(), 0);
});

test("an application's wrapper still gets text", async () => {
  pool.on("connect", (client) => {
    const query = client.query.bind(client) as (...args: unknown[]) => unknown;
    Reflect.set(client, "query", (text: string, ...rest: unknown[]) => query(text.trim(), ...rest));
  });
  assert.equal(await pay(), 0);
});

test("a call's result is recorded after a reset of the session", async () => {
  await pay();
  const attempt = await journal.beginHeader(newHeader());
  await attempt.callOnce("notice", async () => void (await pool.query("DISCARD ALL")));
  assert.deepEqual([await attempt.finish(201), await pay()], ["complete", 0]);
});

test("a transaction that meets a reset is left to the next attempt", async () => {
  await pay();
  const header = newHeader();
  const attempt = await journal.beginHeader(header);
  await attempt.call("charge", (key) => key);
  await pool.query("DISCARD ALL");
  await assert.rejects(attempt.transaction("save", (db) => db.query("SELECT 1")), /prepared/);
  assert.deepEqual([await attempt.finish(400), await pay(header)], ["incomplete", 0]);
});

test("a pipelined client gets its statements one by one", async (context) => {
  const pipelined = new pg.Pool({ ...pool.options, pipeline: true });
  context.after(() => pipelined.end());
  journal = new Journal(pipelined);
  await pay();
});

test("a commit that travels with its record still depends on it", async () => {
  const attempt = await journal.beginHeader(newHeader());
  const saved = attempt.transaction("save", async (db) => {
    await db.query("ROLLBACK; BEGIN; INSERT INTO payments VALUES (1)");
  });
  await assert.rejects(saved, /rolled back/);
  assert.equal((await pool.query("TABLE payments")).rowCount, 0);
});
