/**
 * Notices a timeout layer, which answers a request while its handler goes on. Its 503 looks like
 * the handler's own, which would free the key. connect-timeout and `res.setTimeout` are known by
 * the event `timeout`; a layer with only a timer of its own cannot be seen.
 */

import type { EventEmitter } from "node:events";

import type { Request, Response } from "express";

import { RETRYABLE } from "./errors.js";

const OUTCOME = "idempotency-outcome";
const HEADER_METHODS = ["setHeader", "appendHeader", "removeHeader", "writeHead"] as const;

/** These free a key by default. */
const RELEASING = [307, 308, 401, 407, 421, 425, 429];

type Method = (...args: unknown[]) => unknown;

/** Whether a response may be a timeout layer's, or would free the key of a running handler. */
export function isDoubtful(status: number, outcome?: unknown): boolean {
  // A success can only be the handler's, and so can `NothingSent`.
  if (status < 300 || outcome === RETRYABLE) return false;
  return status >= 500 || status === 408 || RELEASING.includes(status) || outcome === "retryable";
}

export class TimeoutWatch {
  /** A listener has been told of a timeout, so it has answered the request or is about to. */
  hasFired: boolean;
  readonly #req: Request & { timedout?: boolean };
  readonly #res: Response;

  constructor(req: Request, res: Response) {
    this.#req = req;
    this.#res = res;
    this.hasFired = this.#req.timedout === true && req.listenerCount("timeout") > 0;
    this.#observe(req);
    this.#observe(res);
  }

  /** Call this before the handlers. A gateway in front reads the header as the cluster does. */
  markFailuresAsUnknown(): void {
    const res = this.#res;
    const writeHead = res.writeHead.bind(res) as Method;
    res.writeHead = (...args: unknown[]): Response => {
      const isUnknown = this.hasFired && isDoubtful(Number(args[0]), res.getHeader(OUTCOME));
      if (isUnknown) res.setHeader(OUTCOME, "unknown");
      return writeHead(...args) as Response;
    };
  }

  /** After a timeout, two parties respond. The error of the second could end the process. */
  ignoreSecondResponse(): void {
    if (!this.hasFired) return;
    const res = this.#res.on("error", () => undefined);
    for (const name of HEADER_METHODS) {
      const method = res[name].bind(res) as Method;
      Reflect.set(res, name, (...args: unknown[]) => (res.headersSent ? res : method(...args)));
    }
  }

  /** Adds no listener, because that would keep Node.js from closing an idle socket. */
  #observe(emitter: EventEmitter): void {
    const emit = emitter.emit.bind(emitter);
    emitter.emit = (event: string | symbol, ...args: unknown[]): boolean => {
      if (event !== "timeout") return emit(event, ...args);

      // connect-timeout stops at the response's headers, but cannot see those that are being held.
      if (this.#res.headersSent && this.#req.timedout && emitter === this.#req) return false;
      this.hasFired ||= !this.#res.headersSent && emitter.listenerCount(event) > 0;
      return emit(event, ...args);
    };
  }
}
