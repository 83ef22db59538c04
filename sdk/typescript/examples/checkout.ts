/** An existing checkout, whose plugin calls the provider in the middle of its transaction. */

import { currentAttempt } from "oncegate/journal";
import type { PoolClient } from "pg";

export interface Basket {
  id: string;
  cents: number;
}

type Provider = (basket: Basket, key: string) => Promise<string>;

export function checkout(basket: Basket, provider: Provider): Promise<string> {
  const work = (db: PoolClient): Promise<string> => placeOrder(db, basket, provider);
  return currentAttempt<PoolClient>().transaction("checkout", work, { withCalls: true });
}

// The existing placeOrder calls this, deep inside the transaction.
function pay(basket: Basket, provider: Provider): Promise<string> {
  return currentAttempt().call("charge", (key) => provider(basket, key), { payload: basket });
}

async function placeOrder(db: PoolClient, basket: Basket, provider: Provider): Promise<string> {
  await db.query("INSERT INTO orders (basket) VALUES ($1)", [basket.id]);
  const charge = await pay(basket, provider);
  await db.query("UPDATE orders SET charge = $1 WHERE basket = $2", [charge, basket.id]);
  return charge;
}
