/** The three effects of a payment. Both applications run exactly these. */

import pg from "pg";

import { post } from "./post.mjs";

/** @typedef {{ reference: string, cents: number }} Order */
/** @typedef {{ query(text: string, values: unknown[]): Promise<unknown> }} Database */

export const pool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  max: 20,
  idleTimeoutMillis: 0,
});
const provider = new URL("/charges", process.env.PROVIDER_URL);

/**
 * Restate may repeat a step, so each write tolerates that. `writes` shows whether it happened.
 * @param {Database} db
 * @param {Order} order
 */
export async function reserve(db, { reference }) {
  await db.query(
    `INSERT INTO reservations (reference) VALUES ($1)
     ON CONFLICT (reference) DO UPDATE SET writes = reservations.writes + 1`,
    [reference],
  );
}

/**
 * @param {Order} order
 * @param {string} key
 */
export async function charge(order, key) {
  return String((await post(provider, key, order)).id);
}

/**
 * @param {Database} db
 * @param {Order} order
 * @param {string} charge
 */
export async function save(db, { reference, cents }, charge) {
  await db.query(
    `INSERT INTO payments (reference, cents, charge) VALUES ($1, $2, $3)
     ON CONFLICT (reference) DO UPDATE SET writes = payments.writes + 1`,
    [reference, cents, charge],
  );
  return { reference, cents, charge };
}
