// The application of README.md for Express.
const fs = require("node:fs");
const { buffer } = require("node:stream/consumers");
const { setTimeout: sleep } = require("node:timers/promises");
const express = require("express");

const record = (line) => fs.appendFileSync("ledger", `${line}\n`);
const failure = () => new Error("the handler has failed");
const app = express();

app.get("/file.txt", express.static("."));
app.get("/health", (request, response) => {
  if (!fs.existsSync("draining")) return response.end();
  record("draining");
  response.sendStatus(503);
});
app.use(async (request, response) => {
  const body = request.path === "/refuse" ? null : await buffer(request);
  const effect = request.get("x-effect");
  record(effect);
  switch (request.path) {
    case "/orders":
      await sleep(Number(request.get("x-sleep") ?? 0));
      return response.status(201).send(effect);
    case "/raise-before":
      throw failure();
    case "/raise-during":
      response.write("start");
      await sleep(50);
      throw failure();
    case "/raise-after":
      response.status(201).send(effect);
      await sleep(50);
      throw failure();
    case "/refuse":
      return response.status(401).send("refused");
    case "/events":
      response.set({ "Content-Type": "text/event-stream", "X-Accel-Buffering": "no" });
      for (let number = 0; number < request.get("x-events") && !response.closed; number++) {
        response.write(`data: ${number}\n\n`);
        await sleep(50);
      }
      record(`${effect}:ended`);
      return response.end();
    case "/trailers":
      response.set("Trailer", "X-Checksum").write("hello");
      response.addTrailers({ "X-Checksum": "5" });
      return response.end();
    case "/respond":
      for (const line of request.get("x-headers").split("|")) response.append(...line.split(": "));
      return response.status(Number(request.get("x-status"))).end(body);
  }
  const headers = request.rawHeaders.map((text, index) => text + (index % 2 ? "\n" : ": "));
  const head = `${request.method} ${request.originalUrl}\n${headers.join("")}\n`;
  response.end(Buffer.concat([Buffer.from(head, "latin1"), body]));
});

const server = app.listen(process.env.PORT, "127.0.0.1");
process.on("SIGTERM", () => server.close());
