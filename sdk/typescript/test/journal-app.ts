/** The journal application that sdk/tests/README.md describes. */

import { once } from "node:events";
import type { AddressInfo } from "node:net";

import express from "express";
import { Client, NothingSent } from "oncegate";
import { idempotency } from "oncegate/express";
import { type Attempt, Journal } from "oncegate/journal";
import pg from "pg";

interface Plan {
  run: string;
  steps: { kind: "call" | "call_once" | "transaction"; name: string }[];
  status: number;
  catch?: boolean;
  throw?: boolean;
  reject?: number;
}

interface Command {
  action: "prune" | "close" | "reopen" | "resolve" | "discard" | "inspect";
  journal: string;
  step: string;
  result: unknown;
}

const { DATABASE_URL, CONTROL_URL, ONCEGATE_URL, IDLE_SECONDS } = process.env;
const pool = new pg.Pool({ connectionString: DATABASE_URL, max: 20 }).on("error", console.error);
const journal = new Journal(pool, { idleTimeoutMs: 1000 * Number(IDLE_SECONDS) });
const client = new Client(String(ONCEGATE_URL), { apiKey: "dev" });

async function control<T>(path: string, body: object): Promise<T> {
  const response = await fetch(CONTROL_URL + path, { method: "POST", body: JSON.stringify(body) });
  const text = await response.text();
  if (response.status !== 200) throw response.status === 503 ? new NothingSent() : new Error(text);
  return JSON.parse(text) as T;
}

async function follow(id: string, plan: Plan, attempt: Attempt<pg.PoolClient>): Promise<object> {
  const { run } = plan;
  const results: Record<string, unknown> = {};
  for (const { kind, name } of plan.steps) {
    await control("/at", { run, point: `before:${name}` });
    const effect = (key?: string): Promise<unknown> => control("/effect", { run, name, key });
    const save = async (db: pg.PoolClient): Promise<unknown> => {
      await db.query("INSERT INTO payments (id, run) VALUES ($1, $2)", [id, run]);
      return effect();
    };
    const step = {
      call: () => attempt.call(name, effect),
      call_once: () => attempt.callOnce(name, effect),
      transaction: () => attempt.transaction(name, save),
    }[kind]();
    results[name] = await (plan.catch ? step.catch(() => null) : step);
  }
  await control("/at", { run, point: "end" });
  if (plan.throw) throw new Error("planned");
  return results;
}

const app = express();
app.use("/guarded", idempotency(client, { caller: () => "alice" }));
app.use(express.json());
app.post(["/plain/pay", "/guarded/pay"], async (req, res) => {
  const { id } = req.body as { id: string };
  const plan = await control<Plan>("/plan", { id });
  if (plan.reject) return void res.sendStatus(plan.reject);
  const results = await follow(id, plan, await journal.begin(res));
  res.status(plan.status).json(results);
});
app.post("/worker/pay", async (req, res) => {
  const { id } = req.body as { id: string };
  const results = await client.run("resumed", id, id, async (grant) =>
    follow(id, await control<Plan>("/plan", { id }), await journal.begin(grant)),
  );
  res.json(results);
});
app.post("/admin", async (req, res) => {
  const command = req.body as Command;
  res.json(await journal[command.action](command.journal, command.step, command.result));
});

await journal.createTables();
const server = app.listen(0, "127.0.0.1");
await once(server, "listening");
console.log(String((server.address() as AddressInfo).port));
