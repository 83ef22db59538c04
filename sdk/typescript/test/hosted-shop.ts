/** The application of sdk/tests/host_harness.py, in the host that its first argument names. */

import cluster from "node:cluster";
import { createServer, type Server } from "node:http";
import { createRequire } from "node:module";
import process from "node:process";
import { json } from "node:stream/consumers";

import type { Express, Request, RequestHandler } from "express";
import { Client } from "oncegate";
import { idempotency, releaseUnsent } from "oncegate/express";

import { apiGateway, lambda } from "./lambda.js";

const require = createRequire(import.meta.url);
const [host, expressPackage = "express"] = process.argv.slice(2);
const { PORT, ONCEGATE_URL = "", PROVIDER_URL = "" } = process.env;
const TIMEOUT_MS = Number(process.env.TIMEOUT_MS);

const client = new Client(ONCEGATE_URL, { apiKey: "dev" });
const middleware = idempotency(client, { caller: () => "alice" });

async function pay(order: unknown): Promise<unknown> {
  const response = await fetch(PROVIDER_URL, { method: "POST", body: JSON.stringify(order) });
  return response.json();
}

function shop(...layers: RequestHandler[]): Express {
  const express = require(expressPackage);
  const app: Express = express().set("env", "test");
  app.use(...layers, express.json());
  app.post(["/pay", "/money"], async (req, res) => {
    const receipt = await pay(req.body);
    res.status(201).json(receipt);
  });
  return app.use(releaseUnsent);
}

/** The interceptor is the one that NestJS's manual shows. */
async function nestServer(): Promise<Server> {
  const nest = await import("@nestjs/common");
  const { NestFactory } = await import("@nestjs/core");
  const { catchError, throwError, timeout, TimeoutError } = await import("rxjs");

  @nest.Controller()
  class Payments {
    @nest.Post(["pay", "money"])
    pay(@nest.Body() order: unknown): Promise<unknown> {
      return pay(order);
    }
  }
  @nest.Module({ controllers: [Payments] })
  class Shop {}

  const app = await NestFactory.create(Shop, { logger: ["error"] });
  const translate = (error: unknown): unknown =>
    error instanceof TimeoutError ? new nest.RequestTimeoutException() : error;
  app.use(middleware).useGlobalInterceptors({
    intercept: (_, next) =>
      next.handle().pipe(
        timeout(TIMEOUT_MS),
        catchError((error) => throwError(() => translate(error))),
      ),
  });
  return (await app.init()).getHttpServer();
}

function koa(): RequestHandler {
  const app = new (require("koa"))();
  app.silent = true;
  app.use(async (context: { req: Request; status: number; body: unknown }) => {
    if (context.req.method !== "POST") return;
    context.body = await pay(await json(context.req));
    context.status = 201;
  });
  return app.callback();
}

function hono(): RequestHandler {
  const app = new (require("hono").Hono)();
  app.post("*", async ({ req }: { req: { json(): Promise<unknown> } }) =>
    Response.json(await pay(await req.json()), { status: 201 }),
  );
  return require("@hono/node-server").getRequestListener(app.fetch);
}

const socketTimeout: RequestHandler = (_, res, next) => {
  res.setTimeout(TIMEOUT_MS, () => res.headersSent || res.sendStatus(503));
  next();
};

async function serverOf(name: string): Promise<Server> {
  const timeout = (): RequestHandler => require("connect-timeout")(TIMEOUT_MS);
  if (name.includes("serverless")) return apiGateway(lambda(name, shop(middleware)));
  if (name === "nest") return nestServer();
  if (name === "koa") return createServer(shop(middleware, koa()));
  if (name === "hono") return createServer(shop(middleware, hono()));
  if (name === "timeout-before") return createServer(shop(timeout(), middleware));
  if (name === "timeout-after") return createServer(shop(middleware, timeout()));
  if (name === "socket-timeout") return createServer(shop(socketTimeout, middleware));
  return createServer(shop(middleware));
}

if (host === "cluster" && cluster.isPrimary) {
  const workers = [cluster.fork(), cluster.fork()];
  process.once("SIGTERM", () => workers.forEach((worker) => worker.process.kill()));
} else {
  const server = (await serverOf(host)).listen(Number(PORT), "127.0.0.1");
  process.once("SIGTERM", async () => {
    await new Promise((closed) => server.close(closed));
    await client.close();
    process.exit();
  });
}
