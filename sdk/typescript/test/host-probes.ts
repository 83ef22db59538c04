/**
 * Puts real libraries into the situations of sdk/tests/test_hosts.py. For each, it prints the
 * host's answer, what the application then sees, and whether a warning names a version.
 */

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import { createRequire } from "node:module";
import { type AddressInfo, createServer as createTcpServer } from "node:net";
import { mock } from "node:test";

import * as grpc from "@grpc/grpc-js";
import axios from "axios";
import express from "express";
import ky from "ky";
import { BlockedError, currentAttempt, Journal, JournalError, withJournal } from "oncegate/journal";
import * as oncegate from "oncegate/journal";
import Stripe from "stripe";

import { type Library, open } from "./libraries.js";
import { gate, newHeader, warningsOf } from "./support.js";

type Found = [answer: string, outcome: string];
type Probe = (library: string, situation: string) => Promise<Found>;

const [table, postgresUrl, mysqlUrl] = process.argv.slice(2);
const require = createRequire(import.meta.url);
const { HOST } = require("./node_modules/oncegate/dist/journal/hosts/libraries.js");
const finish = require("./node_modules/oncegate/dist/journal/core/finish.js");

const plain = await open("pg", postgresUrl, 2);
const journal = new Journal(plain.source);
await journal.createTables();

/** Returns a function that gives the strongest answer so far. The core asks about each cause. */
function spy(question: string): () => string {
  const { mock: asked } = mock.method(HOST, question);
  return () => {
    const answers: unknown[] = asked.calls.map((call: { result: unknown }) => call.result);
    return ["yes", "unknown", "no"].find((answer) => answers.includes(answer)) ?? "not asked";
  };
}

/** Sends one request with this journal to a handler. */
async function serve(header: string, handler: express.RequestHandler): Promise<void> {
  const server: Server = withJournal(createServer(express().use(handler)));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  await fetch(url, { headers: { "idempotency-journal": header } }).catch(() => undefined);
  server.close().closeAllConnections();
}

const owns: Probe = async (library, situation) => {
  const answer = spy("owns");
  const header = newHeader();
  const charge = async (): Promise<string> => {
    try {
      await currentAttempt().call("charge", String);
    } catch (error) {
      if (error instanceof JournalError) return "refused";
      throw error;
    }
    return (await journal.inspect(header)) ? "recorded" : "unrecorded";
  };
  if (library === "script") {
    const outcome = await charge();
    return [answer(), outcome];
  }

  // This task waits in a queue that was started outside the request.
  const queue = gate();
  let outcome = situation === "shared-queue" ? queue.opened.then(charge) : undefined;
  await serve(header, async (_, res) => {
    await journal.begin(res);
    queue.open();
    await (outcome ??= charge());
    res.end();
  });
  return [answer(), String(await outcome)];
};

/** Disconnects the private part through which each adapter sees statements. */
const CHANGES: Record<string, (root: never) => Library["source"]> = {
  prisma: (root: object) =>
    oncegate.prismaAdapter(
      new Proxy(root, {
        get(target, name) {
          const member = name === "_request" ? undefined : Reflect.get(target, name);
          return typeof member === "function" ? member.bind(target) : member;
        },
      }) as never,
    ),
  knex(root: import("knex").Knex) {
    const prototype = Object.getPrototypeOf(root.client);
    mock.method(prototype, "prependListener", () => undefined);
    return oncegate.knexAdapter(root);
  },
  typeorm({ connection }: import("typeorm").EntityManager) {
    const createQueryRunner = connection.createQueryRunner.bind(connection);
    const options = { type: "postgres" };
    return oncegate.typeormAdapter({ options, subscribers: [], createQueryRunner });
  },
};

const opened = new Map<string, Library>();

/** A call sends a statement, its transaction rolls back, and the step runs again. */
const wrote: Probe = async (name, situation) => {
  const url = name === "mysql2" ? mysqlUrl : postgresUrl;
  const libraryFor = async (key: string, kind: string): Promise<Library> => {
    if (!opened.has(key)) opened.set(key, await open(kind, url, 1));
    return opened.get(key) as Library;
  };
  const library = await libraryFor(name, name);
  const calls = name === "mysql2" ? await libraryFor("calls", name) : plain;
  const source = situation === "changed" ? CHANGES[name](library.root as never) : library.source;
  const own = new Journal(source, { callPool: calls.source });
  await own.createTables();

  const answer = spy("wrote");
  const header = newHeader();
  const insert = `/* charge */ INSERT INTO payments VALUES ('${randomUUID()}', '')`;
  const select = "SELECT DISTINCT id FROM payments";
  // Prisma's `raw` declares a write, whatever its statement.
  const read = (db: unknown): PromiseLike<unknown> =>
    name === "prisma" ? Object(db).$queryRawUnsafe(select) : library.raw(db, select);
  const checkout = async (db: unknown): Promise<void> => {
    // This write is the transaction's own. Without Knex's events, it would be refused as stray.
    if (name !== "knex" || situation !== "changed") await library.raw(db, insert);
    const charge = async (): Promise<void> => {
      if (situation === "write") await library.raw(db, insert);
      else await read(db);
    };
    await currentAttempt().call("charge", charge, { payload: 1 });
    throw new RangeError();
  };
  const run = async (): Promise<unknown> => {
    const attempt = await own.beginHeader(header);
    return attempt.transaction("checkout", checkout, { withCalls: true }).catch((error) => error);
  };

  await run();
  const error = await run();
  if (error instanceof BlockedError && error.step === "charge/writes") return [answer(), "blocked"];
  return [answer(), error instanceof RangeError ? "replayed" : String(error)];
};

/** A provider's library has a class like this. */
class HoldTimedOut extends Error {}

const CLIENTS: Record<string, (port: number, limitMs: number) => Promise<unknown>> = {
  fetch: (port, limitMs) =>
    fetch(`http://127.0.0.1:${port}`, { signal: AbortSignal.timeout(limitMs) }),
  axios: (port, timeout) => axios.post(`http://127.0.0.1:${port}`, {}, { timeout, proxy: false }),
  ky: (port, timeout) => ky.post(`http://127.0.0.1:${port}`, { timeout }),
  stripe(port, timeout) {
    const limits = { timeout, maxNetworkRetries: 0, telemetry: false };
    const address = { host: "127.0.0.1", port, protocol: "http" } as const;
    return new Stripe("sk_test_dummy", { ...address, ...limits }).refunds.create();
  },
  grpc(port, limitMs) {
    const direct = { "grpc.enable_http_proxy": 0 };
    const client = new grpc.Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure(), direct);
    const bytes = (message: Buffer): Buffer => message;
    const options = { deadline: Date.now() + limitMs };
    return new Promise((_, reject) => {
      client.makeUnaryRequest("/Cards/Charge", bytes, bytes, Buffer.of(), options, reject);
    }).finally(() => client.close());
  },
  other: () => Promise.reject(new HoldTimedOut()),
};

/** The provider accepts a connection, and then stays silent or resets it. */
const timedOut: Probe = async (library, situation) => {
  const isSilent = situation === "silent";
  const provider = createTcpServer((socket) => {
    socket.on("error", () => undefined);
    if (!isSilent) socket.once("data", () => socket.resetAndDestroy());
  });
  await once(provider.listen(0, "127.0.0.1"), "listening");
  const { port } = provider.address() as AddressInfo;

  const answer = spy("timedOut");
  const attempt = await journal.beginHeader(newHeader());
  const charge = (): Promise<unknown> => CLIENTS[library](port, isSilent ? 50 : 60_000);
  await attempt.call("charge", charge, { finalOn: () => true }).catch(() => undefined);
  provider.close();
  return [answer(), (await attempt.finish(402)) === "complete" ? "final" : "open"];
};

const failed: Probe = async (_, situation) => {
  const { mock: asked } = mock.method(finish, "effectiveStatus");
  let attempt: oncegate.Attempt<unknown> | undefined;
  await serve(newHeader(), async (_, res) => {
    attempt = await journal.begin(res);
    if (situation === "destroyed") res.destroy();
    else res.end();
  });

  // The server has ended the attempt, so this returns the marker that it made.
  const marker = await attempt?.finish(200);
  const [reply] = asked.calls[0].arguments as unknown as [{ failed(): string }];
  return [reply.failed(), String(marker)];
};

const PROBES: Record<string, Probe> = { owns, wrote, timed_out: timedOut, failed };
const results: unknown[] = [];
for (const [question, library, situation] of JSON.parse(table) as string[][]) {
  let found: Found | undefined;
  const log = await warningsOf(async () => (found = await PROBES[question](library, situation)));
  results.push([...(found ?? []), log.includes("this version of")]);
  mock.restoreAll();
}
process.stdout.write(JSON.stringify(results), () => process.exit());
