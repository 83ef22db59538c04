// usage: node server.mjs FRAMEWORK PORT
//
// Each handler prints a line for its charge. /slow then outlasts the framework's timeout, and /mail
// throws the 429 of a mail provider. /limited is behind a rate limiter that admits one request.

import { setTimeout as sleep } from "node:timers/promises";

const [framework, port] = [process.argv[2], Number(process.argv[3])];
const host = "127.0.0.1";

function charge(headers) {
  console.log(`charged ${headers["idempotency-key"]}`);
}

async function slow(headers) {
  charge(headers);
  await sleep(3000);
  return "paid";
}

async function mail(headers) {
  charge(headers);
  throw Object.assign(new Error("too many mails"), { status: 429, statusCode: 429 });
}

const servers = {
  async express() {
    const { default: express } = await import("express");
    const { default: timeout } = await import("connect-timeout");
    const { rateLimit } = await import("express-rate-limit");
    const app = express();
    app.post("/slow", timeout("1s"), (request) => slow(request.headers));
    app.post("/mail", (request) => mail(request.headers));
    app.post("/limited", rateLimit({ limit: 1, windowMs: 2000 }), (request, response) => {
      charge(request.headers);
      response.status(201).end();
    });
    app.listen(port, host);
  },

  async hapi() {
    const { default: hapi } = await import("@hapi/hapi");
    const server = hapi.server({ port, host, routes: { timeout: { server: 1000 } } });
    server.route({ method: "POST", path: "/slow", handler: (request) => slow(request.headers) });
    await server.start();
  },

  async fastify() {
    const { default: fastify } = await import("fastify");
    const app = fastify();
    app.post("/mail", (request) => mail(request.headers));
    await app.listen({ port, host });
  },

  async koa() {
    const { default: Koa } = await import("koa");
    new Koa().use((context) => mail(context.headers)).listen(port, host);
  },
};

await servers[framework]();
