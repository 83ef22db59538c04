/** The application's tables, and the body of a payment. */

import { integer, pgTable, serial, text } from "drizzle-orm/pg-core";

export const reservations = pgTable("reservations", { reference: text().primaryKey() });

export const payments = pgTable("payments", {
  id: serial().primaryKey(),
  reference: text().notNull(),
  cents: integer().notNull(),
  seat: text().unique(),
  charge: text().notNull(),
});

/** Stands in for your migrations. */
export const TABLES = `
CREATE TABLE IF NOT EXISTS reservations (reference text PRIMARY KEY);
CREATE TABLE IF NOT EXISTS payments (
    id serial PRIMARY KEY,
    reference text NOT NULL,
    cents integer NOT NULL,
    seat text UNIQUE,
    charge text NOT NULL
)`;

export interface Order {
  reference: string;
  cents: number;
  card: string;
  seat?: string;
  /** The payment intent whose 3-D Secure challenge the customer has passed. */
  intent?: string;
}

export function isName(value: unknown): value is string {
  return typeof value === "string" && /^[\w-]{1,64}$/.test(value);
}

export function parseOrder(body: unknown): Order | undefined {
  const { reference, cents, card, seat, intent } = Object(body) as Order;
  const optional = [seat, intent].filter((value) => value !== undefined);
  const hasNames = [reference, card, ...optional].every(isName);
  const hasAmount = Number.isInteger(cents) && cents > 0 && cents < 2 ** 31;
  return hasNames && hasAmount ? { reference, cents, card, seat, intent } : undefined;
}
