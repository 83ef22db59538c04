/** What other frameworks do behind the middleware. hosted-shop.ts has the real packages. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import express, { type ErrorRequestHandler, type Request, type Response } from "express";
import { Client } from "oncegate";

import { restarting } from "./restarting.js";
import { gate, listen } from "./support.js";

const { guard, restart } = restarting(() => new Client(process.argv[2], { apiKey: "dev" }));

function post(body = "{}"): RequestInit {
  return { method: "POST", headers: { "idempotency-key": randomUUID() }, body };
}

/** Koa names every status, and writes no body to a socket that has closed. */
function asKoa(res: Response, status: number): Response {
  res.statusMessage = "Named";
  return res.status(status);
}

const ENDINGS: [string, (res: Response) => unknown, number][] = [
  ["Koa's dropped JSON", (res) => asKoa(res, 201).type("json").end(), 409],
  ["a length without a body", (res) => res.status(201).set("content-length", "2").end(), 409],
  ["Koa's 204", (res) => asKoa(res, 204).end(), 204],
  ["Koa's empty text", (res) => asKoa(res, 201).set("content-length", "0").end(), 201],
  ["a named status with a body", (res) => asKoa(res, 201).end("paid"), 201],
  ["an empty 201", (res) => res.status(201).type("json").end(), 201],
];

for (const [name, end, retryStatus] of ENDINGS) {
  test(`after the client has left, ${name} gives a retry ${retryStatus}`, async (context) => {
    const leaving = new AbortController();
    const ended = gate();
    let runs = 0;
    const app = express().use(guard, async (req, res) => {
      runs++;
      leaving.abort();
      await once(req.socket, "close");
      end(res);
      ended.open();
    });
    const origin = await listen(context, createServer(app));
    const request = post();

    await assert.rejects(fetch(origin, { ...request, signal: leaving.signal }));
    await ended.opened;
    await restart();
    assert.deepEqual([(await fetch(origin, request)).status, runs], [retryStatus, 1]);
  });
}

test("a named status without a body is stored while the client waits", async (context) => {
  const app = express().use(guard, (_, res) => asKoa(res, 201).end());
  const origin = await listen(context, createServer(app));
  const request = post();
  for (const replayed of [null, "true"]) {
    const { status, headers } = await fetch(origin, request);
    assert.deepEqual([status, headers.get("idempotent-replayed")], [201, replayed]);
  }
});

test("the body counts as unread until a handler reads it", async (context) => {
  const app = express().use(guard, async (req, res) => {
    // Next.js does this, and Hono asks `readableDidRead`.
    const init = { method: "POST", body: req, duplex: "half" } as unknown as RequestInit;
    const { length } = await new Request("http://localhost", init).text();
    res.json([length, req.readableDidRead, Readable.isDisturbed(req)]);
  });
  const origin = await listen(context, createServer(app));
  for (const length of [2, 300_000]) {
    const response = await fetch(origin, post("x".repeat(length)));
    assert.deepEqual(await response.json(), [length, true, true]);
  }
});

test("a second middleware is still refused before its claim", async (context) => {
  // eslint-disable-next-line @typescript-eslint/no-unused-vars -- Express counts the parameters
  const explain: ErrorRequestHandler = (error, _req, res, _next) => res.send(String(error));
  const origin = await listen(context, createServer(express().use(guard, guard).use(explain)));
  assert.match(await (await fetch(origin, post())).text(), /already read/);
});

test("a host without Express is told so, and its other requests pass", async (context) => {
  const server = createServer((req, res) =>
    guard(req as Request, res as Response, (error?: unknown) => {
      void text(req).then(() => res.end(String(error)));
    }),
  );
  const origin = await listen(context, server);
  assert.match(await (await fetch(origin, post())).text(), /requires Express/);
  assert.equal(await (await fetch(origin)).text(), "undefined");
});
