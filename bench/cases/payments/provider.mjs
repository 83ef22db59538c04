/** A provider that answers at once. A GET returns the calls since the last one. */

import { createServer } from "node:http";

import { read } from "./post.mjs";

/** @type {[reference: string, charge: string][]} */
const calls = [];

createServer({ keepAliveTimeout: 0 }, async (req, res) => {
  if (req.method === "GET") return res.end(JSON.stringify(calls.splice(0)));
  const id = `ch_${req.headers["idempotency-key"]}`;
  calls.push([JSON.parse(await read(req)).reference, id]);
  return res.end(JSON.stringify({ id }));
}).listen(Number(process.env.PORT), "127.0.0.1");
