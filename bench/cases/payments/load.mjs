/**
 * Sends payments from closed-loop clients to each node in turn. Prints a line of JSON as each
 * phase ends, and then one with every payment's charge. Any failure ends it.
 */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";

import { post } from "./post.mjs";

/** A phase's first payments do not count, because all its clients start together. */
const RAMP_MS = 500;

/** @type {{ addresses: string[], phases: [clients: number, seconds: number][] }} */
const { addresses, phases } = JSON.parse(process.argv[2]);
const urls = addresses.map((address) => new URL(`http://${address}/payments/pay`));
/** @type {[reference: string, charge: unknown][]} */
const paid = [];
let turn = 0;

const limitSeconds = phases.reduce((sum, [, seconds]) => sum + seconds, 60);
setTimeout(() => assert.fail("a payment has not ended"), 1000 * limitSeconds).unref();

/** @param {string} reference */
async function pay(reference) {
  const receipt = await post(urls[turn++ % urls.length], reference, { reference, cents: 1200 });
  assert.equal(receipt.reference, reference);
  return receipt.charge;
}

/**
 * Returns the latencies of the payments that start in time. The load lasts until they have ended.
 * @param {number} clients
 * @param {number} seconds
 */
async function measure(clients, seconds) {
  const from = performance.now() + RAMP_MS;
  const until = from + 1000 * seconds;
  /** @type {number[]} */
  const latencies = [];
  let counted = 0;
  async function client() {
    while (performance.now() < until || latencies.length < counted) {
      const [reference, start] = [randomUUID(), performance.now()];
      const isCounted = from <= start && start < until;
      if (isCounted) counted++;
      paid.push([reference, await pay(reference)]);
      if (isCounted) latencies.push(performance.now() - start);
    }
  }
  await Promise.all(Array.from({ length: clients }, client));
  return latencies;
}

for (const phase of phases) {
  const before = paid.length;
  const cpuBefore = process.cpuUsage();
  const latencies = await measure(...phase);
  const { user, system } = process.cpuUsage(cpuBefore);
  const cpuSeconds = (user + system) / 1e6;
  console.log(JSON.stringify({ latencies, payments: paid.length - before, cpuSeconds }));
}
// Without working idempotency keys, these retries would have effects.
for (const [reference, charge] of paid.slice(-20)) assert.equal(await pay(reference), charge);
console.log(JSON.stringify(paid));
