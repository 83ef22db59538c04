/** The payment with oncegate's journal. */

import express from "express";
import { Journal } from "oncegate/journal";

import { charge, pool, reserve, save } from "./effects.mjs";

const journal = new Journal(pool);
await journal.createTables();

const app = express().use(express.json());

app.post("/payments/pay", async (req, res) => {
  const order = req.body;
  const attempt = await journal.begin(res);
  await attempt.transaction("reserve", (db) => reserve(db, order));
  const id = await attempt.call("charge", (key) => charge(order, key));
  res.json(await attempt.transaction("save", (db) => save(db, order, id)));
});

app.listen(Number(process.env.PORT), "127.0.0.1");
