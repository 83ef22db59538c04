// usage: node server.mjs FRAMEWORK PORT
//
// Each handler prints a line for its charge. /slow then outlasts the framework's timeout, and /mail
// throws the 429 of a mail provider. /summary calls OpenAI's SDK, whose server answers 429 too.
// /limited and /limited/mail are behind the limiter that the variable LIMITER defines.

import { once } from "node:events";
import { createServer } from "node:http";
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

async function summary(headers) {
  charge(headers);
  const { default: OpenAI } = await import("openai");
  const provider = createServer((_, response) => {
    response.writeHead(429, { "retry-after": "1", "x-ratelimit-remaining-requests": "0" }).end();
  });
  await once(provider.listen(0, host), "listening");
  const baseURL = `http://${host}:${provider.address().port}`;
  const client = new OpenAI({ apiKey: "test", baseURL, maxRetries: 0 });
  await client.responses.create({ model: "any", input: "Summarize the order" });
}

const servers = {
  async express() {
    const { default: express } = await import("express");
    const { default: timeout } = await import("connect-timeout");
    const { rateLimit } = await import("express-rate-limit");
    const app = express();
    app.post("/slow", timeout("1s"), (request) => slow(request.headers));
    app.post("/mail", (request) => mail(request.headers));
    app.post("/summary", (request) => summary(request.headers));
    const definition = process.env.LIMITER ?? "const limiter = rateLimit();";
    const limiter = new Function("rateLimit", `${definition} return limiter;`)(rateLimit);
    app.post("/limited/mail", limiter, (request) => mail(request.headers));
    app.post("/limited", limiter, (request, response) => {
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
    app.post("/summary", (request) => summary(request.headers));
    await app.listen({ port, host });
  },

  async koa() {
    const { default: Koa } = await import("koa");
    const handlers = { "/mail": mail, "/summary": summary };
    new Koa().use((context) => handlers[context.path](context.headers)).listen(port, host);
  },
};

await servers[framework]();
