/** Copies of the package that esbuild has made. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { test } from "node:test";

import { buildSync } from "esbuild";
import express from "express";

import { listen } from "./support.js";

type Copy = typeof import("oncegate") &
  typeof import("oncegate/express") &
  typeof import("oncegate/journal") &
  typeof import("oncegate/testing") &
  Record<"Fraud" | "Stable", new () => Error>;

const [endpoint] = process.argv.slice(2);
const APPLICATION = `
  export class Fraud extends Error {}
  export class Stable extends Error { static name = "Stable" }
`;

function bundle(minify: boolean): Copy {
  const entries = ["index", "express", "journal", "testing"];
  const exported = entries.map((name) => `export * from "./node_modules/oncegate/dist/${name}";`);
  const stdin = { contents: exported.join("\n") + APPLICATION, resolveDir: process.cwd() };
  const built = buildSync({ stdin, minify, bundle: true, platform: "node", write: false });
  const module = { exports: {} };
  const load = new Function("module", "exports", "require", built.outputFiles[0].text);
  load(module, module.exports, createRequire(import.meta.url));
  return module.exports as Copy;
}

const one = bundle(false);
const other = bundle(true);
const NO_DATABASE = { connect: () => Promise.reject(new Error("unused")) };

/** Returns what a retry gets after this work has failed. */
async function retryAfter(copy: Copy, work: () => unknown, rules = {}): Promise<unknown> {
  const client = new copy.InMemoryClient();
  await assert.rejects(client.run("jobs", 1, 1, work, rules));
  return client.run("jobs", 1, 1, () => "ran", rules).catch((error: Error) => error.name);
}

function throwing(error: Error): () => Promise<never> {
  return () => Promise.reject(error);
}

function nested(copy: Copy, error: Error): () => Promise<never> {
  return () => new copy.InMemoryClient().run("jobs", 1, 1, throwing(error));
}

test("errors keep their meaning in another copy", async () => {
  assert.notEqual(one.NothingSent, other.NothingSent);
  for (const [runner, thrower] of [[one, other], [other, one]]) {
    class Unreachable extends thrower.NothingSent {}
    assert.equal(await retryAfter(runner, throwing(new thrower.NothingSent())), "ran");
    assert.equal(await retryAfter(runner, throwing(new Unreachable())), "ran");
    assert.ok(!(new runner.NothingSent() instanceof Unreachable));

    const client = new runner.InMemoryClient();
    const run = (key: number, payload: number): Promise<unknown> =>
      client.run("jobs", key, payload, throwing(new thrower.FinalError("no", { data: 7 })));
    await assert.rejects(run(1, 1), { replayed: false });
    await assert.rejects(run(1, 1), { type: "FinalError", data: 7, replayed: true });
    await assert.rejects(run(1, 1), thrower.FinalError);
    await assert.rejects(run(1, 2), thrower.KeyReusedError);
    assert.ok(!(new runner.KeyReusedError("") instanceof thrower.InProgressError));
  }
});

test("an error that only has such a name means nothing", async () => {
  for (const name of ["NothingSent", "FinalError"]) {
    const kind = Object.defineProperty(class extends Error {}, "name", { value: name });
    const error = Object.assign(new kind(), { name });
    assert.equal(await retryAfter(one, throwing(error)), "IndeterminateError");
  }
});

test("an error that has left a run of any copy decides no enclosing key", async () => {
  for (const inner of [one, other]) {
    for (const thrower of [one, other]) {
      for (const error of [new thrower.NothingSent(), Object.freeze(new thrower.FinalError())]) {
        assert.equal(await retryAfter(one, nested(inner, error)), "IndeterminateError");
      }
    }
  }
});

test("a step records another copy's final error, unless its cause is undecided", async () => {
  class Declined extends other.FinalError {}
  const attempt = await new one.Journal(NO_DATABASE).beginHeader(null);
  const copy = await attempt.call("charge", throwing(new Declined())).catch((error) => error);
  assert.ok(copy instanceof Declined);

  const busy = new other.FinalError("busy", { cause: new other.InProgressError("") });
  await assert.rejects(attempt.call("again", throwing(busy)), (error) => error === busy);
  await assert.rejects(attempt.call("next", () => 1), other.JournalError);
});

/** Returns the statuses of two requests on a money route, of which the first one fails. */
async function statusesAfter(
  context: Parameters<typeof listen>[0],
  client: InstanceType<Copy["Client"]>,
  work: () => Promise<unknown>,
): Promise<number[]> {
  const works = [async () => undefined, work];
  const app = express().set("env", "test");
  app.use(one.idempotency(client, { caller: () => "alice" }));
  app.use(async (_, res) => res.status(201).json(await works.pop()?.()));
  const origin = await listen(context, createServer(app.use(one.releaseUnsent)));
  const request = { method: "POST", headers: { "idempotency-key": randomUUID() } };
  const send = async (): Promise<number> => (await fetch(`${origin}/money`, request)).status;
  return [await send(), await send()];
}

test("the middleware works with another copy's client and errors", async (context) => {
  let calls = 0;
  const lossy: typeof fetch = (...call) => (++calls === 1 ? Promise.reject() : fetch(...call));
  const client = new other.Client(endpoint, { apiKey: "dev", fetch: lossy });
  const unsent = throwing(new other.NothingSent());
  assert.deepEqual(await statusesAfter(context, client, unsent), [503, 201]);

  const [, retry] = await statusesAfter(context, client, nested(other, new one.NothingSent()));
  assert.notEqual(retry, 201);
});

test("a listed class with a minified name causes one warning", async (context) => {
  const log = context.mock.method(console, "warn", () => undefined);
  const copy = bundle(true);
  const warningsAfter = async (kind: Copy["Fraud"]): Promise<number> => {
    await retryAfter(copy, throwing(new kind()), { finalOn: [kind] });
    return log.mock.callCount();
  };
  assert.equal(await warningsAfter(copy.Stable), 0);
  assert.equal(await warningsAfter(copy.FinalError), 0);
  assert.equal(await warningsAfter(class Ban extends Error {}), 0);
  assert.equal(await warningsAfter(copy.Fraud), 1);
  assert.equal(await warningsAfter(other.Fraud), 1);
  assert.match(log.mock.calls[0].arguments[0], /looks minified.*static name = /);

  const client = new one.InMemoryClient();
  for (const { Stable } of [copy, other, one]) {
    const run = client.run("jobs", 1, 1, throwing(new Stable()), { finalOn: [Stable] });
    await assert.rejects(run, { name: "FinalError", type: "Stable" });
  }
});
