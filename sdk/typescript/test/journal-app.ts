/** The journal application that sdk/tests/README.md describes. */

import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import type { AddressInfo } from "node:net";
import { text as readText } from "node:stream/consumers";

import express from "express";
import { Client, NothingSent } from "oncegate";
import { idempotency } from "oncegate/express";
import { type Attempt, Journal } from "oncegate/journal";

import { open } from "./libraries.js";

interface Step {
  kind: "call" | "call_once" | "transaction";
  name: string;
  key?: string;
  final?: boolean | "all";
  undo?: Step[];
}

interface Plan {
  run: string;
  steps: Step[];
  status: number;
  catch?: boolean;
  throw?: boolean;
  reject?: number;
  together?: boolean;
  details?: boolean;
}

interface Command {
  action: "prune" | "close" | "reopen" | "resolve" | "discard" | "inspect";
  journal: string;
  step: string;
  result: unknown;
}

class Declined extends Error {
  constructor(readonly code: string) {
    super("declined");
  }
}

const { ADAPTER, DATABASE_URL, CONTROL_URL, ONCEGATE_URL, IDLE_SECONDS } = process.env;
const library = await open(ADAPTER || "pg", String(DATABASE_URL), 20);
const journal = new Journal(library.source, { idleTimeoutMs: 1000 * Number(IDLE_SECONDS) });
const detailed = new Journal(library.source, { reportDetails: true });
const client = new Client(String(ONCEGATE_URL), { apiKey: "dev" });

/** `fetch` would take much of the tests' time. */
async function control<T>(path: string, body: object): Promise<T> {
  const sent = request(CONTROL_URL + path, { method: "POST" }).end(JSON.stringify(body));
  const [response] = (await once(sent, "response")) as [IncomingMessage];
  const [status, text] = [response.statusCode, await readText(response)];
  if (status === 402) throw new Declined(JSON.parse(text).code);
  if (status !== 200) throw status === 503 ? new NothingSent() : new Error(text);
  return JSON.parse(text) as T;
}

function perform(id: string, run: string, step: Step, attempt: Attempt<unknown>): Promise<unknown> {
  const { kind, name, key, final } = step;
  const finalOn = final === "all" ? () => true : final ? [Declined] : undefined;
  const effect = async (key?: string): Promise<unknown> => {
    const result = await control("/effect", { run, name, key });
    return result === "unrecordable" ? Symbol() : result;
  };
  if (kind === "call") return attempt.call(name, effect, { key, finalOn });
  if (kind === "call_once") return attempt.callOnce(name, effect, { finalOn });
  const save = async (db: unknown): Promise<unknown> => {
    await library.insert(db, { id, run });
    return effect();
  };
  return attempt.transaction(name, save, { finalOn });
}

async function follow(id: string, plan: Plan, attempt: Attempt<unknown>): Promise<object> {
  const { run } = plan;
  const results: Record<string, unknown> = {};
  async function inOrder(steps: Step[]): Promise<void> {
    for (const step of steps) {
      await control("/at", { run, point: `before:${step.name}` });
      try {
        results[step.name] = await perform(id, run, step, attempt);
      } catch (error) {
        if (step.undo && error instanceof Declined) {
          results[step.name] = { declined: error.code };
          return inOrder(step.undo);
        }
        if (!plan.catch) throw error;
        results[step.name] = null;
      }
    }
  }
  const branches = (plan.together ? plan.steps.map((it) => [it]) : [plan.steps]).map(inOrder);
  await Promise.allSettled(branches);
  await Promise.all(branches);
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
  const results = await follow(id, plan, await (plan.details ? detailed : journal).begin(res));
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
