/** Temporary failures, derived keys and final errors, with real HTTP clients. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { inspect } from "node:util";

import * as grpc from "@grpc/grpc-js";
import axios from "axios";
import ky from "ky";
import { FinalError, InProgressError } from "oncegate";
import { idempotentFetch, OutcomeUnknownError } from "oncegate/fetch";
import { Journal, type StepOptions } from "oncegate/journal";
import { InMemoryClient } from "oncegate/testing";
import pg from "pg";
import Stripe from "stripe";

import { gate, listen, newHeader, vectors, warningsOf } from "./support.js";

const POST = { method: "POST" };
const IN_PROGRESS = { "idempotency-problem": "key-in-progress; retryable=?1; executed=unknown" };
const ALWAYS = { finalOn: (): boolean => true };

const pool = new pg.Pool({ connectionString: process.argv[2] });
const callPool = new pg.Pool({ connectionString: process.argv[2] });
const journal = new Journal(pool, { callPool });
await journal.createTables();
const REQUIRED = `; required; database="${await journal.databaseId()}"`;
after(() => Promise.all([pool.end(), callPool.end()]));
axios.defaults.proxy = false;

function stripeAt(origin: string, timeout?: number): Stripe {
  const { hostname: host, port } = new URL(origin);
  const limits = { timeout, maxNetworkRetries: 0, telemetry: false };
  return new Stripe("sk_test_dummy", { host, port, protocol: "http", ...limits });
}

/** Returns the result or the error of a call. */
async function call(header: string, work: () => unknown, options: StepOptions): Promise<unknown> {
  const attempt = await journal.beginHeader(header);
  return attempt.call("charge", work, options).catch((error: unknown) => error);
}

async function staysOpen(
  work: () => unknown,
  parameters = "",
  rules: StepOptions = ALWAYS,
): Promise<boolean> {
  const header = newHeader() + parameters;
  await call(header, work, rules);
  return (await call(header, () => "again", rules)) === "again";
}

test("a temporary response is no result", async (context) => {
  const provider = createServer((req, res) => {
    const status = Number(req.url?.slice(1));
    res.writeHead(status, status === 409 ? IN_PROGRESS : {}).end();
  });
  const origin = await listen(context, provider);
  const lenient = axios.create({ validateStatus: null });

  for (const send of [fetch, lenient.get] as ((url: string) => unknown)[]) {
    assert.ok(await staysOpen(() => send(`${origin}/409`)));
    assert.ok(await staysOpen(() => send(`${origin}/503`), REQUIRED));
  }
  assert.ok(!(await staysOpen(() => lenient.get(`${origin}/503`))));
  assert.ok(!(await staysOpen(() => lenient.get(`${origin}/402`), REQUIRED)));
  assert.ok(await staysOpen(() => axios.post(`${origin}/409`)));
  assert.ok(await staysOpen(() => ky.post(`${origin}/409`)));
  assert.ok(!(await staysOpen(() => ({ status: 503, headers: {} }), REQUIRED)));
});

test("timeouts and unknown outcomes are never final, however they are wrapped", async (context) => {
  const silent = await listen(context, createServer());
  const failures: (() => Promise<unknown>)[] = [
    () => fetch(silent, { signal: AbortSignal.timeout(1) }),
    () => axios.post(silent, {}, { timeout: 1 }),
    () => ky.post(silent, { timeout: 1 }),
    () => stripeAt(silent, 1).refunds.create(),
    () => Promise.reject(new OutcomeUnknownError("key")),
    () => Promise.any([Promise.reject(new InProgressError("running"))]),
  ];
  for (const fail of failures) {
    const wrap = (cause: unknown): Promise<never> => Promise.reject(new FinalError("", { cause }));
    assert.ok(await staysOpen(() => fail().catch(wrap)), String(fail));
  }
});

test("a missed deadline of gRPC is never final, but a refusal is", async (context) => {
  const bytes = (message: Buffer): Buffer => message;
  const server = new grpc.Server();
  const refuse: grpc.handleUnaryCall<Buffer, Buffer> = (_, reply) =>
    reply({ code: grpc.status.FAILED_PRECONDITION });
  server.register("/Payments/Hang", () => undefined, bytes, bytes, "unary");
  server.register("/Payments/Refuse", refuse, bytes, bytes, "unary");
  const port = await new Promise((resolve) =>
    server.bindAsync("127.0.0.1:0", grpc.ServerCredentials.createInsecure(), (_, it) => resolve(it)),
  );
  const direct = { "grpc.enable_http_proxy": 0 };
  const client = new grpc.Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure(), direct);
  context.after(() => [client.close(), server.forceShutdown()]);

  const pay = (method: string, limitMs: number, isCancelled = false) => (): Promise<unknown> =>
    new Promise((_, reject) => {
      const options = { deadline: Date.now() + limitMs };
      const path = `/Payments/${method}`;
      const sent = client.makeUnaryRequest(path, bytes, bytes, Buffer.of(), options, reject);
      if (isCancelled) sent.cancel();
    });
  assert.ok(!(await staysOpen(pay("Refuse", 60_000))));
  assert.ok(await staysOpen(pay("Hang", 50)));
  assert.ok(await staysOpen(pay("Hang", 60_000, true)));
  assert.ok(!(await staysOpen(() => Promise.reject(Object.assign(new Error(), { code: 4 })))));
});

test("a rule that names a timeout makes it final, unless the journal is required", async () => {
  class ProviderError extends Error {}
  class LookupTimeoutError extends ProviderError {}
  class HoldTimedOut extends ProviderError {}
  const isFinal = async (error: Error, finalOn: StepOptions["finalOn"], parameters = "") =>
    !(await staysOpen(() => Promise.reject(error), parameters, { finalOn }));

  const timeout = new LookupTimeoutError();
  assert.ok(await isFinal(timeout, [LookupTimeoutError]));
  assert.ok(!(await isFinal(timeout, [LookupTimeoutError], REQUIRED)));
  assert.ok(!(await isFinal(timeout, [ProviderError])));
  const wrapper = new ProviderError("", { cause: timeout });
  assert.ok(!(await isFinal(wrapper, [ProviderError, LookupTimeoutError])));

  // The name looks like a timeout's, so the error is final only if a rule names its class.
  assert.ok(await isFinal(new HoldTimedOut(), [HoldTimedOut], REQUIRED));
  assert.ok(!(await isFinal(new HoldTimedOut(), [ProviderError])));
});

test("a call that another step's error cancels stays open", async (context) => {
  const provider = createServer();
  const origin = await listen(context, provider);
  for (const abortsInWork of [false, true]) {
    const header = newHeader();
    const attempt = await journal.beginHeader(header);
    const controller = new AbortController();
    const charging = once(provider, "request");
    const reserve = async (): Promise<never> => {
      await charging;
      const error = new FinalError("sold out");
      if (abortsInWork) controller.abort(error);
      throw error;
    };

    await Promise.allSettled([
      attempt.call("charge", () => fetch(origin, { signal: controller.signal })),
      attempt.call("reserve", reserve).catch((error) => controller.abort(error)),
    ]);
    assert.equal(await attempt.finish(409), "incomplete");
    assert.equal(await call(header, () => "again", {}), "again");
  }
});

test("a timeout by name is reported with its rule", async () => {
  class SeatTimedOut extends RangeError {}
  const reason = async (error: Error, rules: StepOptions): Promise<unknown> => {
    const attempt = await journal.beginHeader(`${newHeader()}; report`);
    await assert.rejects(attempt.call("hold", () => Promise.reject(error), rules));
    const [, report] = String(await attempt.finish(500)).split('"');
    return JSON.parse(Buffer.from(report, "base64url").toString()).reason;
  };

  const hold = async (): Promise<void> =>
    assert.equal(await reason(new SeatTimedOut(), { finalOn: [RangeError] }), "timeout_name");
  assert.match(await warningsOf(hold), /finalOn: \[RangeError, SeatTimedOut]/);
  assert.equal(await warningsOf(hold), "");
  assert.equal(await reason(new SeatTimedOut(), {}), undefined);
  assert.equal(await reason(new DOMException("", "TimeoutError"), ALWAYS), undefined);
});

test("the fetch wrapper derives its keys from the step", async (context) => {
  const echo = createServer((req, res) => res.end(req.headers["idempotency-key"]));
  const origin = await listen(context, echo);
  const keyOf = async (path: string, init: RequestInit, newKey?: () => string): Promise<string> =>
    (await idempotentFetch({ newKey })(origin + path, { ...init, body: randomUUID() })).text();

  type Vector = Record<"step_key" | "method" | "path" | "key", string> & { ordinal: number };
  for (const { step_key, method, path, ordinal, key } of vectors<Vector[]>("request-keys")) {
    const work = (): Promise<string[]> =>
      Promise.all(Array.from({ length: ordinal }, () => keyOf(`${path}?at=1`, { method })));
    const attempt = await journal.beginHeader(newHeader());
    assert.equal((await attempt.call("charge", work, { key: step_key })).at(-1), key);
  }

  const header = newHeader();
  const crash = async (): Promise<never> => {
    throw [
      await keyOf("/", { ...POST, headers: { "idempotency-key": "own" } }),
      await keyOf("/", POST, () => "named"),
      await keyOf("/", POST, randomUUID),
    ].join();
  };
  const keys = await call(header, crash, {});
  assert.match(String(keys), /^own,named,/);
  assert.equal(await call(header, crash, {}), keys);
  assert.notEqual(await keyOf("/", POST), await keyOf("/", POST));
});

test("nothing of an error that a rule matches is stored or thrown", async (context) => {
  const body = { error: { type: "card_error", message: "hidden", code: "hidden" } };
  const headers = { "content-type": "application/json", "set-cookie": "session=hidden" };
  const provider = createServer((_, res) => res.writeHead(402, headers).end(JSON.stringify(body)));
  const origin = await listen(context, provider);
  const failures: Record<string, () => Promise<unknown>> = {
    StripeCardError: () => stripeAt(origin).refunds.create(),
    AxiosError: () => axios.post(origin, "hidden"),
    DatabaseError: () => pool.query("SELECT $1::int", ["hidden"]),
  };

  for (const [type, fail] of Object.entries(failures)) {
    const header = newHeader();
    const client = new InMemoryClient();
    for (const replayed of [false, true]) {
      const ofWorker = await client.run("jobs", 1, 1, fail, ALWAYS).catch((error) => error);
      for (const error of [await call(header, fail, ALWAYS), ofWorker]) {
        assert.ok(error instanceof FinalError && error.constructor === FinalError);
        assert.deepEqual({ ...error }, { name: "FinalError", type, data: null, replayed });
        assert.doesNotMatch(inspect(error), /hidden/);
      }
    }
    assert.doesNotMatch(JSON.stringify(await journal.inspect(header)), /hidden/);
  }
});

test("a row with a copied error opens as a FinalError", async () => {
  const header = newHeader();
  await call(header, () => Promise.reject(new RangeError()), ALWAYS);
  const copy = { type: "RangeError", message: "no", classes: ["RangeError", "Error"], data: {} };
  const update = "UPDATE oncegate_steps SET error = $1 WHERE journal_key = $2";
  await pool.query(update, [JSON.stringify(copy), header.split('"')[1]]);

  const error = await call(header, assert.fail, { finalOn: [RangeError] });
  assert.ok(error instanceof FinalError);
  assert.deepEqual([error.type, error.message], ["RangeError", "no"]);
});

test("the application's FinalError keeps its class, name and data under any rule", async () => {
  class Declined extends FinalError {
    override name = "Declined";
  }
  const data = { client_secret: "pi_secret", cents: 10n };
  for (const options of [{}, ALWAYS]) {
    const header = newHeader();
    for (const replayed of [false, true]) {
      const error = await call(header, () => Promise.reject(new Declined("no", { data })), options);
      assert.ok(error instanceof Declined);
      assert.deepEqual({ ...error }, { name: "Declined", type: "Declined", data, replayed });
      assert.equal(error.message, "no");
    }
  }
});

test("a FinalError whose data is too large stays final", async () => {
  const error = new FinalError("no", { data: "é".repeat(20_000) });
  const copy = Object(await call(newHeader(), () => Promise.reject(error), {}));
  assert.deepEqual([copy.message, copy.data], ["no", null]);
});

test("a transaction neither hides nor repeats a call that it no longer makes", async () => {
  const header = newHeader();
  const checkout = async (status: number, name?: string): Promise<unknown> => {
    const attempt = await journal.beginHeader(header);
    const work = async (): Promise<never> => {
      if (name) await attempt.call(name, () => "paid", { payload: 10 });
      throw new Error("sold out");
    };
    await assert.rejects(attempt.transaction("checkout", work, { withCalls: true }));
    return attempt.finish(status);
  };
  assert.equal(await checkout(500, "charge"), "incomplete");
  assert.equal(await checkout(409), 'blocked; step="charge"');
  assert.equal(await checkout(500, "renamed"), 'blocked; step="charge"');
});

test("a transaction does not commit before a call that it has not awaited", async () => {
  const attempt = await journal.beginHeader(newHeader());
  const answered = gate();
  let charged: Promise<unknown> | undefined;
  const work = (): void => {
    charged = attempt.call("charge", () => answered.opened, { payload: 10 });
  };
  await assert.rejects(attempt.transaction("checkout", work, { withCalls: true }), /await that/);
  answered.open();
  await charged;
  assert.equal(await attempt.finish(201), "incomplete");
});
