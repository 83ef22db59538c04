/** Which results and errors of the work decide its key. None of this needs a cluster. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createServer } from "node:http";
import { Readable } from "node:stream";
import { test } from "node:test";

import axios from "axios";
import { Effect } from "effect";
import { type Grant, IndeterminateError, NotReplayableError, SerializationError } from "oncegate";
import { type Adapter, BlockedError, Journal } from "oncegate/journal";
import { InMemoryClient } from "oncegate/testing";
import { defer, firstValueFrom } from "rxjs";

import { listen } from "./support.js";

let payments = 0;
const pay = async (): Promise<number> => ++payments;
const pending = (): Promise<never> => new Promise(() => undefined);
const DRAINING = {
  encode: (items: Iterable<unknown>) => [...items],
  decode: (items: unknown[]) => items,
};

function* payAll(): Generator<number> {
  yield ++payments;
}

async function* payAllLater(): AsyncGenerator<number> {
  yield pay();
}

const adapter: Adapter<null> = {
  dialect: "postgresql",
  query: async () => ({ rows: [], rowCount: 0 }),
  transaction: (work) => work(null),
};
const journal = new Journal(adapter);

class Batch {
  constructor(readonly items: unknown) {}
}

class Ok {
  ok = true;
  constructor(readonly value: unknown) {}
}

class Collection {
  #items = [1];
  *[Symbol.iterator](): Generator<number> {
    yield* this.#items;
  }
}

class Subscriber {
  id = 1;
  #ready = pending();
  subscribe(): unknown {
    return this.#ready;
  }
}

class Cart {
  items = [1];
  _parse = Number;
  *[Symbol.iterator](): Generator<number> {
    yield* this.items;
  }
}

class Amount {
  #cents = 1;
  get cents(): number {
    return this.#cents;
  }
}

const REFUSED: Record<string, () => unknown> = {
  "an Observable": () => defer(pay),
  "a generator": () => payAll(),
  "an async generator": () => payAllLater(),
  "a stream of objects": () => Readable.from(payAllLater()),
  "an async iterable": () => ({ [Symbol.asyncIterator]: payAllLater }),
  "a function": () => pay,
  "a list of functions": () => [pay, pay],
  "a list of promises": () => [Promise.resolve(1), pending()],
  "a rejected promise in a list": () => [Promise.reject(new Error("declined"))],
  "promises of Observables": () => [1, 2].map(async () => defer(pay)),
  "promises of generators": () => [1, 2].map(async () => [payAll()]),
  "an instance with only a generator": () => new Batch(payAll()),
  "an instance with only an Observable": () => [new Batch(new Batch(defer(pay)))],
  "an instance with only pending promises": () => new Batch([pending()]),
  "a lazy iterable": () => ({ [Symbol.iterator]: payAll }),
  "a lazy query in a list": () => [{ then: pay }],
  "a set of Observables": () => new Set([defer(pay)]),
  "a map of promises": () => new Map([["a", pending()]]),
  "a nested Observable": () => ({ transfers: [{ id: 1, sent: defer(pay) }] }),
  "an object with only promises": () => ({ id: null, a: Promise.resolve(1), b: [pending()] }),
  "a promise after data in a list": () => [{ id: 1 }, pending()],
  "a generator beside data and a promise": () => ({ id: 1, mail: pending(), paid: payAll() }),
  "an Observable beside a bigint": () => [1n, defer(pay)],
  "a pending promise beside data": () => ({ id: 1, charge: pending() }),
  "rejected promises beside data": () => ({ id: 1, a: Promise.reject(1), b: [Promise.reject(2)] }),
  "a promise in an entity": () => Object.assign(new Subscriber(), { _charge: pending() }),
  "a promise with a JSON form": () => ({ id: 1, charge: { then: pay, toJSON: () => "pending" } }),
  "a function beside data": () => ({ id: 1, _charge: pay }),
  "a function beside an instance": () => ({ batch: new Batch(1), charge: pay }),
  "an instance with only a function": () => new Batch(pay),
  "an instance with only a list of functions": () => new Batch([pay, pay]),
  "a JSON form with only a function": () => ({ toJSON: () => ({ charge: pay }) }),
  "a promise in a JSON form": () => ({ toJSON: () => ({ id: 1, charge: pending() }) }),
  "a callable query in an entity": () =>
    Object.assign(new Subscriber(), { charge: Object.assign(() => 1, { then: pay }) }),
  "an Effect": () => Effect.promise(pay),
  "an Effect in an instance": () => new Ok(Effect.promise(pay)),
  "an Effect in a private field": () => Object.assign(new Cart(), { _next: Effect.promise(pay) }),
  "a function beside data in an instance": () => new Ok({ id: 1, charge: pay }),
  "a list of functions in an instance": () => new Ok([pay]),
  "an instance with a function in an error": () =>
    Object.assign(new Error(), { request: new Ok(pay) }),
  "a lazy iterable beside data": () => ({ id: 1, [Symbol.iterator]: payAll }),
  "a collection with private items": () => new Collection(),
  "a collection's iterator": () => new Map([[1, 2]]).values(),
  "a map": () => ({ id: 1, totals: new Map([["a", 1]]) }),
  "a set": () => new Set([1]),
  "a response": () => new Response("paid"),
  "a response with public settings": () => Object.assign(new Response("paid"), { size: 0 }),
  "an error": () => ({ id: 1, error: new Error("declined") }),
  "an instance with only getters": () => new Amount(),
  "NaN": () => ({ cents: NaN }),
  "a cycle": () => {
    const cycle: unknown[] = [];
    cycle.push(cycle);
    return cycle;
  },
};

for (const [name, work] of Object.entries(REFUSED)) {
  test(`${name} is no result`, async () => {
    const client = new InMemoryClient();
    const before = payments;
    const rules = { finalOn: [Error], releaseOn: [TypeError] };
    await assert.rejects(client.run("jobs", 1, 1, work, rules), SerializationError);
    await assert.rejects(client.run("jobs", 1, 1, pay), IndeterminateError);

    const [item] = await client.runBatch("jobs", [{ key: 2, payload: 1 }], work);
    assert.equal(item.status, "rejected");
    await assert.rejects(client.run("jobs", 2, 1, pay), IndeterminateError);

    for (const kind of ["call", "callOnce", "transaction"] as const) {
      const attempt = await journal.beginHeader(null);
      await assert.rejects(attempt[kind]("pay", work), BlockedError);
    }
    assert.equal(payments, before);
  });
}

test("the credentials in an error of axios are never stored", async () => {
  const request = axios.get("/", {
    headers: { authorization: "Bearer secret" },
    adapter: (config) => Promise.reject(new axios.AxiosError("declined", "402", config)),
  });
  const error = await request.catch((reason: unknown) => reason);
  const results = [
    await Promise.allSettled([request]),
    { ok: false, error },
    new Ok(error),
    Object.assign(new Cart(), { _error: error }),
  ];
  for (const result of results) {
    const work = (): unknown => result;
    await assert.rejects(new InMemoryClient().run("jobs", 1, 1, work), SerializationError);

    // A journal removes an error's request instead.
    const attempt = await journal.beginHeader(null);
    assert.doesNotMatch(JSON.stringify(await attempt.call("pay", work)), /secret/);
  }
});

const FINISHED: Record<string, [() => unknown, unknown]> = {
  "nothing": [() => undefined, null],
  "empty values": [() => [[], {}, new Map(), new (class Ack {})()], [[], {}, {}, {}]],
  "an awaited Observable": [() => firstValueFrom(defer(async () => 7)), 7],
  "a sparse list": [() => new Array(2), [null, null]],
  "a missing member": [() => ({ id: 1, note: undefined }), { id: 1 }],
  "an entity with private fields": [() => new Subscriber(), { id: 1 }],
  "a collection with public items": [() => new Cart(), { items: [1] }],
  "an entity with functions": [
    () => Object.assign(new Subscriber(), { save: pay, _hooks: { after: pay } }),
    { id: 1, _hooks: {} },
  ],
  "an entity with a function in an instance": [
    () => new Ok([Object.assign(new Subscriber(), { save: pay })]),
    { ok: true, value: [{ id: 1 }] },
  ],
  "an error with only data": [
    () => ({ error: Object.assign(new Error("no"), { toJSON: () => ({ code: 402 }) }) }),
    { error: { code: 402 } },
  ],
  "a JSON form with a function": [() => [{ toJSON: () => ({ id: 1, retry: pay }) }], [{ id: 1 }]],
  "one object in two places": [() => Array(2).fill({ id: 1 }), [{ id: 1 }, { id: 1 }]],
  "values with a JSON form": [
    () => [new Date(0), new URL("http://a/"), Buffer.of(7), Uint8Array.of(7), Object(7)],
    ["1970-01-01T00:00:00.000Z", "http://a/", { type: "Buffer", data: [7] }, { 0: 7 }, 7],
  ],
  "an iterator that toJSON drains": [
    () => {
      const items = [7].values();
      return { items: payAll(), toJSON: () => [...items] };
    },
    [7],
  ],
};

for (const [name, [work, stored]] of Object.entries(FINISHED)) {
  test(`${name} is stored`, async () => {
    const client = new InMemoryClient();
    for (const replayed of [false, true]) {
      assert.deepEqual(await client.execute("jobs", 1, 1, work), { value: stored, replayed });
    }
    assert.deepEqual(await (await journal.beginHeader(null)).callOnce("pay", work), stored);
  });
}

test("the error names the member and carries the result", async () => {
  const result = { id: 1, items: [0, 0, { "the charge": pending() }] };
  const error = await new InMemoryClient().run("jobs", 1, 1, () => result).catch((it) => it);
  assert.match(error.message, /result\.items\[2]\["the charge"] cannot be stored: it is a promise/);
  assert.equal(error.result, result);
  assert.ok(!(error instanceof NotReplayableError));

  const attempt = await journal.beginHeader(null);
  const blocked = await attempt.call("pay", () => result).catch((it) => it);
  assert.match(blocked.message, /result\.items\[2]/);
  assert.equal(blocked.cause.result, result);
});

test("a result that cannot be decoded completes its key", async () => {
  const client = new InMemoryClient();
  const serializer = { encode: String, decode: (): never => assert.fail() };
  await assert.rejects(client.run("jobs", 1, 1, () => 7, { serializer }), NotReplayableError);
  assert.equal(await client.run("jobs", 1, 1, pay), "7");
});

test("an error from reading the result reaches no rule", async () => {
  const unloaded = (): never => {
    throw new RangeError("the session has closed");
  };
  const work = (): unknown => Object.defineProperty([], 0, { enumerable: true, get: unloaded });
  for (const rules of [{ releaseOn: [RangeError] }, { finalOn: [RangeError] }]) {
    const client = new InMemoryClient();
    await assert.rejects(client.run("jobs", 1, 1, work, rules), SerializationError);
    await assert.rejects(client.run("jobs", 1, 1, pay), IndeterminateError);
  }

  const attempt = await journal.beginHeader(null);
  await assert.rejects(attempt.callOnce("pay", work, { finalOn: [RangeError] }), BlockedError);

  const client = new InMemoryClient();
  await assert.rejects(client.run("jobs", 1, 1, unloaded, { releaseOn: [RangeError] }), RangeError);
  assert.equal(await client.run("jobs", 1, 1, () => "again"), "again");
});

test("the refusal of an inner result does not release the enclosing key", async () => {
  const client = new InMemoryClient();
  const work = (): Promise<unknown> => client.run("jobs", "inner", 1, () => payAll());
  await assert.rejects(client.run("jobs", "outer", 1, work, { releaseOn: [TypeError] }), TypeError);
  await assert.rejects(client.run("jobs", "outer", 1, pay), IndeterminateError);
});

test("the refusal of an inner result is no final error of a step or a worker", async () => {
  const client = new InMemoryClient();
  const rules = { finalOn: (): boolean => true };
  const inner = (): Promise<unknown> => client.run("jobs", "inner", 1, () => payAll());
  const attempt = await journal.beginHeader(null);
  await assert.rejects(attempt.call("pay", inner, rules), SerializationError);

  const work = async (grant: Grant): Promise<unknown> =>
    (await journal.begin(grant)).call("pay", () => payAll());
  await assert.rejects(client.run("jobs", "outer", 1, work, rules), BlockedError);
  await assert.rejects(client.run("jobs", "outer", 1, pay), IndeterminateError);
});

test("async hooks are on only while some client has a run", () => {
  // The test runner turns the hooks on, so this needs a process of its own.
  const program = `
    import { executionAsyncId } from "node:async_hooks";
    import { InMemoryClient } from "oncegate/testing";

    async function hasHooks() {
      await new Promise(setImmediate);
      const before = executionAsyncId();
      await null;
      return executionAsyncId() !== before;
    }

    const [client, other] = [new InMemoryClient(), new InMemoryClient()];
    await client.run("jobs", 1, 1, () => 1);
    const afterRun = await hasHooks();

    await client.runBatch("jobs", [{ key: 2, payload: 1 }], () => Promise.reject(new Error()));
    const afterBatch = await hasHooks();

    // Unless it recognizes its own work, this call waits for a limit that outlasts the test.
    client.protocol.requestTimeoutMs = 600_000;
    await client.run("jobs", 3, 1, async () => {
      await other.run("jobs", 1, 1, () => 1);
      await client.close();
    });
    console.log(afterRun, afterBatch, await hasHooks());`;
  const options = { encoding: "utf8", timeout: 60_000 } as const;
  const output = execFileSync(process.execPath, ["--input-type=module", "-e", program], options);
  assert.equal(output.trim(), "false false false");
});

test("a generator function is refused before the claim, unless a serializer runs it", async () => {
  const client = new InMemoryClient();
  await assert.rejects(client.run("jobs", 1, 1, payAll), /generator function/);
  const [item] = await client.runBatch("jobs", [{ key: 1, payload: 1 }], payAllLater);
  assert.equal(item.status, "rejected");
  await assert.rejects((await journal.beginHeader(null)).callOnce("pay", payAll), /cannot start/);

  const expected = [payments + 1];
  const run = (): Promise<unknown> => client.run("jobs", 1, 1, payAll, { serializer: DRAINING });
  assert.deepEqual([await run(), await run()], [expected, expected]);
});

test("a serializer that fails inside a generator, or returns one, completes nothing", async () => {
  function* failing(): Generator<number> {
    yield 1;
    throw new Error("the provider is down");
  }
  const wrapping = { encode: (items: unknown) => ({ items }), decode: () => [] };
  for (const serializer of [DRAINING, wrapping]) {
    const client = new InMemoryClient();
    await assert.rejects(client.run("jobs", 1, 1, failing, { serializer }), SerializationError);
    await assert.rejects(client.run("jobs", 1, 1, pay), IndeterminateError);
  }
});

test("an in-memory client runs inside a transaction step", async () => {
  const attempt = await journal.beginHeader(null);
  const work = (): Promise<number> => new InMemoryClient().run("payouts", 1, 1, () => 7);
  assert.equal(await attempt.transaction("save", work), 7);
});

for (const status of [undefined, 303, 307]) {
  test(`a provider pays and dies, with the redirect ${status}`, async (context) => {
    const before = payments;
    const provider = createServer(async (req, res) => {
      await pay();
      provider.close();
      if (status) res.writeHead(status, { location: "/receipt", connection: "close" }).end();
      else req.socket.destroy();
    });
    const origin = await listen(context, provider);
    const client = new InMemoryClient();
    const run = (): Promise<unknown> =>
      client.run("jobs", 1, 1, () => fetch(origin, { method: "POST", body: "{}" }));

    // This is why the README forbids a rule that releases on a refused connection.
    const { cause } = (await run().catch((error) => error)) as { cause: { code: string } };
    assert.equal(cause.code === "ECONNREFUSED", status !== undefined);
    await assert.rejects(run(), IndeterminateError);
    assert.equal(payments, before + 1);
  });
}
