// The payment API of app.py for Node.js.
const { appendFileSync, readFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const express = require("express");
const { Journal } = require("oncegate/journal");
const { Pool } = require("pg");

const journal = new Journal(new Pool({ connectionString: process.env.DATABASE_URL, max: 4 }));
const app = express().use(express.json());

app.get("/healthz", (request, response) => response.json({}));
app.post("/reports", (request, response) => response.status(500).json({}));
app.post(["/refunds", "/reviews", "/carts/:id/items"], (request, response) =>
  response.status(201).json({}),
);
app.post("/payments", async ({ body: order }, response) => {
  appendFileSync("requests", `${order.id}\n`);
  const failure = JSON.parse(readFileSync(process.env.FAILURE, "utf8"));
  const attempt = await journal.begin(response);
  if (failure) return response.status(failure.status).set(failure.headers).json({});
  await attempt.call("charge", (key) => appendFileSync("charges", `${order.id} ${key}\n`));
  if (order.crashes) process.exit(1);
  await setTimeout(order.seconds * 1000);
  response.status(201).json({});
});

const server = app.listen(Number(process.argv[2]), "127.0.0.1");
process.on("SIGTERM", () => server.close(() => process.exit()));
