/** Connects this client to the shared tests. `sdk/tests/README.md` describes the protocol. */

import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import { PassThrough, Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { runInThisContext } from "node:vm";

import type { NextFunction, Request, Response } from "express";
import { Client, FinalError, type Grant, type Key, NothingSent, type Outcome } from "oncegate";
import { idempotency, releaseUnsent } from "oncegate/express";
import { InMemoryClient } from "oncegate/testing";

type KeySpec = Key | { uuid: string } | { bigint: string };

interface Command {
  operation: string;
  key: KeySpec;
  payload: unknown;
  /** JavaScript source of a payload that JSON cannot express. */
  expression?: string;
  items?: [KeySpec, unknown][];
  detailed?: boolean;
  closed?: boolean;
}

interface Action {
  final?: { type: string; message: string; data: unknown };
  nested?: Command;
}

const input = createInterface({ input: process.stdin }).on("close", () => process.exit());
const lines = input[Symbol.asyncIterator]();
const emit = (event: unknown): void => console.log(JSON.stringify(event));

async function read<T>(): Promise<T> {
  const line: string = (await lines.next()).value;
  // `JSON.parse` would round an integer key.
  return JSON.parse(line.replace(/("key": |\[)(-?\d{16,})/g, '$1{"bigint": "$2"}')) as T;
}

function parseKey(key: KeySpec): Key {
  if (typeof key !== "object") return key;
  return "uuid" in key ? key.uuid.toLowerCase() : BigInt(key.bigint);
}

function act(action: unknown): unknown {
  if (action === "fail") throw new Error("failed");
  if (action === "nothing sent") throw new NothingSent();
  if (action === "unrecordable") return { id: 1, items: [{ charge: Promise.resolve() }] };
  const { final, nested } = (action ?? {}) as Action;
  if (final) throw new FinalError(final.message, final);
  return nested ? run(nested) : action;
}

async function work(grant: Grant): Promise<unknown> {
  for (;;) {
    emit({ fence: grant.fence, lost: grant.leaseLost });
    const action = await read();
    if (action !== "report" && action !== "await loss") return act(action);
    const { signal } = grant;
    if (action === "await loss" && !signal.aborted) await once(signal, "abort");
  }
}

async function itemWork(grant: Grant, payload: unknown): Promise<unknown> {
  const blockMs = (payload as { block_ms?: number } | null)?.block_ms;
  let result: unknown = { lost: grant.leaseLost };
  if (blockMs) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, blockMs);
  else result = payload === "ask" ? await work(grant) : act(payload);
  emit("executed");
  return result;
}

function connect(): Client {
  if (!endpoints) return new InMemoryClient();
  return new Client(endpoints, { apiKey, timeoutMs: timeout * 1000 });
}

async function clientFor({ closed }: Command): Promise<Client> {
  if (!closed) return client;
  const other = connect();
  await other.close();
  return other;
}

async function run(command: Command): Promise<unknown> {
  const { operation, key, payload, expression, detailed } = command;
  const target = await clientFor(command);
  const value: unknown = expression ? runInThisContext(expression) : payload;
  const args = [operation, parseKey(key), value, work] as const;
  return detailed ? target.execute(...args) : target.run(...args);
}

function outcome(settled: PromiseSettledResult<unknown>, detailed?: boolean): object {
  if (settled.status === "fulfilled") {
    if (!detailed) return { result: settled.value };
    const { value, replayed } = settled.value as Outcome<unknown>;
    return { result: value, replayed };
  }
  const { name, message, type, data, replayed } = settled.reason as FinalError;
  const error = name.replace("Error", "").replace("Oncegate", "Rejected") || "Work";
  return detailed ? { error, message, type, data, replayed } : { error };
}

async function serve(): Promise<void> {
  const { default: express } = await import("express");
  const app = express().disable("x-powered-by");
  app.use("/parsed", express.json());
  // IDs can be integers.
  const id = (user?: string): string | number | undefined => (user === "Bearer bob" ? 0 : user);
  app.use(idempotency(client, { caller: (req) => id(req.get("authorization")) }));
  app.use(express.text({ type: () => true, limit: "8mb" }), async (req, res) => {
    const received: unknown = typeof req.body === "object" ? JSON.stringify(req.body) : req.body;
    // This pipe is open when the client leaves, and the pipeline below starts afterwards.
    const source = new PassThrough();
    if (req.path === "/pipe") source.pipe(res);
    emit({ body: received ?? "", fenced: "idempotency-fence" in req.headers });
    const action = await read<"fail" | "nothing sent" | [number, string[][], string]>();
    if (action === "fail") return void res.destroy();
    if (action === "nothing sent") throw new NothingSent();
    const [status, headers, body] = action;
    for (const [name, value] of headers) res.appendHeader(name, value);
    res.writeHead(status);
    const chunks = body.match(/[^]{1,65536}/g) ?? [];
    if (req.path === "/pipe") return void source.end(body);
    if (req.path === "/pipeline") return pipeline(Readable.from(chunks), res);
    for (const chunk of chunks) if (!res.write(chunk)) await once(res, "drain");
    res.end();
  });
  // Other paths are left to the default error handler.
  app.use("/money", releaseUnsent, (error: Error, _: Request, res: Response, next: NextFunction) =>
    res.headersSent ? next(error) : res.sendStatus(500),
  );
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  emit({ port: (server.address() as AddressInfo).port });
}

const [endpoints, apiKey, timeout] = await read<[string[] | null, string, number]>();
const client = connect();
for (let command: Command; (command = await read<Command>()).operation; ) {
  const { operation, items, detailed } = command;
  if (items) {
    const batch = items.map(([key, payload]) => ({ key: parseKey(key), payload }));
    const target = await clientFor(command);
    const settled = detailed
      ? await target.executeBatch(operation, batch, itemWork)
      : await target.runBatch(operation, batch, itemWork);
    emit(settled.map((it) => outcome(it, detailed)));
  } else {
    emit(outcome((await Promise.allSettled([run(command)]))[0], detailed));
  }
}
await serve();
