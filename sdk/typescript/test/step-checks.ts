/** Results, final errors and concurrent steps, with PostgreSQL and Stripe's library. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import express from "express";
import { FinalError, type Jsonified, NothingSent } from "oncegate";
import { type Attempt, Journal, type StepOptions } from "oncegate/journal";
import { InMemoryClient } from "oncegate/testing";
import pg from "pg";
import Stripe from "stripe";

import { gate, newHeader, warningsOf } from "./support.js";

const API_KEY = "sk_test_dummy";
const [connectionString, port] = process.argv.slice(2);
const stripe = new Stripe(API_KEY, { host: "127.0.0.1", port, protocol: "http", telemetry: false });
const pool = new pg.Pool({ connectionString });
const journal: Journal<pg.PoolClient> = new Journal(pool);
await journal.createTables();
after(() => pool.end());

const never = (): never => assert.fail("the work ran again");

function charge(payment_method: string): Promise<Stripe.Response<Stripe.PaymentIntent>> {
  const metadata = { order: randomUUID() };
  return stripe.paymentIntents.create({ amount: 1200, currency: "eur", payment_method, metadata });
}

/** Checks a call without a journal, in a first attempt and in a replay. Returns what is stored. */
async function everywhere<T>(
  work: () => T | Promise<T>,
  check: (step: Promise<Jsonified<T>>) => Promise<unknown>,
  options?: StepOptions,
): Promise<string> {
  const header = newHeader();
  for (const [n, given] of [undefined, header, header].entries()) {
    const attempt: Attempt = await journal.beginHeader(given);
    await check(attempt.call<T>("charge", n < 2 ? work : never, options));
    assert.equal(await attempt.finish(402), given && "complete");
  }
  const stored = JSON.stringify(await journal.inspect(header));
  assert.ok(!stored.includes(API_KEY), stored);
  return stored;
}

test("a Stripe result is recorded", async () => {
  const check = async (step: Promise<{ amount: number }>): Promise<void> =>
    assert.equal((await step).amount, 1200);
  assert.equal(await warningsOf(() => everywhere(() => charge("pm_card_visa"), check)), "");
});

test("an entity keeps a request that has no credentials", async () => {
  class Delivery {
    constructor(readonly request: object) {}
  }
  const request = { headers: { "idempotency-key": "1" }, body: "paid" };
  const check = async (step: Promise<unknown>): Promise<void> =>
    assert.deepEqual(await step, { request });
  await everywhere(() => new Delivery(request), check);
  await everywhere(() => new Delivery({ headers: { "x-api-key": API_KEY } }), (step) => step);
});

test("a pool that is slow to connect is not starved", async (context) => {
  const slow = new pg.Pool({ connectionString, onConnect: () => sleep(200) });
  context.after(() => slow.end());
  const attempt = await new Journal(slow, { poolTimeoutMs: 25 }).beginHeader(newHeader());
  assert.equal(await attempt.finish(201), "complete");
});

test("an HTTP client's request is not recorded", async () => {
  const config = { headers: { authorization: API_KEY } };
  await everywhere(() => Object.assign(new Error(), { config }), (step) => step);
  const headers = Object.assign(new (class ClientHeaders {})(), config.headers);
  await everywhere(() => ({ status: 200, config: { headers } }), (step) => step);
});

test("a subclass of FinalError needs no rule, and ends a worker", async () => {
  class Declined extends FinalError {}
  const fail = (): Promise<never> => Promise.reject(new Declined("no", { data: { code: 51 } }));
  await everywhere(fail, async (step) => {
    await assert.rejects(step, (it) => it instanceof Declined);
    await assert.rejects(step, (it) => !(it instanceof class Other extends FinalError {}));
    await assert.rejects(step, { type: "Declined", data: { code: 51 } });
  });
  const client = new InMemoryClient();
  for (const replayed of [false, true]) {
    const run = client.run("jobs", 1, 1, async (it) => (await journal.begin(it)).call("a", fail));
    await assert.rejects(run, { type: "Declined", replayed });
  }
});

test("cancellations, unsent calls and failing tests are not final", async () => {
  for (const [error, finalOn] of [
    [AbortSignal.abort().reason, [Error]],
    [new NothingSent(), () => true],
    [new Error(), never],
  ] as const) {
    const attempt = await journal.beginHeader(newHeader());
    const step = attempt.call("charge", () => Promise.reject(error), { finalOn });
    await assert.rejects(step, (it) => it === error);
    assert.equal(await attempt.finish(402), "incomplete");
  }
});

test("a bigint stays one, and nothing else becomes one", async () => {
  const value = { id: 2n ** 70n, all: [-1n, 0n, 1e21, 1.5, "1E0", '"1E0\\'], "2E0": 1 };
  const check = async (step: Promise<typeof value>): Promise<void> =>
    assert.deepEqual(await step, value);
  await everywhere(() => value, check);
  await everywhere(() => 7n, async (step) => assert.equal((await step) + 1n, 8n));
});

test("misused options are logged", async () => {
  const attempt = await journal.beginHeader(newHeader());
  const warnings = await warningsOf(async () => {
    await attempt.call("charge", () => 1, { fallbackKey: "order-1" });
    await attempt.transaction("save", () => 1);
  });
  assert.match(warnings, /pass it as `key`.*"save" does not take/s);
});

test("a step may read through the pool, but not write", async () => {
  const inStep = async (text: string): Promise<unknown> =>
    (await journal.beginHeader(newHeader())).transaction("save", () => pool.query(text));
  const write = "DELETE FROM oncegate_steps WHERE false";
  const writes = [`/* tag */ ${write}`, `BEGIN; ${write}; END`, `WITH it AS (${write}) SELECT 1`];
  for (const text of writes) await assert.rejects(inStep(text), /"save" writes outside/);

  await inStep(`SELECT '; ${write}', replace('a', 'a', 'b') -- ; ${write}`);
  await inStep("WITH it AS (SELECT 1) SELECT 1 FROM oncegate_steps WHERE false FOR\nUPDATE NOWAIT");
});

test("a connection from before the step cannot write in it", async () => {
  const connection = await pool.connect();
  const write = (): Promise<unknown> => connection.query("DELETE FROM oncegate_steps WHERE false");
  const attempt = await journal.beginHeader(newHeader());
  await assert.rejects(attempt.transaction("save", write), /"save" writes outside/);
  await write().finally(() => connection.release());
});

test("a client without a pool cannot write in a step", async (context) => {
  const client = new pg.Client({ connectionString });
  await client.connect();
  context.after(() => client.end());
  const write = (): Promise<unknown> => client.query("DELETE FROM oncegate_steps WHERE false");
  const attempt = await journal.beginHeader(newHeader());
  await assert.rejects(attempt.transaction("save", write), /"save" writes outside/);
  await write();
});

test("a step may write through a pool's wrapper of its connection", async () => {
  const connect = async () => {
    const client = await pool.connect();
    const query = (text: string, values?: unknown[]) =>
      sleep(0).then(() => client.query(text, values));
    return { query, release: (destroy?: boolean) => client.release(destroy) };
  };
  const attempt = await new Journal({ connect }).beginHeader(newHeader());
  await attempt.transaction("save", (db) => db.query("DELETE FROM oncegate_steps WHERE false"));
  assert.equal(await attempt.finish(201), "complete");
});

test("other code may write on the connection that a step's read releases", async (context) => {
  const small = new pg.Pool({ connectionString, max: 2 });
  context.after(() => small.end());
  const attempt = await new Journal(small).beginHeader(newHeader());
  const held = gate();
  const other = held.opened.then(() => small.query("DELETE FROM oncegate_steps WHERE false"));
  await attempt.transaction("save", async () => {
    const connection = await small.connect();
    held.open();
    await connection.query("SELECT 1");
    connection.release();
    await other;
  });
  assert.equal((await other).command, "DELETE");
});

test("an application's adapter may run its steps on a pool that a journal watches", async () => {
  const own = new Journal<pg.PoolClient>({
    dialect: "postgresql",
    query: (text, values, db) => (db ?? pool).query(text, values),
    async transaction(work) {
      const db = await pool.connect();
      await db.query("BEGIN");
      await work(db).finally(() => db.query("COMMIT").finally(() => db.release()));
    },
  });
  const attempt = await own.beginHeader(newHeader());
  await attempt.transaction("save", (db) => db.query("DELETE FROM oncegate_steps WHERE false"));
  assert.equal(await attempt.finish(201), "complete");
});

test("without a journal, a response that would not finish is logged", async (context) => {
  const app = express().post("/", async (_, res) => {
    const attempt = await journal.begin(res);
    await attempt.call("pay", () => charge("pm_card_chargeDeclined")).catch(() => undefined);
    res.sendStatus(402);
  });
  const server = app.listen(0, "127.0.0.1");
  context.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const warnings = await warningsOf(() => fetch(url, { method: "POST" }));
  assert.match(warnings, /would not finish: the step "pay" .* StripeCardError.* finalOn/);
});

test("when Promise.all rejects early, the next attempt finds the other outcomes", async () => {
  const [header, sending, sent] = [newHeader(), gate(), gate()];
  const decline = (): Promise<never> => sending.opened.then(() => Promise.reject(new FinalError()));
  for (const expected of ["incomplete", "complete; effects"]) {
    const attempt = await journal.beginHeader(header);
    const steps = [
      attempt.call("charge", decline),
      attempt.callOnce("notice", () => Promise.all([sending.open(), sent.opened])),
    ];
    await assert.rejects(Promise.all(steps), FinalError);
    setTimeout(sent.open, 100);
    assert.equal(await attempt.finish(402), expected);
  }
});
