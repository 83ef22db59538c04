import type { RequestHandler } from "express";
import type { Client } from "oncegate";
import { idempotency } from "oncegate/express";

export interface Restarting {
  guard: RequestHandler;
  /** Waits for the requests that have arrived, and gives later ones a new client. */
  restart(): Promise<void>;
}

export function restarting(connect: () => Client): Restarting {
  let client = connect();
  return {
    guard: (req, res, next) => idempotency(client, { caller: () => "alice" })(req, res, next),
    restart(): Promise<void> {
      const former = client;
      client = connect();
      return former.close();
    },
  };
}
