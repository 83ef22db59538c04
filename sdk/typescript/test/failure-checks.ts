/** Temporary failures, derived keys and the copies of errors, with real HTTP clients. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, test } from "node:test";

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

function inStep(error: Error, parameters = ""): Promise<unknown> {
  return call(newHeader() + parameters, () => Promise.reject(error), { finalOn: [RangeError] });
}

/** Returns the error of a replay. */
function inWorker(error: Error): Promise<unknown> {
  const client = new InMemoryClient();
  const run = (): Promise<never> =>
    client.run("jobs", 1, 1, () => Promise.reject(error), { finalOn: [RangeError] });
  return run().catch(run).catch((replayed: unknown) => replayed);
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
    assert.ok(!(await staysOpen(() => send(`${origin}/503`))));
    assert.ok(!(await staysOpen(() => send(`${origin}/402`), REQUIRED)));
  }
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

  // 0.6.0 took this name for no timeout, so a rule that names it keeps its meaning.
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

test("steps and workers redact errors as in the shared vectors", async () => {
  const { dropped, kept } = vectors<Record<string, string[]>>("redaction");
  const fieldsOf = (names: string[]): object =>
    Object.fromEntries(names.map((name) => [name, "x"]));
  const all = fieldsOf([...dropped, ...kept]);

  // The vectors have `headers`, as the error of an HTTP client does.
  for (const copy of [inStep, inWorker]) {
    const error = Object.assign(new RangeError(), all, { data: [all] });
    const fields = { ...Object(await copy(error)), name: undefined };
    assert.deepEqual(fields, { ...fieldsOf(kept), data: [fieldsOf(kept)], name: undefined });
    assert.deepEqual(Object(await copy(new FinalError("", { data: all }))).data, all);
  }
});

test("the application's own error keeps the fields that it kept in 0.5.0", async () => {
  const needed = { client_secret: "pi_secret", remaining_tokens: 3 };
  const error = Object.assign(new RangeError(), needed, { apiKey: "sk_1" });
  for (const copy of [inStep, inWorker]) {
    const { client_secret, remaining_tokens } = Object(await copy(error));
    assert.deepEqual({ client_secret, remaining_tokens }, needed);
  }

  const redact = async (): Promise<void> =>
    assert.equal(Object(await inStep(error, REQUIRED)).client_secret, undefined);
  assert.match(await warningsOf(redact), /lacks client_secret, remaining_tokens, apiKey/);
  assert.equal(await warningsOf(redact), "");
});

test("only the attempt that threw an error sees its listed names", async () => {
  const pairs = vectors<Record<string, string[]>>("redaction").listed.map((it) => [it, "hidden"]);
  const fields = Object.fromEntries(pairs);
  const error = Object.assign(new RangeError(), fields, { deep: [{ fields }], pairs });

  // Under the second rule, the copy is a FinalError.
  for (const rule of [{ finalOn: [RangeError] }, ALWAYS]) {
    const header = newHeader();
    const first = Object(await call(header, () => Promise.reject(error), rule));
    for (const [name, value] of Object.entries(error)) assert.deepEqual(first[name], value);

    const replayed = await call(header, () => "again", rule);
    assert.ok(replayed instanceof Error);
    const stored = [replayed, await journal.inspect(header), await inWorker(first)];
    assert.doesNotMatch(JSON.stringify(stored), /hidden/);
  }
});

test("a provider's response keeps what 3-D Secure needs", async (context) => {
  const body = { error: { type: "card_error", payment_intent: { client_secret: "pi_secret" } } };
  const headers = { "content-type": "application/json", "set-cookie": "session=private" };
  const provider = createServer((_, res) => res.writeHead(402, headers).end(JSON.stringify(body)));
  const origin = await listen(context, provider);

  const ofStripe = Object(await call(newHeader(), () => stripeAt(origin).refunds.create(), ALWAYS));
  const ofAxios = Object(await call(newHeader(), () => axios.post(origin), ALWAYS));
  assert.deepEqual(ofStripe.payment_intent, body.error.payment_intent);
  assert.deepEqual(ofAxios.response.data, body);
  assert.doesNotMatch(JSON.stringify([ofStripe, ofAxios]), /session=private/);
});

test("an error keeps its class when the next build swaps the minified names", async () => {
  class a extends Error {}
  class b extends Error {}
  const rules: ((first: typeof a, second: typeof a) => StepOptions)[] = [
    (first, second) => ({ finalOn: [first, second] }),
    (first, second) => ({ finalOn: (error) => error instanceof first || error instanceof second }),
  ];
  for (const rule of rules) {
    const header = newHeader();
    assert.ok((await call(header, () => Promise.reject(new b()), rule(a, b))) instanceof b);
    assert.ok((await call(header, assert.fail, rule(b, a))) instanceof a);
  }
});

test("a plain FinalError is stored alike, whether or not a rule has it copied", async () => {
  class Declined extends FinalError {}
  const data = { client_secret: "pi_secret", cents: 10n };
  for (const error of [new FinalError(), new Declined("no", { data })]) {
    const seen = [];
    for (const options of [{}, { errorClasses: [RangeError] }]) {
      const header = newHeader();
      const first = await call(header, () => Promise.reject(error), options);
      const replayed = await call(header, assert.fail, options);
      assert.ok(first instanceof error.constructor && replayed instanceof error.constructor);
      seen.push([first, replayed, (await journal.inspect(header))?.steps[0].error]);
    }
    assert.deepEqual(seen[0], seen[1]);
  }
});

test("a copy that loses data is logged at once", async () => {
  const error = Object.assign(new RangeError(), { reasons: new Set(["fraud"]) });
  const fail = (): Promise<unknown> =>
    call(newHeader(), () => Promise.reject(error), { finalOn: [RangeError] });
  assert.match(await warningsOf(fail), /loses data in reasons; throw a FinalError/);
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
