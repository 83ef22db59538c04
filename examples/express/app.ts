/** A payments API that charges a card, and then saves the payment or refunds it, once. */

import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import { FinalError } from "oncegate";
import { drizzleAdapter, isConstraintViolation, Journal, withJournal } from "oncegate/journal";
import pg from "pg";
import Stripe from "stripe";

import { isName, type Order, parseOrder, payments, reservations, TABLES } from "./models.js";

const provider = new URL(setting("PROVIDER_URL"));
const stripe = new Stripe(setting("STRIPE_API_KEY"), {
  protocol: provider.protocol === "http:" ? "http" : "https",
  host: provider.hostname,
  port: provider.port,
  timeout: 1000 * Number(process.env.PROVIDER_TIMEOUT ?? 10),
  telemetry: false,
});
const { StripeCardError, StripeInvalidRequestError } = Stripe.errors;
const pool = new pg.Pool({ connectionString: setting("DATABASE_URL") }).on("error", console.error);
await pool.query(TABLES);

const db = drizzle(pool);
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
    await attempt.transaction("reserve", (tx) =>
      tx.insert(reservations).values({ reference }).returning().catch(rejectIfTaken),
    );
  } catch (error) {
    if (!(error instanceof FinalError)) throw error;
    return res.status(409).json({ error: "The order is paid, or is being paid." });
  }

  let intent: string;
  try {
    intent = await attempt.call("charge", (key) => charge(order, key));
  } catch (error) {
    if (!(error instanceof FinalError)) throw error;
    await free();
    attempt.startOver();
    return res.status(402).json(error.data);
  }

  try {
    const row = { reference, cents, seat, charge: intent };
    const [payment] = await attempt.transaction("save", (tx) =>
      tx.insert(payments).values(row).returning().catch(rejectIfTaken),
    );
    return res.status(201).json(payment);
  } catch (error) {
    if (!(error instanceof FinalError)) throw error;
    await attempt.call("refund", (idempotencyKey) =>
      stripe.refunds.create({ payment_intent: intent }, { idempotencyKey }),
    );
    await free();
    attempt.startOver();
    return res.status(409).json({ error: "The seat is taken, so the charge was refunded." });
  }
});

app.get("/payments", async (req, res) => {
  const { reference } = req.query;
  if (!isName(reference)) return res.json([]);
  return res.json(await db.select().from(payments).where(eq(payments.reference, reference)));
});

const server = app.listen(Number(setting("PORT")), "127.0.0.1");
withJournal(server);

function rejectIfTaken(error: unknown): never {
  throw isConstraintViolation(error) ? new FinalError("taken") : error;
}

async function charge(order: Order, key: string): Promise<string> {
  const intent = await confirm(order, key).catch((error: unknown) => {
    if (error instanceof StripeCardError || error instanceof StripeInvalidRequestError) {
      throw new FinalError("declined", { data: { error: error.message } });
    }
    throw error; // A timeout or a rejected API key says nothing about an earlier attempt's call.
  });
  if (intent.status === "requires_action") {
    const data = { intent: intent.id, client_secret: intent.client_secret };
    throw new FinalError("3-D Secure", { data });
  }
  // With any other status, the money may still move, so the step must stay open.
  if (intent.status !== "succeeded") throw new Error(`${intent.id} is ${intent.status}`);
  return intent.id;
}

async function confirm(order: Order, idempotencyKey: string): Promise<Stripe.PaymentIntent> {
  if (order.intent) {
    const intent = await stripe.paymentIntents.retrieve(order.intent);
    if (intent.amount !== order.cents || intent.metadata.order !== order.reference) {
      throw new FinalError("mismatch", { data: { error: "That payment is for another order." } });
    }
    return stripe.paymentIntents.confirm(intent.id, {}, { idempotencyKey });
  }

  return stripe.paymentIntents.create(
    {
      amount: order.cents,
      currency: "eur",
      payment_method: order.card,
      metadata: { order: order.reference },
      confirm: true,
      allowed_payment_method_types: ["card"],
      // After 3-D Secure, no money moves until this handler confirms again.
      confirmation_method: "manual",
    },
    { idempotencyKey },
  );
}

function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`set the environment variable ${name}`);
  return value;
}
