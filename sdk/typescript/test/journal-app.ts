/** The journal application that sdk/tests/README.md describes. */

import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import type { AddressInfo } from "node:net";
import { text as readText } from "node:stream/consumers";

import express from "express";
import { Client, FinalError, type Grant, NothingSent } from "oncegate";
import { idempotency } from "oncegate/express";
import { type Attempt, currentAttempt, Journal, withJournal } from "oncegate/journal";

import { open } from "./libraries.js";

interface Step {
  kind: "call" | "call_once" | "transaction";
  name: string;
  key?: string;
  final?: boolean | "all";
  undo?: Step[];
  sql?: string[];
  swallow?: boolean;
  raw?: boolean;
  calls?: Step[];
  payload?: unknown;
  catch?: boolean;
  retry?: boolean;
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
  start_over?: boolean;
}

interface Command {
  action: "prune" | "close" | "reopen" | "resolve" | "discard" | "inspect";
  journal: string;
  step: string;
  result: unknown;
}

class Declined extends Error {
  constructor(readonly code: string) {
    super(`declined: ${code}`);
  }
}

const { ADAPTER, DATABASE_URL, CONTROL_URL, ONCEGATE_URL, IDLE_SECONDS } = process.env;
const library = await open(ADAPTER || "pg", String(DATABASE_URL), 20);
const { source: callPool } = await open(ADAPTER || "pg", String(DATABASE_URL), 4);
const idleTimeoutMs = 1000 * Number(IDLE_SECONDS);
const journal = new Journal(library.source, { callPool, idleTimeoutMs });
const detailed = new Journal(library.source, { callPool, reportDetails: true });
const routes = ["POST /plain/pay", "POST /guarded/pay"];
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

async function write(db: unknown, statements: string[], swallow = false): Promise<void> {
  const sent = statements.map(async (text) => await library.raw(db, text));
  await (swallow ? Promise.allSettled(sent) : Promise.all(sent));
}

async function follow(id: string, plan: Plan, attempt: Attempt<unknown>): Promise<object> {
  const { run } = plan;
  const results: Record<string, unknown> = {};

  async function perform(step: Step, attempt: Attempt<unknown>): Promise<unknown> {
    const { kind, name, key, final, payload, calls } = step;
    const finalOn = final === "all" ? () => true : final ? [Declined] : undefined;
    const effect = async (key?: string): Promise<unknown> => {
      const call = { run, name, key };
      if (step.raw) {
        const { default: axios } = await import("axios");
        return axios.post(`${CONTROL_URL}/effect`, call, { validateStatus: null, proxy: false });
      }
      const result = await control("/effect", call);
      return result === "unrecordable" ? Symbol() : result;
    };
    if (kind !== "transaction") {
      const result = await (kind === "call"
        ? attempt.call(name, effect, { key, finalOn, payload })
        : attempt.callOnce(name, effect, { finalOn, payload }));
      return step.raw ? (result as Response).status : result;
    }

    const save = async (db: unknown): Promise<unknown> => {
      await (step.sql ? write(db, step.sql, step.swallow) : library.insert(db, { id, run }));
      for (const call of calls ?? []) {
        await control("/at", { run, point: `before:${call.name}` });
        const result = perform(call, currentAttempt());
        results[call.name] = await (call.catch ? result.catch(() => null) : result);
      }
      return effect();
    };
    const transact = (): Promise<unknown> =>
      attempt.transaction(name, save, { finalOn, withCalls: calls !== undefined });
    return step.retry ? transact().catch(transact) : transact();
  }

  async function inOrder(steps: Step[]): Promise<void> {
    for (const step of steps) {
      await control("/at", { run, point: `before:${step.name}` });
      try {
        results[step.name] = await perform(step, attempt);
      } catch (error) {
        if (step.undo && (error instanceof Declined || error instanceof FinalError)) {
          results[step.name] = { declined: true };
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
  if (plan.start_over) attempt.startOver();
  await control("/at", { run, point: "end" });
  if (plan.throw) throw new Error("planned");
  return results;
}

const app = express();
app.use("/guarded", idempotency(client, { caller: () => "alice", journal, routes }));
app.use(express.json());
app.post(["/plain/pay", "/plain/unlisted", "/guarded/pay"], async (req, res) => {
  const { id } = req.body as { id: string };
  const plan = await control<Plan>("/plan", { id });
  if (plan.reject) return void res.sendStatus(plan.reject);
  const results = await follow(id, plan, await (plan.details ? detailed : journal).begin(res));
  res.status(plan.status).json(results);
});
app.post("/worker/pay", async (req, res) => {
  const { id } = req.body as { id: string };
  const work = async (grant: Grant): Promise<object> =>
    follow(id, await control<Plan>("/plan", { id }), await journal.begin(grant));
  res.json(await client.run("resumed", id, id, work, { journal }));
});
app.post("/admin", async (req, res) => {
  const command = req.body as Command;
  res.json(await journal[command.action](command.journal, command.step, command.result));
});

await journal.createTables();
const server = withJournal(app.listen(Number(process.env.PORT ?? 0), "127.0.0.1"), { routes });
await once(server, "listening");
console.log(String((server.address() as AddressInfo).port));
