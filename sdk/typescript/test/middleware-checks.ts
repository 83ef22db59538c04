/** The middleware between timeout layers and serverless adapters, against a real cluster. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { createRequire } from "node:module";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import express, { type ErrorRequestHandler, type Express, type RequestHandler } from "express";
import { Client, NothingSent, UnavailableError } from "oncegate";
import { idempotency, releaseUnsent } from "oncegate/express";
import { type Adapter, Journal } from "oncegate/journal";

import { lambda } from "./lambda.js";
import { restarting } from "./restarting.js";
import { gate, listen } from "./support.js";

const timeout = createRequire(import.meta.url)("connect-timeout");
const [endpoint] = process.argv.slice(2);
const JSON_TYPE = { "content-type": "application/json" };
const FORM_TYPE = { "content-type": "application/x-www-form-urlencoded" };

/** `delay` can hold back the cluster's reply to a call, which it gets the path of. */
function clientWith(delay: (path: string) => unknown = () => undefined): Client {
  return new Client(endpoint, {
    apiKey: "dev",
    async fetch(url, request) {
      const reply = await fetch(url, request);
      await delay(new URL(String(url)).pathname.replace("/v1/claims/http", ""));
      return reply;
    },
  });
}

function guard(client = clientWith()): RequestHandler {
  return idempotency(client, { caller: () => "alice" });
}

function newApp(): Express {
  return express().set("env", "test");
}

/** Returns a function that sends one request again and again. */
async function serve(context: TestContext, app: Express): Promise<() => Promise<Response>> {
  const origin = await listen(context, createServer(app));
  const headers = { ...JSON_TYPE, "idempotency-key": randomUUID() };
  return () => fetch(`${origin}/pay`, { method: "POST", headers, body: "{}" });
}

/** Gives only the first request a short limit, and reports when that has passed. */
function firstTimesOut(options = {}): { layer: RequestHandler; fired: Promise<void> } {
  const fired = gate();
  const limits = [300];
  const layer: RequestHandler = (req, res, next) => {
    const limit = limits.pop();
    timeout(limit ?? 60_000, options)(req, res, next);
    if (limit) setTimeout(fired.open, limit + 1);
  };
  return { layer, fired: fired.opened };
}

for (const answer of ["at once", "after the claim", "never"]) {
  test(`a timeout during the claim is answered ${answer}: the retry pays once`, async (context) => {
    let payments = 0;
    const { layer, fired } = firstTimesOut();
    const { guard, restart } = restarting(() => clientWith(() => fired));
    const answered = gate();
    // eslint-disable-next-line @typescript-eslint/no-unused-vars -- Express counts the parameters
    const onError: ErrorRequestHandler = (_error, _req, res, _next) => {
      const respond = (): void => {
        if (answer !== "never") res.status(503).json({});
        answered.open();
      };
      if (answer === "at once") respond();
      else void restart().then(respond);
    };
    const app = newApp().use(layer, guard);
    app.post("/pay", (_, res) => res.status(201).json(++payments)).use(onError);
    const send = await serve(context, app);

    assert.equal((await send()).status, 503);
    await answered.opened;
    await restart();
    assert.deepEqual([await (await send()).text(), await (await send()).text()], ["1", "1"]);
  });
}

test("a timeout that an error handler turns into 500 stores nothing", async (context) => {
  const app = newApp().use(guard(), timeout(50), () => undefined);
  // eslint-disable-next-line @typescript-eslint/no-unused-vars -- Express counts the parameters
  app.use(((_error, _req, res, _next) => res.sendStatus(500)) as ErrorRequestHandler);
  const send = await serve(context, app);
  assert.deepEqual([(await send()).status, (await send()).status], [504, 409]);
});

test("a timeout tells a gateway in front that the outcome is unknown", async (context) => {
  const origin = await listen(context, createServer(newApp().use(guard(), timeout(50), () => 0)));
  const { status, headers } = await fetch(origin, { method: "POST" });
  assert.deepEqual([status, headers.get("idempotency-outcome")], [503, "unknown"]);
});

test("a response that is being stored does not time out", async (context) => {
  const client = clientWith((path) => path === "/complete" && fired.opened);
  const fired = gate();
  const app = newApp().use(async (req, res, next) => {
    // The layer's hook is outside the middleware's, but its timer starts with the handler.
    const { writeHead } = res;
    res.locals.start = (): void => {
      const held = res.writeHead;
      res.writeHead = writeHead;
      timeout(20)(req, res, (error?: Error) => error && next(error));
      res.writeHead = held;
      setTimeout(fired.open, 21);
    };
    next();
  });
  app.use(guard(client), (_, res) => {
    res.locals.start();
    res.sendStatus(201);
  });
  assert.equal((await (await serve(context, app))()).status, 201);
});

test("the handler's own 503 frees the key under a timeout layer", async (context) => {
  const statuses = [201, 503];
  const app = newApp().use(timeout(60_000), guard());
  const send = await serve(context, app.use((_, res) => res.sendStatus(Number(statuses.pop()))));
  assert.deepEqual([(await send()).status, (await send()).status], [503, 201]);
});

test("a layer that does not respond leaves the outcome to the handler", async (context) => {
  let runs = 0;
  const { layer, fired } = firstTimesOut({ respond: false });
  const app = newApp().use(layer, guard(), async (_, res) => {
    await fired;
    if (++runs === 1) throw new NothingSent();
    res.sendStatus(402);
  });
  const send = await serve(context, app);
  for (const status of [503, 402, 402]) assert.equal((await send()).status, status);
  assert.equal(runs, 2);
});

for (const [status, expected] of [[303, 303], [402, 402], [429, 409], [503, 409]]) {
  test(`the retry of a ${status} after a timeout gets ${expected}`, async (context) => {
    let runs = 0;
    const app = newApp().use(guard(), (_, res) => {
      runs++;
      res.setTimeout(1, () => res.headersSent || res.sendStatus(status));
    });
    const send = await serve(context, app);
    await send();
    assert.deepEqual([(await send()).status, runs], [expected, 1]);
  });
}

test("a response past the middleware leaves the outcome unknown", async (context) => {
  const { guard, restart } = restarting(clientWith);
  const app = newApp().use((_, res, next) => {
    const { writeHead, end } = res;
    res.locals.giveUp = (): unknown => end.call(writeHead.call(res, 503), "late", "utf8");
    next();
  });
  app.use(guard, (_, res) => {
    res.locals.giveUp();
    if (!res.headersSent) res.sendStatus(201);
  });
  const send = await serve(context, app);
  assert.equal((await send()).status, 503);
  await restart();
  assert.match(await (await send()).text(), /outcome-indeterminate/);
});

const acknowledge: RequestHandler = (_, res, next) => {
  res.sendStatus(200);
  next();
};

for (const [method, path, hasKey] of [
  ["POST", "/pay", false],
  ["POST", "/pay", true],
  ["POST", "/shadow", true],
  ["PUT", "/pay", true],
] as const) {
  const name = `${method} ${path} ${hasKey ? "with" : "without"} a key`;
  test(`${name} runs after an earlier answer`, { timeout: 20_000 }, async (context) => {
    const handled = gate();
    let body: unknown;
    const app = newApp().use(express.json(), acknowledge, guard(), (req, res) => {
      body = req.body;
      handled.open();
      res.end();
    });
    const origin = await listen(context, createServer(app));

    // The connection ends with the answer, which must not pass for a client that has given up.
    const key = hasKey ? { "idempotency-key": randomUUID() } : {};
    const headers = { ...JSON_TYPE, ...key, connection: "close" };
    const sent = request(origin + path, { method, headers }).end("[7]");
    const [response] = await once(sent, "response");
    await handled.opened;
    assert.deepEqual([response.resume().statusCode, body], [200, [7]]);
  });
}

test("an answered request runs once for its key", { timeout: 20_000 }, async (context) => {
  let runs = 0;
  const errors: unknown[] = [];
  const { guard, restart } = restarting(clientWith);
  const app = newApp().use(express.json(), acknowledge, guard, (_, res) => {
    runs++;
    void setImmediate(() => res.end());
  });
  // eslint-disable-next-line @typescript-eslint/no-unused-vars -- Express counts the parameters
  app.use(((error, _req, _res, _next) => void errors.push(error)) as ErrorRequestHandler);
  const send = await serve(context, app);

  for (let delivery = 0; delivery < 2; delivery++) {
    await send();
    await restart();
  }
  assert.deepEqual([runs, errors], [1, []]);
});

for (const status of [400, 403, 404, 503]) {
  test(`an earlier ${status} leaves the key to the retry`, { timeout: 20_000 }, async (context) => {
    let isRejecting = true;
    let payments = 0;
    const { guard, restart } = restarting(clientWith);
    const app = newApp().use(express.json(), (_, res, next) => {
      if (isRejecting) res.sendStatus(status);
      next();
    });
    app.use(guard, (_, res) => res.end(String(++payments)));
    const send = await serve(context, app);

    for (let retry = 0; retry < 2; retry++) {
      assert.equal((await send()).status, status);
      await restart();
    }
    assert.equal(payments, 0);
    isRejecting = false;
    assert.deepEqual([await (await send()).text(), payments], ["1", 1]);
  });
}

test("after an earlier 403, only a request without a key is passed on", async (context) => {
  const handled: unknown[] = [];
  const { guard, restart } = restarting(clientWith);
  const app = newApp().use(express.json(), (_, res, next) => {
    res.sendStatus(403);
    next();
  });
  app.use(guard, (req) => void handled.push(req.get("idempotency-key")));
  const origin = await listen(context, createServer(app));
  for (const headers of [{ "idempotency-key": randomUUID() }, undefined]) {
    await fetch(`${origin}/shadow`, { method: "POST", headers });
    await restart();
  }
  assert.deepEqual(handled, [undefined]);
});

test("a response during the claim abandons the request", async (context) => {
  let runs = 0;
  let answer: (() => unknown) | undefined;
  const { guard, restart } = restarting(() => clientWith(() => answer?.()));
  const app = newApp().use((req, res, next) => {
    answer = req.query.late ? () => res.headersSent || res.sendStatus(503) : undefined;
    next();
  });
  app.use(guard, (_, res) => res.status(201).json(++runs));
  const origin = await listen(context, createServer(app));

  const keyed = { "idempotency-key": randomUUID() };
  for (const headers of [{}, keyed]) {
    assert.equal((await fetch(`${origin}/pay?late=1`, { method: "POST", headers })).status, 503);
    await restart();
  }
  assert.equal(runs, 0);
});

test("a failure after the response is logged with its key", async (context) => {
  const log = context.mock.method(console, "error", () => undefined);
  const app = newApp().use(guard(), (req, res) => {
    if (req.path === "/late") res.sendStatus(201);
    throw new Error("the commit has failed");
  });
  const origin = await listen(context, createServer(app.use(releaseUnsent)));
  const key = randomUUID();
  for (const path of ["/early", "/late"]) {
    const headers = { "idempotency-key": key + path };
    await fetch(origin + path, { method: "POST", headers }).catch(() => undefined);
  }
  const lines = log.mock.calls.map((call) => call.arguments.join(" "));
  assert.equal(lines.length, 1);
  assert.match(lines[0], new RegExp(`${key}/late.*after its response.*commit has failed`));
});

test("close waits for work, but not beyond its limit", async () => {
  const client = new Client(endpoint, { apiKey: "dev", requestTimeoutMs: 400 });
  const [started, mayEnd] = [gate(), gate()];
  const job = client.run("jobs", randomUUID(), 1, () => (started.open(), mayEnd.opened));
  await started.opened;
  const before = performance.now();
  await client.close();
  assert.ok(performance.now() - before > 790);
  mayEnd.open();
  await job;
});

test("a closed client serves only nested runs, and waits for them", async () => {
  const client = new Client(endpoint, { apiKey: "dev", requestTimeoutMs: 15_000 });
  const run = (work: () => unknown): Promise<unknown> => client.run("jobs", randomUUID(), 1, work);
  const mayGoOn = gate();
  let nested: Promise<unknown> | undefined;
  const earlier = run(async () => {
    await mayGoOn.opened;
    nested = run(() => sleep(200, "paid"));
  });
  const closed = client.close();
  await assert.rejects(run(assert.fail), UnavailableError);

  mayGoOn.open();
  await closed;
  assert.equal(await Promise.race([nested, sleep(0, "running")]), "paid");
  await earlier;
});

test("a closed client refuses a request before its claim", async (context) => {
  const calls: string[] = [];
  const client = clientWith((path) => calls.push(path));
  const send = await serve(context, newApp().use(guard(client), (_, res) => res.sendStatus(201)));
  await client.close();
  const response = await send();
  assert.deepEqual([response.status, calls], [503, []]);
  assert.match(await response.text(), /client is closed.*"executed":"no"/);
});

test("a closed client still serves a request that has been acknowledged", async (context) => {
  let runs = 0;
  const client = clientWith();
  const app = newApp().use(express.json(), acknowledge, guard(client), (_, res) => {
    runs++;
    res.end();
  });
  await client.close();
  await (await serve(context, app))();
  await client.close();
  assert.equal(runs, 1);
});

test("a run inside a transaction step must declare that it writes nothing there", async () => {
  const adapter: Adapter<null> = {
    dialect: "postgresql",
    query: async () => ({ rows: [], rowCount: 0 }),
    transaction: (work) => work(null),
  };
  const journal = new Journal(adapter);
  const calls: string[] = [];
  const client = clientWith((path) => calls.push(path));
  const run = (options = {}): Promise<string> =>
    client.run("jobs", randomUUID(), 1, () => "paid", options);

  const refused = (await journal.beginHeader(null)).transaction("save", () => run());
  await assert.rejects(refused, /"jobs".*"save".*outsideTransaction/);
  assert.deepEqual(calls, []);

  const attempt = await journal.beginHeader(null);
  assert.equal(await attempt.call("pay", () => run()), "paid");
  assert.equal(await attempt.transaction("save", () => run({ outsideTransaction: true })), "paid");
});

test("close waits for the claimed items of a batch", { timeout: 60_000 }, async () => {
  const client = new Client(endpoint, { apiKey: "dev", requestTimeoutMs: 30_000 });
  const items = Array.from({ length: 257 }, () => ({ key: randomUUID(), payload: 1 }));
  let runs = 0;
  const batch = client.runBatch("jobs", items, () => ++runs);

  await client.close();
  assert.equal(runs, 256);
  const last = (await batch).at(-1);
  assert.ok(last?.status === "rejected" && last.reason instanceof UnavailableError);
});

test("running work may start a batch on a closed client", async () => {
  const client = clientWith();
  const outcomes = await client.run("jobs", randomUUID(), 1, async () => {
    await client.close();
    return client.runBatch("jobs", [{ key: randomUUID(), payload: 1 }], () => "paid");
  });
  assert.deepEqual(outcomes, [{ status: "fulfilled", value: "paid" }]);
});

test("close inside work or a handler waits only for other work", async (context) => {
  // A wait for the limit would outlast the test.
  const connect = (): Client => new Client(endpoint, { apiKey: "dev", requestTimeoutMs: 600_000 });
  let client = connect();
  const close = (): Promise<void> => client.close();
  const run = (work: () => unknown): Promise<unknown> => client.run("jobs", randomUUID(), 1, work);
  await Promise.all([run(close), run(() => run(close))]);

  client = connect();
  const items = [1, 2].map((payload) => ({ key: randomUUID(), payload }));
  const outcomes = await client.runBatch("jobs", items, close);
  assert.deepEqual(outcomes.map(({ status }) => status), ["fulfilled", "fulfilled"]);

  client = connect();
  const key = randomUUID();
  const closing = gate();
  const other = client.run("jobs", key, 1, () => closing.opened);
  const app = newApp().use(guard(client), express.json(), async (_, res) => {
    closing.open();
    await close();
    res.json(await Promise.race([other, new Promise((end) => setImmediate(end, "running"))]));
  });
  assert.equal(await (await (await serve(context, app))()).json(), null);
});

for (const adapter of ["serverless-http", "@codegenie/serverless-express"]) {
  for (const version of ["1.0", "2.0"]) {
    test(`${adapter} with events of ${version}, and parsers on either side`, async () => {
      const parsers = [express.json(), express.urlencoded()];
      for (const layers of [[guard(), ...parsers], [parsers[0], guard(), parsers[1]]]) {
        let runs = 0;
        const app = newApp().use(layers, (req: express.Request, res: express.Response) => {
          res.status(201).json([++runs, req.body?.id ?? null]);
        });
        const invoke = lambda(adapter, app, version);
        const send = async (path: string, headers: object, body: string): Promise<unknown> => {
          const reply = await invoke(path, { "x-city": "Łódź", ...headers }, body);
          return reply.statusCode === 201 ? JSON.parse(reply.body) : reply.statusCode;
        };

        const cases = [
          [JSON_TYPE, '{"id":"a"}', '{"id":"b"}', "a"],
          [FORM_TYPE, "id=a", "id=b", "a"],
          [{}, "", "x", null],
        ] as const;
        for (const [type, body, another, id] of cases) {
          const headers = { ...type, "Idempotency-Key": randomUUID() };
          const first = [runs + 1, id];
          assert.deepEqual(await send("/pay", headers, body), first);
          assert.deepEqual(await send("/pay", headers, body), first);
          assert.equal(await send("/pay", headers, another), 422);
        }

        const id = randomUUID();
        const natural = (): unknown => send("/natural", JSON_TYPE, JSON.stringify({ id }));
        assert.deepEqual([await natural(), await natural()], [[4, id], [4, id]]);
        assert.equal(await send("/natural", JSON_TYPE, JSON.stringify({ id, more: 1 })), 422);
        assert.deepEqual(await send("/pay", JSON_TYPE, '{"id":"no key"}'), [5, "no key"]);
      }
    });
  }

  test(`${adapter} still sends the error pages of Express`, async () => {
    const invoke = lambda(adapter, newApp().use(guard(), express.json({ limit: 5 })));
    for (const [body, status] of [["{}", 404], ["{", 400], ["[1, 2, 3]", 413]] as const) {
      const reply = await invoke("/pay", { ...JSON_TYPE, "idempotency-key": randomUUID() }, body);
      assert.equal(reply.statusCode, status);
    }
    assert.equal((await invoke("/pay", FORM_TYPE, "unread")).statusCode, 404);
  });
}

test("keys behind serverless-http are scoped by their headers", async () => {
  let runs = 0;
  const app = newApp().use(express.json(), guard(), (_, res) => res.json(++runs));
  const invoke = lambda("serverless-http", app);
  const order = JSON.stringify({ id: randomUUID() });
  const replies = [];
  for (const account of ["a", "", "b", "a", "", "b"]) {
    replies.push((await invoke("/by-account", { ...JSON_TYPE, "x-account": account }, order)).body);
  }
  assert.deepEqual(replies, ["1", "2", "3", "1", "2", "3"]);
});

test("a key in the path is compared and scoped", async () => {
  let refunds = 0;
  const app = newApp().use(guard(), (_, res) => res.json(++refunds));
  const invoke = lambda("serverless-http", app);
  const path = `/charges/${randomUUID()}/refund`;
  const send = async (headers: object, body: string): Promise<unknown> => {
    const reply = await invoke(path, headers, body);
    return reply.statusCode === 200 ? reply.body : reply.statusCode;
  };

  assert.deepEqual([await send({}, ""), await send({}, "")], ["1", "1"]);
  assert.equal(await send(JSON_TYPE, '{"amount":5}'), 422);
  const otherAccount = { "x-account": "b" };
  assert.deepEqual([await send(otherAccount, ""), await send(otherAccount, "")], ["2", "2"]);
});

test("a raw body is used only where the parsed one cannot be", async (context) => {
  const verify = (req: object, _: unknown, rawBody: Buffer) => Object.assign(req, { rawBody });
  const originWith = (options: object): Promise<string> => {
    const app = newApp().use(express.json(options), express.urlencoded(options), guard());
    return listen(context, createServer(app.use((_, res) => res.status(201).send(randomUUID()))));
  };
  const [plain, keeping] = [await originWith({}), await originWith({ verify })];
  const send = async (origin: string, headers: object, body: string): Promise<number> =>
    (await fetch(`${origin}/pay`, { method: "POST", headers: { ...headers }, body })).status;

  // The parser rounds this number, so the two forms have different fingerprints.
  const json = { ...JSON_TYPE, "idempotency-key": randomUUID() };
  assert.equal(await send(plain, json, "[9007199254740993]"), 201);
  assert.equal(await send(keeping, json, "[9007199254740993]"), 201);

  const form = { ...FORM_TYPE, "idempotency-key": randomUUID() };
  assert.equal(await send(plain, form, "id=a"), 500);
  assert.equal(await send(keeping, form, "id=a"), 201);
  assert.equal(await send(keeping, form, "id=b"), 422);
});

test("a body that only the adapter's stream has is read, and a missing one refused", async () => {
  for (const [isWithheld, statuses] of [[false, [201, 422]], [true, [500, 500]]] as const) {
    const hide: RequestHandler = (req, _, next) => {
      req.body = undefined;
      if (isWithheld) req._read = () => void req.push(null);
      next();
    };
    const app = newApp().use(hide, guard(), express.json());
    const invoke = lambda("serverless-http", app.use((req, res) => res.status(201).json(req.body)));
    const key = randomUUID();
    for (const [n, status] of statuses.entries()) {
      const reply = await invoke("/pay", { ...JSON_TYPE, "idempotency-key": key }, `[${n}]`);
      assert.equal(reply.statusCode, status);
      if (status !== 422) assert.match(reply.body, isWithheld ? /withheld/ : /^\[0\]$/);
    }
  }
});
