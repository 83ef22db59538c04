/** Express middleware. The server applies the gateway's rules; this module relays its decisions. */

import { createHash } from "node:crypto";

import type { NextFunction, Request, RequestHandler, Response } from "express";

import { BODY_MAX, type HeaderLines, holdResponse, setHeaders } from "./buffering.js";
import type { Client } from "./client.js";
import {
  isConsumed,
  NothingSent,
  OncegateError,
  RETRYABLE,
  UnavailableError,
  UNSENT_RESPONSE,
} from "./errors.js";
import type { Grant, Lease } from "./lease.js";
import { type Protocol, withLease } from "./protocol.js";
import { asReceived, hasClientLeft, headersOf, keepingReadable, peekRequest } from "./request.js";
import { Routes } from "./routes.js";
import {
  ambient,
  checkDeclared,
  declare,
  type DeclaredJournal,
  isFailedResend,
  isRequired,
  JOURNAL,
  NOT_BEGUN,
  scopeOf,
  seal,
} from "./scope.js";
import { isDoubtful, TimeoutWatch } from "./timeouts.js";

type Caller = string | number | null | undefined;

interface Rendered {
  status: number;
  headers: HeaderLines;
  body_base64: string;
}

/** What the cluster decides for a request. */
type Decision =
  | { state: "pass"; headers: HeaderLines; journal?: string }
  | { state: "respond"; response: Rendered };

/** A gateway in front adds the last one, wherever it has found the key. */
const KEY_HEADERS = ["idempotency-key", "x-idempotency-key", "idempotency-fence"];

export interface IdempotencyOptions {
  /**
   * Returns the authenticated user's stable ID, or nothing for an anonymous request. Replays do
   * not reach later handlers, so it must rely only on verified credentials.
   */
  caller: (req: Request, res: Response) => Caller | Promise<Caller>;
  /** The journal of the handlers of `routes`. `journal = "required"` needs both. */
  journal?: DeclaredJournal;
  /** Whole paths, such as `"POST /api/orders/{id}/pay"`, whose handlers begin an attempt. */
  routes?: readonly string[];
}

/** A request that may need a claim. */
interface Exchange {
  req: Request;
  res: Response;
  next: NextFunction;
  /** The headers before the middleware has removed any. */
  received: HeaderLines;
  /** An earlier middleware has sent the head, and has still passed the request on. */
  wasAnswered: boolean;
  timeouts: TimeoutWatch;
}

/**
 * Executes POST and PATCH requests once per caller and idempotency key. Mount it after
 * authentication and before body parsers. Handlers find the `Grant` in `res.locals.grant`.
 */
export function idempotency(client: Client, options: IdempotencyOptions): RequestHandler {
  if (typeof options?.caller !== "function") {
    throw new TypeError("idempotency() needs a caller function that names the authenticated user");
  }
  const { caller, journal } = options;
  checkDeclared(journal);
  if (options.routes && !journal) throw new TypeError("routes needs the option journal");
  const routes = journal && new Routes(options.routes);

  const protocol: Protocol = { ...client.protocol, prefix: "/http" };
  return (req, res, next) => {
    const mayNeedClaim = ["POST", "PATCH"].includes(req.method);
    if (mayNeedClaim && (typeof req.get !== "function" || !req.app)) {
      return next(new TypeError("idempotency() requires Express; mount it in an Express app"));
    }
    const received = mayNeedClaim ? headersOf(req) : [];
    delete req.headers["idempotency-fence"];
    delete req.headers["idempotency-attempt"];
    delete req.headers[JOURNAL];
    scopeOf(res).header = undefined;
    if (mayNeedClaim) {
      const declared = routes?.has(req.method, req.originalUrl) ? journal : undefined;
      const settings = { caller, journal: declared };
      const exchange: Exchange = {
        req,
        res,
        next: keepingReadable(req, next),
        received,
        wasAnswered: res.headersSent,
        timeouts: new TimeoutWatch(req, res),
      };
      // No retry follows an earlier success, so refusing that request would lose its work.
      if (protocol.running.refuses && !exchange.wasAnswered) return respond(res, closed());
      protocol.running.track(() => protect(protocol, settings, exchange)).catch(next);
      return;
    }
    const isKeyed = "idempotency-key" in req.headers || "x-idempotency-key" in req.headers;
    const isIgnored = ["PUT", "DELETE"].includes(req.method) && isKeyed;
    if (isIgnored && !res.headersSent) res.setHeader("idempotency-status", "ignored");
    proceed(req, res, next);
  };
}

/**
 * Error middleware that releases the key for `NothingSent`, and logs a failure that comes too late
 * to change the stored response. Mount it after the routes and before your own error handlers.
 */
export function releaseUnsent(
  error: unknown,
  req: Request,
  res: Response,
  next: NextFunction,
): void {
  if (res.headersSent && res.locals?.grant && res.statusCode < 400) logLateFailure(error, req, res);
  if (!(error instanceof NothingSent) || isConsumed(error) || res.headersSent) return next(error);
  for (const [name, value] of Object.entries(UNSENT_RESPONSE.headers)) res.setHeader(name, value);
  res.removeHeader("content-length");
  res.status(UNSENT_RESPONSE.status).end();
}

function logLateFailure(error: unknown, req: Request, res: Response): void {
  // Only the cluster knows a key that is in the body.
  const key = req.get("idempotency-key");
  const { fence } = res.locals.grant as Grant;
  const name = key === undefined ? `the fence ${fence}` : `the key ${JSON.stringify(key)}`;
  console.error(
    `oncegate: ${req.method} ${req.originalUrl.split("?")[0]} with ${name} has failed after its ` +
      `response. Retries may get that ${res.statusCode}, so commit before you respond.`,
    String(error instanceof Error ? error.message : typeof error),
  );
}

async function protect(
  protocol: Protocol,
  { caller, journal }: IdempotencyOptions,
  exchange: Exchange,
): Promise<void> {
  const { req, res, next, received, timeouts } = exchange;
  const id = await caller(req, res);
  const name = {
    // Anything else stays an error: different objects can have the same text.
    caller: Number.isSafeInteger(id) ? String(id) : id,
    method: req.method,
    target: asReceived(req.originalUrl),
  };
  const message = await peekRequest(req, received);
  const journal_database = journal && (await declare(journal));
  if (isOvertaken(exchange)) return giveUp(exchange);

  const tag = createHash("sha256")
    .update(req.get("idempotency-key") ?? message.body)
    .digest("base64");
  const query = {
    ignore_case: String(!req.app.enabled("case sensitive routing")),
    ignore_trailing_slash: String(!req.app.enabled("strict routing")),
  };
  const content = JSON.stringify({
    headers: message.headers,
    body_base64: encode(message.body),
    journal_database,
  });
  const run = async (lease: Lease): Promise<void> => {
    await execute(lease, journal !== undefined, exchange);
    // The held response cannot follow a head that was sent earlier, so the client must not wait.
    if (exchange.wasAnswered && !res.writableEnded) res.destroy();
  };

  let decision: Decision;
  try {
    const done = await withLease<void, Decision>(protocol, { name, content, tag, query }, run);
    if ("result" in done) return timeouts.ignoreSecondResponse();
    decision = done.other;
  } catch (error) {
    if (!(error instanceof UnavailableError)) throw error;
    decision = failure(error, 503, "shard-unavailable", "no");
  }
  if (isOvertaken(exchange)) return giveUp(exchange);
  if (decision.state === "respond") {
    // An earlier middleware's answer stands for the replay, and a second head would throw.
    if (!exchange.wasAnswered) respond(res, decision.response);
    else if (!res.writableEnded) res.destroy();
    return;
  }
  const isKeyed = received.some(([name]) => KEY_HEADERS.includes(name.toLowerCase()));
  if (isKeyed && wasRejected(exchange)) return;
  if (!exchange.wasAnswered) setHeaders(res, decision.headers);
  timeouts.markFailuresAsUnknown();
  proceed(req, res, next, decision.journal);
}

/** An earlier middleware has told the client that nothing was done, or that it should retry. */
function wasRejected({ res, wasAnswered }: Exchange): boolean {
  return wasAnswered && (res.statusCode >= 400 || isDoubtful(res.statusCode));
}

/** A timeout layer has taken the request over, so `next` would no longer reach its handler. */
function isOvertaken({ res, wasAnswered, timeouts }: Exchange): boolean {
  return (res.headersSent && !wasAnswered) || timeouts.hasFired;
}

/** Answers an overtaken request if nobody has yet, because a timeout's listener might only log. */
function giveUp({ res, timeouts }: Exchange): void {
  if (!res.headersSent) respond(res, unavailable(503, "shard-unavailable", "no"));
  timeouts.ignoreSecondResponse();
}

/** Calls the handlers with the journal header that the cluster has sent. */
function proceed(req: Request, res: Response, next: NextFunction, header?: string): void {
  if (!header) return ambient.enter(scopeOf(res), next);
  req.headers[JOURNAL] = header;
  ambient.enter(Object.assign(scopeOf(res), { header }), next);
}

/** Runs the handlers and withholds their response until it is durable. */
async function execute(lease: Lease, isDeclared: boolean, exchange: Exchange): Promise<void> {
  const { req, res, next, wasAnswered, timeouts } = exchange;
  if (wasRejected(exchange)) return lease.release();
  // Node.js discards the unread body when the client disconnects.
  if (!wasAnswered && hasClientLeft(req)) return lease.release();
  if (isOvertaken(exchange)) return lease.release().then(() => giveUp(exchange));

  Object.assign(req.headers, Object.fromEntries(lease.claimed.headers ?? []));
  res.locals.grant = lease.grant;
  const held = holdResponse(res, lease.grant.signal);
  timeouts.markFailuresAsUnknown();
  proceed(req, res, next, lease.grant.journal);
  // After an earlier answer, the handlers need not respond, so only the lease limits the wait.
  const own = await (wasAnswered ? Promise.race([held.response, lossOf(lease)]) : held.response);

  // Code that has no journal at all must keep the limit on its resends.
  const scope = scopeOf(res);
  const hasJournal = isDeclared || scope.isWrapped === true;
  const needsMarker =
    isRequired(scope.header) || (hasJournal && isFailedResend(scope.header, own?.status ?? 500));
  const isNotBegun = needsMarker && seal(scope) && !res.hasHeader(JOURNAL);

  // After an attempt has begun, only its journal knows whether anything was sent.
  const isUnsent = res.getHeader("idempotency-outcome") === RETRYABLE && !res.hasHeader(JOURNAL);
  if (own?.status === 503 && isUnsent) {
    await lease.release();
    return held.forward(own.headers);
  }
  const response = own && {
    status: own.status,
    headers: isNotBegun ? [...own.headers, [JOURNAL, NOT_BEGUN]] : own.headers,
    body_base64: encode(own.body),
  };
  const decision = await lease
    .complete<Decision>({ response })
    .catch((error: unknown) => failure(error, 504, "outcome-unknown", "unknown"));
  if (decision.state === "pass") held.forward(decision.headers);
  else held.replace(() => respond(res, decision.response));
}

function lossOf({ grant }: Lease): Promise<null> {
  return new Promise((resolve) => grant.signal.addEventListener("abort", () => resolve(null)));
}

function encode(body: Buffer): string | null {
  return body.length > BODY_MAX ? null : body.toString("base64");
}

function respond(res: Response, { status, headers, body_base64 }: Rendered): void {
  res.req.resume();
  res.statusCode = status;
  setHeaders(res, headers);
  res.end(Buffer.from(body_base64, "base64"));
}

/** The server's response for a call that kept failing, or a substitute if it sent none. */
function failure(error: unknown, status: number, code: string, executed: string): Decision {
  if (error instanceof OncegateError && error.problem?.response) {
    return { state: "respond", response: error.problem.response as Rendered };
  }
  return { state: "respond", response: unavailable(status, code, executed) };
}

function closed(): Rendered {
  return unavailable(503, "shard-unavailable", "no", "the idempotency client is closed");
}

function unavailable(
  status: number,
  code: string,
  executed: string,
  reason = "the idempotency service is unavailable",
): Rendered {
  const detail = `${reason}; retry with the same key`;
  const body_base64 = btoa(JSON.stringify({ status, code, detail, retryable: true, executed }));
  const headers: HeaderLines = [
    ["content-type", "application/problem+json"],
    ["retry-after", "1"],
    ["idempotency-problem", `${code}; retryable=?1; executed=${executed}`],
  ];
  return { status, headers, body_base64 };
}
