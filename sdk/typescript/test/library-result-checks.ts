/** Work may return what BullMQ and pg return, although those objects hold functions. */

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { FlowProducer, Queue } from "bullmq";
import { InMemoryClient } from "oncegate/testing";
import pg from "pg";

const connection = { url: process.env.REDIS_URL };
const queue = new Queue("mails", { connection });
const flows = new FlowProducer({ connection });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
after(() => Promise.all([queue.close(), flows.close(), pool.end()]));

const mail = { name: "receipt", data: { order: 7 } };
const child = { ...mail, queueName: queue.name };

async function replayOf<T>(work: () => Promise<T>) {
  const client = new InMemoryClient();
  const first = await client.run("jobs", 1, 1, work);
  const replay = await client.execute("jobs", 1, 1, work);
  assert.deepEqual(replay, { value: first, replayed: true });
  return replay.value;
}

async function assertQueued(id: string | undefined): Promise<void> {
  assert.deepEqual((await queue.getJob(id ?? ""))?.data, mail.data);
}

test("a job", async () => {
  await assertQueued((await replayOf(() => queue.add(mail.name, mail.data))).id);
});

test("a list of jobs", async () => {
  const [, second] = await replayOf(() => queue.addBulk([mail, mail]));
  await assertQueued(second.id);
});

test("a flow", async () => {
  const flow = await replayOf(() => flows.add({ ...child, children: [child] }));
  await assertQueued(flow.job.id);
  await assertQueued(flow.children?.[0].job.id);
});

test("rows as arrays", async () => {
  const result = await replayOf(() => pool.query({ text: "SELECT 1, 2", rowMode: "array" }));
  assert.deepEqual(result.rows, [[1, 2]]);
});
