/** Concurrent attempts share commits, but never each other's failures, locks or databases. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { afterEach, beforeEach, test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { type Attempt, Journal, SupersededError } from "oncegate/journal";
import pg from "pg";

import { gate, newHeader } from "./support.js";

const pools: pg.Pool[] = [];
let pool: pg.Pool;
let journal: Journal<pg.PoolClient>;
beforeEach(async () => {
  pool = await newPool();
  journal = new Journal(pool, { idleTimeoutMs: 600_000 });
});
afterEach(() => Promise.all(pools.splice(0).map((opened) => opened.end())));

/** Each pool has its own schema, and so its own identity. */
async function newPool(processID?: number): Promise<pg.Pool> {
  const schema = `s${randomUUID().slice(0, 8)}`;
  const options = `-c search_path=${schema}`;
  const opened = new pg.Pool({ connectionString: process.argv[2], options });
  if (processID) opened.on("connect", (client) => Object.assign(client, { processID }));
  pools.push(opened);
  await opened.query(`CREATE SCHEMA ${schema}`);
  await new Journal(opened).createTables();
  return opened;
}

async function requiredHeader(): Promise<string> {
  return `${newHeader()}; required; database="${await journal.databaseId()}"`;
}

async function begin(count: number): Promise<Attempt<pg.PoolClient>[]> {
  const attempts = [];
  while (attempts.length < count) attempts.push(await journal.beginHeader(await requiredHeader()));
  return attempts;
}

/** Asserts that the attempts complete, and counts the transactions that have finished journals. */
async function finishTogether(attempts: Attempt<pg.PoolClient>[]): Promise<number | null> {
  const markers = await Promise.all(attempts.map((attempt) => attempt.finish(201)));
  for (const marker of markers) assert.match(String(marker), /^complete/);
  const commits = "SELECT DISTINCT xmin::text FROM oncegate_journals WHERE state = 'finished'";
  return (await pool.query(commits)).rowCount;
}

async function beforeWrite(table: string, body: string): Promise<void> {
  await pool.query(`
    CREATE FUNCTION hook() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ${body}; RETURN NEW; END $$;
    CREATE TRIGGER hook BEFORE INSERT OR UPDATE ON ${table} FOR EACH ROW EXECUTE FUNCTION hook()`);
}

test("concurrent attempts share a commit, which leaves no setting behind", async () => {
  assert.equal(await finishTogether(await begin(8)), 1);
  assert.deepEqual((await pool.query("SHOW lock_timeout")).rows, [{ lock_timeout: "0" }]);
});

test("nothing is shared behind a pooler", async () => {
  pool = await newPool(-1);
  journal = new Journal(pool);
  assert.equal(await finishTogether(await begin(3)), 3);
});

test("a new journal's unsynced commit is not shared", async () => {
  const header = await requiredHeader();
  const attempts = await begin(2);
  await Promise.all([journal.beginHeader(header), finishTogether(attempts)]);
  assert.equal((await pool.query("SELECT DISTINCT xmin::text FROM oncegate_journals")).rowCount, 2);
});

test("each call records its own result, whatever the number and the sizes", async () => {
  const attempts = await begin(40);
  const results = attempts.map((_, index) => "x".repeat(250 * index));
  await Promise.all(attempts.map((attempt, index) => attempt.call("charge", () => results[index])));

  const { rows } = await pool.query<{ result: string }>(
    "SELECT result::json FROM oncegate_steps ORDER BY length(result)",
  );
  const recorded = rows.map((row) => row.result);
  assert.deepEqual(recorded, results);
});

test("a superseded attempt makes no call beside its successor", async () => {
  const header = await requiredHeader();
  const earlier = await journal.beginHeader(header);
  const later = await journal.beginHeader(header);
  const refused = earlier.callOnce("notice", () => assert.fail());
  const sent = later.callOnce("notice", () => "sent");
  await assert.rejects(refused, SupersededError);
  assert.equal(await sent, "sent");
});

test("one statement's error fails only its own attempt", async () => {
  await beforeWrite("oncegate_steps", "IF NEW.name = 'step1' THEN RAISE check_violation; END IF");
  const calls = (await begin(3)).map((attempt, index) => attempt.call(`step${index}`, () => index));
  const statuses = (await Promise.allSettled(calls)).map(({ status }) => status);
  assert.deepEqual(statuses, ["fulfilled", "rejected", "fulfilled"]);
  assert.equal((await pool.query("TABLE oncegate_steps")).rowCount, 2);
});

test("no call is made if the connection ends before the commit", async () => {
  const disconnect = "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60)";
  await beforeWrite("oncegate_steps", `IF NEW.name = 'step1' THEN ${disconnect}; END IF`);
  const calls = (await begin(2)).map((attempt, index) =>
    attempt.call(`step${index}`, () => assert.fail()),
  );
  await Promise.all(calls.map((call) => assert.rejects(call, /database failed/)));
});

for (const position of ["in the same group", "in the previous group"]) {
  test(`a locked journal ${position} holds up no other`, async () => {
    const [locked, other] = await begin(2);
    const entered = gate();
    const leave = gate();
    const saved = locked.transaction("save", async (db) => {
      await db.query("SELECT 1");
      entered.open();
      await leave.opened;
    });
    await entered.opened;

    const waiting = locked.call("charge", () => 1);
    if (position === "in the previous group") {
      await once(pool, "acquire");
      await setImmediate();
    }
    assert.equal(await other.call("charge", () => 2), 2);
    leave.open();
    assert.deepEqual(await Promise.all([waiting, saved.then(() => "saved")]), [1, "saved"]);
  });
}

test("a group survives a reset of its session", async () => {
  await finishTogether(await begin(2));
  const attempts = await begin(2);
  await pool.query("DEALLOCATE ALL");
  await finishTogether(attempts);
});

test("a pool that follows the request's tenant keeps their statements apart", async () => {
  const current = new AsyncLocalStorage<pg.Pool>();
  const tenants = [pool, await newPool()];
  journal = new Journal({ connect: () => (current.getStore() ?? assert.fail()).connect() });
  const attempts = await Promise.all(tenants.map((tenant) => current.run(tenant, begin, 2)));
  await Promise.all(
    tenants.map((tenant, index) => current.run(tenant, finishTogether, attempts[index])),
  );
});
