/** A payments API that charges a card, and then saves the payment or refunds it, once. */

import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import { drizzleAdapter, isConstraintViolation, Journal } from "oncegate/journal";
import pg from "pg";
import Stripe from "stripe";

import { isName, type Order, parseOrder, payments, reservations, TABLES } from "./models.js";

const provider = new URL(setting("PROVIDER_URL"));
const stripe = new Stripe(setting("STRIPE_API_KEY"), {
  protocol: provider.protocol === "http:" ? "http" : "https",
  host: provider.hostname,
  port: provider.port,
  timeout: 10_000,
  telemetry: false,
});
const pool = new pg.Pool({ connectionString: setting("DATABASE_URL") }).on("error", console.error);
await pool.query(TABLES);

const db = drizzle(pool);
const { StripeCardError, StripeInvalidRequestError } = Stripe.errors;
const journal = new Journal(drizzleAdapter(db));
await journal.createTables();

const app = express().use(express.json());

app.post("/payments", async (req, res) => {
  const order = parseOrder(req.body);
  if (!order) return res.status(422).json({ error: "Send a valid reference, cents and card." });
  const { reference, cents, seat } = order;
  const attempt = await journal.begin(res);
  const free = (): Promise<void> =>
    attempt.transaction("free", async (tx) => {
      await tx.delete(reservations).where(eq(reservations.reference, reference));
    });

  try {
    await attempt.transaction(
      "reserve",
      (tx) => tx.insert(reservations).values({ reference }).returning(),
      { finalOn: isConstraintViolation },
    );
  } catch (error) {
    if (!isConstraintViolation(error)) throw error;
    return res.status(409).json({ error: "The order is paid, or is being paid." });
  }

  let intent: { id: string };
  try {
    intent = await attempt.call("charge", (key) => charge(order, key), { finalOn: isRefusal });
  } catch (error) {
    if (!isRefusal(error)) throw error;
    await free();
    return res.status(402).json({ error: error.message, code: error.code });
  }

  try {
    const [payment] = await attempt.transaction(
      "save",
      (tx) => tx.insert(payments).values({ reference, cents, seat, charge: intent.id }).returning(),
      { finalOn: isConstraintViolation },
    );
    return res.status(201).json(payment);
  } catch (error) {
    if (!isConstraintViolation(error)) throw error;
    await attempt.call("refund", (idempotencyKey) =>
      stripe.refunds.create({ payment_intent: intent.id }, { idempotencyKey }),
    );
    await free();
    return res.status(409).json({ error: "The seat is taken, so the charge was refunded." });
  }
});

app.get("/payments", async (req, res) => {
  const { reference } = req.query;
  if (!isName(reference)) return res.json([]);
  return res.json(await db.select().from(payments).where(eq(payments.reference, reference)));
});

app.listen(Number(setting("PORT")), "127.0.0.1");

function charge(order: Order, idempotencyKey: string): Promise<Stripe.PaymentIntent> {
  return stripe.paymentIntents.create(
    {
      amount: order.cents,
      currency: "eur",
      payment_method: order.card,
      metadata: { order: order.reference },
      confirm: true,
      error_on_requires_action: true,
      automatic_payment_methods: { enabled: true, allow_redirects: "never" },
    },
    { idempotencyKey },
  );
}

/** Any other error, such as a rejected API key, says nothing about an earlier attempt's call. */
function isRefusal(error: unknown): error is Error & { code?: string } {
  if (error instanceof StripeInvalidRequestError) {
    return ["resource_missing", "amount_too_small", "amount_too_large"].includes(error.code ?? "");
  }
  return error instanceof StripeCardError;
}

function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`set the environment variable ${name}`);
  return value;
}
