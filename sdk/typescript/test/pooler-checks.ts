/** A transaction step is done only if it has committed, also behind PgBouncer. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";

import { type Adapter, Journal, postgresAdapter } from "oncegate/journal";
import postgres from "postgres3";

import { open } from "./libraries.js";
import { newHeader } from "./support.js";

const PAYMENTS = 40;
const [url, ...names] = process.argv.slice(2);
const sql = postgres(url, { prepare: false });
await new Journal(postgresAdapter(sql)).createTables();
after(() => sql.end());

for (const id of names) {
  test(`${id} saves every payment in its first attempt`, async (context) => {
    const library = await open(id, url, 10);
    context.after(library.close);
    const journal = new Journal(library.source, { poolTimeoutMs: 60_000 });
    const pay = async (): Promise<unknown> => {
      const attempt = await journal.beginHeader(newHeader());
      await attempt.callOnce("charge", () => "paid");
      await attempt.transaction("save", async (db) => {
        await library.insert(db, { id, run: randomUUID() });
      });
      return attempt.finish(201);
    };

    const markers = await Promise.all(Array.from({ length: PAYMENTS }, pay));
    assert.deepEqual(new Set(markers), new Set(["complete"]));
    assert.equal((await sql`SELECT FROM payments WHERE id = ${id}`).count, PAYMENTS);
  });
}

// A burst of requests mixes the two kinds while a required journal identifies its database.
test("version 3 pipelines nothing behind a statement without parameters", async (context) => {
  const single = postgres(url, { max: 1 });
  context.after(() => single.end({ timeout: 0 }));
  const adapter = postgresAdapter(single);
  for (let round = 0; round < PAYMENTS; round++) {
    const first = adapter.query("SELECT 1", []);
    const second = adapter.query("SELECT $1::integer AS round", [String(round)]);
    assert.deepEqual((await Promise.all([first, second]))[1].rows, [{ round }]);
  }
});

test("a rollback that the library takes for its commit fails the step", async () => {
  const honest = postgresAdapter(sql) as Adapter<unknown>;
  const careless: Adapter<unknown> = {
    ...honest,
    transaction: (work) =>
      honest.transaction(async (db) => {
        await work(db);
        await honest.query("ROLLBACK AND CHAIN", [], db);
      }),
  };
  const attempt = await new Journal(careless).beginHeader(newHeader());
  const saved = attempt.transaction("save", (db) => typeof db, { finalOn: () => true });
  await assert.rejects(saved, /rolled back/);
  assert.equal(await attempt.finish(400), "incomplete");
});
