/** The required journal and `currentAttempt` on the real servers of each framework. */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import * as http from "node:http";
import { createRequire } from "node:module";
import { text } from "node:stream/consumers";
import { after, beforeEach, test } from "node:test";

import * as nest from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import express from "express";
import { Client, type Grant } from "oncegate";
import { idempotency } from "oncegate/express";
import { currentAttempt, Journal, unrecorded, withJournal } from "oncegate/journal";
import { InMemoryClient } from "oncegate/testing";
import pg from "pg";

import { checkout } from "./checkout.js";
import { afterGuards, beginAttempt } from "./nest-interceptors.js";
import { gate, listen, newHeader, vectors } from "./support.js";

const PREFIX = "/.oncegate/journal/v1/required/attempt/of";
const ALICE = { authorization: "alice" };
const routes = ["POST /payments"];

const [connectionString, endpoint] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString });
const callPool = new pg.Pool({ connectionString, max: 4 });
const journal = new Journal(pool, { callPool });
await journal.createTables();
const pin = `database="${await journal.databaseId()}"`;
after(() => Promise.all([pool.end(), callPool.end()]));

let charges = 0;
let hasSteps = true;
beforeEach(() => {
  charges = 0;
  hasSteps = true;
});

/** Stands for a plugin deep inside the application. */
function charge(): Promise<string> {
  const work = async (): Promise<string> => `charge ${++charges}`;
  return hasSteps ? currentAttempt().callOnce("charge", work) : work();
}

function required(entry = "known", header = newHeader()): Record<string, string> {
  const parameters = `required; ${pin}; entry=${entry}`;
  return { "idempotency-journal": `${header}; ${parameters}` };
}

/** Unlike `fetch`, this sends the path as it is. */
async function send(
  origin: string,
  path: string,
  headers: Record<string, string>,
  method = "POST",
): Promise<{ status?: number; marker: unknown; body: string }> {
  const options = { method, path, headers: { "content-type": "application/json", ...headers } };
  const [response] = await once(http.request(origin, options).end("{}"), "response");
  const marker = response.headers["idempotency-journal"];
  return { status: response.statusCode, marker, body: await text(response) };
}

function plainServer(): http.Server {
  return http.createServer((req, res) => {
    const [path] = String(req.url).split("?");
    if (path.startsWith("/payments") && !req.headers.authorization) return res.writeHead(401).end();
    if (!/^(\/[^/]+)?\/payments$/.test(path)) return res.writeHead(404).end();
    return req.resume().on("end", async () => {
      const attempt = await journal.begin(res).catch(() => undefined);
      if (attempt) res.end(await charge());
      else res.writeHead(500).end();
    });
  });
}

function expressServer(): http.Server {
  const app = express().use(express.json());
  app.use("/payments", (req, res, next) => {
    if (req.get("authorization")) next();
    else res.sendStatus(401);
  });
  app.post(["/payments", "/:tenant/payments"], async (req, res) => {
    await journal.begin(res);
    assert.ok(!req.originalUrl.includes(".oncegate"));
    res.send(await charge());
  });
  return http.createServer(app);
}

async function nestServer(...interceptors: nest.NestInterceptor[]): Promise<http.Server> {
  @nest.Controller()
  class Payments {
    @nest.Post(["payments", ":tenant/payments"])
    @nest.UseInterceptors(...interceptors, beginAttempt(journal))
    pay(): Promise<string> {
      return charge();
    }
  }
  @nest.Module({ controllers: [Payments] })
  class Shop {}

  const app = await NestFactory.create(Shop, { logger: ["error"] });
  app.useGlobalGuards({
    canActivate(context) {
      const req = context.switchToHttp().getRequest();
      req.user = req.get("authorization");
      if (req.path.startsWith("/payments") && !req.user) throw new nest.UnauthorizedException();
      return true;
    },
  });
  return (await app.init()).getHttpServer();
}

for (const create of [plainServer, expressServer, nestServer]) {
  test(`${create.name}: authentication by path still answers 401`, async (context) => {
    const origin = await listen(context, withJournal(await create(), { routes }));
    const headers = required();
    const denied = await send(origin, `${PREFIX}/payments`, headers);
    assert.deepEqual([denied.status, denied.marker, charges], [401, "not-begun", 0]);

    for (let attempts = 0; attempts < 2; attempts++) {
      const paid = await send(origin, `${PREFIX}/payments?v=1`, { ...headers, ...ALICE });
      assert.deepEqual([paid.marker, paid.body], [`complete; ${pin}`, "charge 1"]);
    }
  });

  test(`${create.name}: "always" needs no routes`, async (context) => {
    const origin = await listen(context, withJournal(await create()));
    const headers = required("always");
    const denied = await send(origin, "/payments", headers);
    assert.deepEqual([denied.status, denied.marker, charges], [401, "not-begun", 0]);

    for (let attempts = 0; attempts < 2; attempts++) {
      const paid = await send(origin, "/payments", { ...headers, ...ALICE });
      assert.deepEqual([paid.marker, paid.body], [`complete; ${pin}`, "charge 1"]);
    }
    const resent = await send(origin, `${PREFIX}/payments`, { ...required("known"), ...ALICE });
    assert.deepEqual([resent.marker, charges], ['refused; reason="route"', 1]);
  });

  test(`${create.name}: a resend under the prefix begins no journal`, async (context) => {
    const origin = await listen(context, withJournal(await create(), { routes }));
    const resent = await send(origin, `${PREFIX}/payments`, { ...required("existing"), ...ALICE });
    assert.deepEqual([resent.status, resent.marker, charges], [503, `missing; ${pin}`, 0]);
  });

  test(`${create.name}: code without withJournal runs nothing`, async (context) => {
    hasSteps = false;
    const origin = await listen(context, await create());
    const old = await send(origin, `${PREFIX}/payments`, { ...required(), ...ALICE });
    assert.deepEqual([old.status, old.marker, charges], [404, undefined, 0]);
    assert.equal((await send(origin, "/acme/payments", {})).body, "charge 1");
  });
}

test("a front server that authorizes and proxies lets no refused caller pay", async (context) => {
  const shop = express().post("/payments", async (_, res) => {
    await journal.begin(res);
    res.send(await charge());
  });
  const mounted = http.createServer(express().use("/api", shop));
  const inner = await listen(context, withJournal(mounted, { routes: ["POST /api/payments"] }));

  const front = express()
    .use("/api", (req, res, next) => (req.get("authorization") ? next() : res.sendStatus(401)))
    .use((req, res) => {
      const { method, url: path, headers } = req;
      const relay = (reply: http.IncomingMessage): unknown =>
        reply.pipe(res.writeHead(Number(reply.statusCode), reply.rawHeaders));
      req.pipe(http.request(inner, { method, path, headers }, relay));
    });
  const origin = await listen(context, http.createServer(front));
  const wrapped = await listen(context, withJournal(http.createServer(front)));

  const header = newHeader();
  const resend = (): ReturnType<typeof send> =>
    send(origin, `${PREFIX}/api/payments`, required("existing", header));
  assert.equal((await send(origin, "/api/payments", required("ordinary", header))).status, 401);
  assert.deepEqual([(await resend()).marker, charges], [`missing; ${pin}`, 0]);

  const paid = await send(wrapped, "/api/payments", { ...required("always", header), ...ALICE });
  assert.equal(paid.marker, `complete; ${pin}`);
  assert.deepEqual([(await resend()).body, charges], ["charge 1", 1]);
});

test("an attempt that a second copy of the package begins is not denied", async (context) => {
  const require = createRequire(import.meta.url);
  for (const path in require.cache) if (path.includes("/oncegate/dist/")) delete require.cache[path];
  const bundled = new (require("oncegate/journal").Journal as typeof Journal)(pool);
  assert.notEqual(bundled.constructor, Journal);

  const app = express().post("/payments", async (req, res) => {
    const attempt = await bundled.beginHeader(req.get("idempotency-journal"));
    await attempt.callOnce("charge", () => ++charges);
    res.sendStatus(500);
  });
  const origin = await listen(context, withJournal(http.createServer(app)));
  const { marker } = await send(origin, "/payments", required("always"));
  assert.deepEqual([marker, charges], [undefined, 1]);
});

test("no work begins after the marker has called its step pending", async (context) => {
  const header = `${newHeader()}; report`;
  const attempt = await journal.beginHeader(header);
  const blocker = await pool.connect();
  await blocker.query("BEGIN; LOCK oncegate_steps IN SHARE MODE");
  const receipt = assert.rejects(attempt.callOnce("receipt", () => ++charges), /was starting/);
  while (!(await pool.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount);

  context.mock.timers.enable({ apis: ["setTimeout"] });
  const marker = attempt.finish(500);
  await new Promise(setImmediate);
  context.mock.timers.tick(5000);
  const [, report] = String(await marker).split('"');
  context.mock.timers.reset();
  assert.match(Buffer.from(report, "base64url").toString(), /"state":"pending"/);

  await blocker.query("COMMIT").finally(() => blocker.release());
  await receipt;
  assert.deepEqual([charges, (await journal.inspect(header))?.steps], [0, []]);
});

test("NestJS runs its guards before the middleware, also for a replay", async (context) => {
  const client = new Client(endpoint, { apiKey: "dev" });
  const middleware = idempotency(client, { caller: (req) => Reflect.get(req, "user") });
  const origin = await listen(context, await nestServer(afterGuards(middleware)));
  const key = { "idempotency-key": randomUUID() };

  const bodies = [];
  for (const authorization of ["alice", "alice", "bob"]) {
    bodies.push((await send(origin, "/payments", { ...key, authorization })).body);
  }
  assert.deepEqual(bodies, ["charge 1", "charge 1", "charge 2"]);
  assert.equal((await send(origin, "/payments", key)).status, 401);
});

test("an existing checkout saves one order after its provider's 504", async (context) => {
  await pool.query("CREATE TABLE orders (basket text, charge text)");
  const keys: string[] = [];
  const provider = async (_: unknown, key: string): Promise<string> =>
    keys.push(key) === 1 ? Promise.reject(new Error("504")) : key;
  const app = express().post("/payments", async (_, res) => {
    await journal.begin(res);
    res.send(await checkout({ id: "7", cents: 1200 }, provider));
  });
  const origin = await listen(context, withJournal(http.createServer(app), { routes }));

  const headers = required();
  for (const word of ["incomplete", "complete", "complete"]) {
    assert.equal((await send(origin, `${PREFIX}/payments`, headers)).marker, `${word}; ${pin}`);
  }
  assert.deepEqual((await pool.query("TABLE orders")).rows, [{ basket: "7", charge: keys[0] }]);
});

test("the middleware declares a required journal only for its routes", async (context) => {
  const client = new Client(endpoint, { apiKey: "dev" });
  const serve = (routes: string[]): Promise<string> => {
    const app = express().use(idempotency(client, { caller: () => "alice", journal, routes }));
    app.post("/transfers", async (req, res) => {
      if (req.get("x-plan") === "reject") return res.sendStatus(409);
      await journal.begin(res);
      const paid = await charge();
      return req.get("x-plan") === "fail" ? res.sendStatus(500) : res.send(paid);
    });
    return listen(context, http.createServer(app));
  };
  const listed = await serve(["POST /transfers"]);
  const unlisted = await serve(["POST /payments"]);
  const transfer = async (origin: string, key: string, plan = ""): Promise<number | undefined> =>
    (await send(origin, "/transfers", { "idempotency-key": key, "x-plan": plan })).status;

  const key = randomUUID();
  assert.deepEqual([await transfer(unlisted, key), charges], [503, 0]);
  assert.equal(await transfer(listed, randomUUID(), "reject"), 409);
  assert.notEqual(await transfer(listed, key, "fail"), 200);
  await transfer(listed, key, "reject");
  assert.deepEqual([await transfer(listed, key), charges], [200, 1]);
});

test("a batch resumes its jobs, and replays while the database is down", async () => {
  const client = new Client(endpoint, { apiKey: "dev" });
  const items = [1, 2].map((payload) => ({ key: randomUUID(), payload }));
  const run = async (journal: Journal, hasBug = false): Promise<string[]> => {
    const work = async (grant: Grant): Promise<void> => {
      await journal.begin(grant);
      await charge();
      assert.ok(!hasBug);
    };
    return (await client.runBatch("transfers", items, work, { journal })).map((job) => job.status);
  };

  const down = new Journal({ connect: () => Promise.reject(new Error("down")) });
  assert.deepEqual(await run(journal, true), ["rejected", "rejected"]);
  for (const next of [journal, down]) assert.deepEqual(await run(next), ["fulfilled", "fulfilled"]);
  assert.equal(charges, 2);
});

test("routes match as in the shared vectors", async (context) => {
  type Case = Record<"route" | "method" | "path", string> & { matches: boolean };
  const { cases, invalid } = vectors<{ cases: Case[]; invalid: string[] }>("routes");
  for (const { route, method, path, matches } of cases) {
    const server = http.createServer((req, res) => res.end(req.url));
    const origin = await listen(context, withJournal(server, { routes: [route] }));
    const { body, marker } = await send(origin, PREFIX + path, required(), method);
    assert.equal(matches ? body : marker, matches ? path : 'refused; reason="route"');
  }

  for (const routes of [[], ...invalid.map((route) => [route])]) {
    assert.throws(() => withJournal(http.createServer(), { routes }), TypeError);
  }
  assert.throws(() => withJournal(express() as never, { routes }), /takes the HTTP server/);
});

test("not-begun is said only of a request that never begins", async (context) => {
  let late: Promise<unknown> | undefined;
  const server = http.createServer(async (req, res) => {
    const begin = (): Promise<unknown> =>
      journal.beginHeader(String(req.headers["idempotency-journal"]));
    if (late) await begin();
    res.writeHead(500).end();
    late ??= assert.rejects(begin(), /already has a response/);
  });
  const origin = await listen(context, withJournal(server, { routes }));
  for (const marker of ["not-begun", undefined]) {
    assert.equal((await send(origin, `${PREFIX}/payments`, required())).marker, marker);
  }
  await late;
});

test("a request that has a journal runs no unrecorded step", async (context) => {
  const forgetful = express().post("/payments", async (_, res) => res.send(await charge()));
  for (const [server, remedy] of [
    [withJournal(http.createServer(forgetful), { routes }), /await journal.begin/],
    [expressServer(), /pass your server to withJournal/],
  ] as const) {
    const headers = { "idempotency-journal": newHeader(), ...ALICE };
    assert.match((await send(await listen(context, server), "/payments", headers)).body, remedy);
  }
  assert.equal(charges, 0);
});

test("a queue that has lost its request's context runs no step", async (context) => {
  let queue = new AsyncResource("started with the process");
  const app = express()
    .post("/start", (_, res) => {
      queue = new AsyncResource("started by a request without a journal");
      res.end();
    })
    .post("/payments", async (_, res) => {
      const attempt = await journal.begin(res);
      assert.equal(unrecorded(currentAttempt), attempt);
      res.send(await queue.runInAsyncScope(charge));
    });
  const origin = await listen(context, withJournal(http.createServer(app), { routes }));

  assert.match((await send(origin, `${PREFIX}/payments`, required())).body, /cannot tell/);
  await send(origin, "/start", {});
  assert.match((await send(origin, `${PREFIX}/payments`, required())).body, /cannot tell/);
  assert.throws(charge, /cannot tell/);
  assert.equal(charges, 0);
});

test("a queue runs no step once the step, job or task that started it has ended", async () => {
  const queues: AsyncResource[] = [];
  const start = (): number => queues.push(new AsyncResource("queue"));
  for (const header of [newHeader(), undefined]) {
    await (await journal.beginHeader(header)).call("quote", start);
  }
  await new InMemoryClient().run("jobs", 1, 1, (grant) => journal.begin(grant).then(start));
  unrecorded(start);
  await unrecorded(async () => start());

  for (const queue of queues) assert.throws(() => queue.runInAsyncScope(charge), /cannot tell/);
  assert.equal(charges, 0);
});

test("a request that is still running lends its context to no other", async (context) => {
  let queue: AsyncResource;
  let started = gate();
  const mayRespond = gate();
  const app = express()
    .post("/start", async (req, res) => {
      if (req.headers["idempotency-journal"]) await journal.begin(res);
      queue = new AsyncResource("queue");
      started.open();
      await mayRespond.opened;
      res.end();
    })
    .post("/queued-call", async (_, res) => {
      await journal.begin(res);
      res.send(await queue.runInAsyncScope(charge));
    })
    .post("/queued-handler", async (_, res) => {
      res.send(await queue.runInAsyncScope(() => journal.begin(res).then(charge)));
    })
    .use("/declared", (_req, _res, next) => unrecorded(next), express.json())
    .post("/declared", async (_, res) => res.send(await charge()));
  const origin = await listen(context, withJournal(http.createServer(app), { routes }));
  const journaled = (): Record<string, string> => ({ "idempotency-journal": newHeader() });

  const lenders = [];
  const bodies = [];
  for (const [path, headers] of [["/queued-call", {}], ["/queued-handler", journaled()]] as const) {
    started = gate();
    lenders.push(send(origin, "/start", headers));
    await started.opened;
    bodies.push((await send(origin, path, journaled())).body);
  }
  mayRespond.open();
  await Promise.all(lenders);

  assert.equal(charges, 0);
  for (const body of bodies) assert.match(body, /cannot tell/);
  assert.equal((await send(origin, "/declared", {})).body, "charge 1");
});

test("a call that another request may have made is not replayed", async (context) => {
  const app = express().post("/payments", async (_, res) => {
    await journal.begin(res);
    const queue = new AsyncResource("queue");
    await queue.runInAsyncScope(charge); // The queue runs another request's task first.
    res.send(await queue.runInAsyncScope(charge));
  });
  const origin = await listen(context, withJournal(http.createServer(app), { routes }));

  const { marker } = await send(origin, `${PREFIX}/payments`, required());
  assert.equal(marker, `blocked; step="charge"; ${pin}`);
});

test("an attempt that is passed to a queue keeps a call inside its transaction", async () => {
  const queue = new AsyncResource("queue");
  const header = newHeader();
  async function pay(cents: number): Promise<void> {
    const attempt = await journal.beginHeader(header);
    const work = async (): Promise<void> => {
      const call = (): Promise<number> => attempt.call("charge", () => cents, { payload: cents });
      await queue.runInAsyncScope(call);
      throw new Error("interrupted");
    };
    await attempt.transaction("checkout", work, { withCalls: true });
  }

  await assert.rejects(pay(10), /interrupted/);
  await assert.rejects(pay(10), /interrupted/);
  await assert.rejects(pay(50), /payload/);
});

test("a job has its own attempt, and other code records nothing", async () => {
  const isOwn = new InMemoryClient().run("jobs", 1, 1, async (grant) => {
    return (await journal.begin(grant)) === currentAttempt();
  }, { journal });
  assert.equal(await isOwn, true);
  assert.deepEqual([await unrecorded(charge), await unrecorded(charge)], ["charge 1", "charge 2"]);

  const attempt = unrecorded(() => currentAttempt(journal));
  const read = attempt.transaction("read", (db) => db.query("SELECT 1"));
  assert.equal((await read).rowCount, 1);
});
