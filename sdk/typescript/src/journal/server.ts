/** Receives the requests of a required journal, and marks the responses of Node.js servers. */

import type { IncomingMessage, ServerResponse } from "node:http";
import { Server } from "node:net";

import { holdResponse } from "../buffering.js";
import { Routes } from "../routes.js";
import { ambient, isRequired, JOURNAL, NOT_BEGUN, type Scope, scopeOf, seal } from "../scope.js";
import { warn, WRONG_DATABASE } from "./errors.js";
import { identify } from "./header.js";
import { orNothing } from "./values.js";

const PREFIX = "/.oncegate/journal/v1/required/attempt/of";
const REQUEST_EVENTS = ["request", "checkContinue", "checkExpectation"];
const REFUSALS = {
  route: 'an operation has journal = "required", but withJournal does not list its route',
  header: `a path under ${PREFIX} needs the Idempotency-Journal header that the gateway sends`,
  prefix: `a request with a required journal lacks the prefix ${PREFIX}; no proxy may remove it`,
};

export interface ServerOptions {
  /** The routes whose handlers begin an attempt, such as `"POST /orders/{id}/pay"`. */
  routes: readonly string[];
}

const servers = new WeakSet<Server>();

/**
 * Lets a server run these routes under `journal = "required"`, and returns it. The gateway's prefix
 * is removed before any of the server's listeners sees the request, so every router and every check
 * by path works as usual.
 */
export function withJournal<S extends Server>(server: S, options: ServerOptions): S {
  if (!(server instanceof Server)) {
    throw new TypeError("withJournal takes the HTTP server, such as the result of app.listen()");
  }
  if (servers.has(server)) throw new TypeError("call withJournal once, with all of the routes");
  const routes = new Routes(options?.routes);
  servers.add(server);

  const emit = server.emit.bind(server) as (event: string, ...args: unknown[]) => boolean;
  const received = new WeakSet<IncomingMessage>();
  server.emit = (event: string, ...args: unknown[]): boolean => {
    const [req, res] = args as [IncomingMessage, ServerResponse];
    // A listener for `checkContinue` may emit `request` itself.
    if (!REQUEST_EVENTS.includes(event) || received.has(req)) return emit(event, ...args);
    received.add(req);
    return receive(routes, req, res, () => emit(event, ...args));
  };
  return server;
}

function receive(
  routes: Routes,
  req: IncomingMessage,
  res: ServerResponse,
  dispatch: () => boolean,
): boolean {
  const header = req.headers[JOURNAL]?.toString();
  const scope = Object.assign(scopeOf(res), { header });

  if (req.url?.startsWith(`${PREFIX}/`)) {
    const target = req.url.slice(PREFIX.length);
    if (orNothing(() => identify(header ?? "").pin) === undefined) return refuse(res, "header");
    if (!routes.has(req.method, target)) return refuse(res, "route");
    req.url = target;
    markUnlessBegun(res, scope);
  } else if (isRequired(header)) {
    return refuse(res, "prefix");
  }

  // The events of a body come from the socket, so a handler that they call would lose its scope.
  const emit = req.emit.bind(req) as (...args: unknown[]) => boolean;
  req.emit = (...args: unknown[]): boolean => ambient.enter(scope, () => emit(...args));
  return ambient.enter(scope, dispatch);
}

function refuse(res: ServerResponse, reason: keyof typeof REFUSALS): true {
  warn(REFUSALS[reason]);
  explain(res, 404, `refused; reason="${reason}"`, REFUSALS[reason]);
  return true;
}

function explain(res: ServerResponse, status: number, marker: string, text: string): void {
  res.writeHead(status, { "content-type": "text/plain; charset=utf-8", [JOURNAL]: marker });
  res.end(`${text}\n`);
}

/** Node.js calls `writeHead` for every response, also if the handler does not. */
function markUnlessBegun(res: ServerResponse, scope: Scope): void {
  // The idempotency middleware replaces the scope's header.
  const { header } = scope;
  const writeHead = res.writeHead.bind(res) as (...args: unknown[]) => ServerResponse;
  res.writeHead = (...args: unknown[]): ServerResponse => {
    // A second copy of this package, as in a bundle, may have begun the attempt.
    if (seal(scope, header) && !res.hasHeader(JOURNAL)) res.setHeader(JOURNAL, NOT_BEGUN);
    return writeHead(...args);
  };
}

/** Withholds the response, whether a handler or an error page writes it, to add the marker. */
export async function mark(
  res: ServerResponse,
  attempt: NonNullable<Scope["attempt"]>,
): Promise<void> {
  const held = holdResponse(res);
  const { status = 500, headers = [] } = (await held.response) ?? {};

  const isUndecided = /^\s*(retryable|unknown)/i.test(String(res.getHeader("idempotency-outcome")));
  const { marker = "incomplete", failure } = await attempt.end(isUndecided ? 500 : status);

  if (failure && marker.startsWith(WRONG_DATABASE)) {
    held.replace(() => explain(res, 503, marker, failure.message));
  } else {
    held.forward([...headers.filter(([name]) => name !== JOURNAL), [JOURNAL, marker]]);
  }
}
