/** TypeORM's default pool for calls, which Vendure's adapter shares. */

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { Journal, typeormAdapter, vendureAdapter } from "oncegate/journal";
import { DataSource, type EntityManager } from "typeorm";

import { newHeader, warningsOf } from "./support.js";

// A call could get no connection from this pool, and a plain copy of it would drop the journal.
const url = process.argv[2];
const source = new DataSource({ type: "postgres", url, poolSize: 1, dropSchema: true });
await source.initialize();
await source.query("CREATE TABLE orders (name text)");
await new Journal(typeormAdapter(source)).createTables();
after(() => source.destroy());

/** Vendure is too large for these tests. Here, its context is just the manager. */
const connection = {
  rawConnection: source,
  withTransaction: (manager: EntityManager, work: (manager: EntityManager) => Promise<void>) =>
    manager.transaction(work),
  getRepository: (manager: EntityManager) => ({ manager }),
};
const adapters = {
  typeorm: typeormAdapter(source),
  vendure: vendureAdapter(connection, source.manager),
};

for (const [name, adapter] of Object.entries(adapters)) {
  test(`${name} keeps a call through a rollback without a callPool`, async () => {
    const header = newHeader();
    let charges = 0;
    async function checkout(fails: boolean): Promise<void> {
      const attempt = await new Journal(adapter, { poolTimeoutMs: 60_000 }).beginHeader(header);
      const work = async (manager: EntityManager): Promise<void> => {
        await manager.query("INSERT INTO orders VALUES ($1)", [name]);
        await attempt.callOnce("charge", () => ++charges, { payload: 10 });
        if (fails) throw new Error("interrupted");
      };
      await attempt.transaction("checkout", work, { withCalls: true });
    }

    await assert.rejects(checkout(true), /interrupted/);
    await checkout(false);
    await checkout(false);
    const orders = await source.query("SELECT 1 FROM orders WHERE name = $1", [name]);
    assert.deepEqual([charges, orders.length], [1, 1]);
  });
}

test("an application's after-commit subscriber gets a warning", async (context) => {
  class TransactionSubscriber {
    afterTransactionCommit(): void {}
  }
  const save = (name: keyof typeof adapters): Promise<string> =>
    warningsOf(async () => {
      const attempt = await new Journal(adapters[name]).beginHeader(newHeader());
      await attempt.transaction(name, (manager) => manager.query("DELETE FROM orders"));
    });
  const { length } = source.subscribers;
  context.after(() => source.subscribers.splice(length));

  source.subscribers.push({ beforeTransactionCommit() {} });
  assert.doesNotMatch(await save("typeorm"), /outbox/);

  source.subscribers.push(new TransactionSubscriber());
  assert.doesNotMatch(await save("vendure"), /outbox/);
  assert.match(await save("typeorm"), /TransactionSubscriber.*outbox/);

  source.subscribers.push({ afterTransactionCommit() {} });
  assert.match(await save("vendure"), /outbox/);
});

test("Vendure's adapter refuses a context that has a transaction", async () => {
  const nested = source.transaction(async (manager) => vendureAdapter(connection, manager));
  await assert.rejects(nested, /remove @Transaction/);
});
