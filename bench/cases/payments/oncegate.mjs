/** The payment with a required journal, as three steps or as one transaction. */

import express from "express";
import { Journal, withJournal } from "oncegate/journal";
import pg from "pg";

import { charge, pool, reserve, save } from "./effects.mjs";

/** @typedef {import("oncegate/journal").Attempt<pg.PoolClient>} Attempt */
/** @typedef {(attempt: Attempt, order: import("./effects.mjs").Order) => Promise<object>} Form */

const journal = new Journal(pool, { callPool: new pg.Pool(pool.options) });
await journal.createTables();

/** @type {Form} */
async function inThreeSteps(attempt, order) {
  await attempt.transaction("reserve", (db) => reserve(db, order));
  const id = await attempt.call("charge", (key) => charge(order, key));
  return attempt.transaction("save", (db) => save(db, order, id));
}

/** @type {Form} */
function inOneTransaction(attempt, order) {
  /** @param {pg.PoolClient} db */
  const checkout = async (db) => {
    await reserve(db, order);
    const id = await attempt.call("charge", (key) => charge(order, key), { payload: order });
    return save(db, order, id);
  };
  return attempt.transaction("checkout", checkout, { withCalls: true });
}

const pay = process.argv[2] === "single" ? inOneTransaction : inThreeSteps;
const app = express().use(express.json());

app.post("/payments/pay", async (req, res) => {
  res.json(await pay(await journal.begin(res), req.body));
});

const server = app.listen(Number(process.env.PORT), "127.0.0.1");
withJournal(server, { routes: ["POST /payments/pay"] });
