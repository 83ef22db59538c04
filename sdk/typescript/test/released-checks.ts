/** This client and that of 0.4.0 share a journal, as they do during a deploy. */

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { FinalError } from "oncegate";
import { Journal } from "oncegate/journal";
import pg from "pg";

import { newHeader } from "./support.js";

const [connectionString, path] = process.argv.slice(2);
const released = (await import(path)) as { Journal: typeof Journal };
const pool = new pg.Pool({ connectionString });
const [old, current] = [new released.Journal(pool), new Journal(pool)];
await old.createTables();
after(() => pool.end());

const never = (): never => assert.fail("the work ran again");

test("each client continues the other's request, before and after the migration", async () => {
  for (const isMigrated of [false, true]) {
    if (isMigrated) await current.createTables();
    for (const [from, to] of [[old, current], [current, old]]) {
      const header = newHeader();
      const first = await from.beginHeader(header);
      await first.callOnce("notice", () => "sent");
      const sent = await first.call("charge", (key) => Promise.reject(key)).catch(String);
      const second = await to.beginHeader(header);
      assert.equal(await second.callOnce("notice", never), "sent");
      assert.equal(await second.call("charge", (key) => key, { key: "order-1" }), sent);
      assert.equal(await second.finish(201), "complete");
    }
  }
});

test("the old client blocks on an application's key and on a final error", async () => {
  for (const [error, key] of [[new Error(), "order-1"], [new FinalError(), undefined]] as const) {
    const header = newHeader();
    const first = await current.beginHeader(header);
    await assert.rejects(first.call("charge", () => Promise.reject(error), { key }));
    const second = await old.beginHeader(header);
    await assert.rejects(second.call("charge", never), { marker: 'blocked; step="charge"' });
  }
});

test("the old client blocks on a step that an operator has decided", async () => {
  const header = `${newHeader()}; report`;
  const first = await current.beginHeader(header);
  await assert.rejects(first.call("charge", () => Promise.reject(new Error())));
  const decision = 'provider=0; decision=new_key; step="charge"; start="5d1c"; remembered=86400';
  const second = await old.beginHeader(`${header}; ${decision}`);
  await assert.rejects(second.call("charge", never), { marker: 'blocked; step="charge"' });
});

test("an attempt that cannot begin is told from an old client by its report", async () => {
  const header = `${newHeader()}; report; finished=1`;
  await assert.rejects(current.beginHeader(header), { marker: /^blocked; report="[\w-]+"$/ });
  assert.equal(await (await old.beginHeader(header)).finish(500), "incomplete");
});
