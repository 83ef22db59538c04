/** The payment as a Restate service, with bidirectional streaming over HTTP/2. */

import { createServer } from "node:http2";

import * as restate from "@restatedev/restate-sdk";

import { charge, pool, reserve, save } from "./effects.mjs";

/**
 * @param {restate.Context} ctx
 * @param {import("./effects.mjs").Order} order
 */
async function pay(ctx, order) {
  const key = ctx.rand.uuidv4();
  await ctx.run("reserve", () => reserve(pool, order));
  const id = await ctx.run("charge", () => charge(order, key));
  return await ctx.run("save", () => save(pool, order, id));
}

const services = [restate.service({ name: "payments", handlers: { pay } })];
// `restate.serve` does the same, but listens on every interface.
const server = createServer(restate.createEndpointHandler({ services }));
server.listen(Number(process.env.PORT), "127.0.0.1");
