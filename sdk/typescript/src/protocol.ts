/** Retries and attempt IDs. */

import { fromProblem, IndeterminateError, type Problem, UnavailableError } from "./errors.js";
import { type Calls, type Claimed, Lease, now, proofOf, type Timed } from "./lease.js";
import type { Pacer } from "./pacer.js";
import { type Recovery, until } from "./recovery.js";
import type { Running } from "./running.js";
import { byteLength, type Send, sleep } from "./transport.js";

const REQUEST_BYTES_MAX = 2 << 20;

export interface Protocol {
  send: Send;
  prefix: "" | "/http";
  timeoutMs: number;
  requestTimeoutMs: number;
  recovery: Recovery;
  /** The jobs and requests for which `close` waits. */
  running: Running;
  /** No record outlasts the process. */
  isInMemory?: boolean;
  /** Set for a batch. */
  pacer?: Pacer;
}

/** Resends a call unchanged until it is decided. */
async function call(
  protocol: Protocol,
  path: string,
  text: string,
  deadline = performance.now() + protocol.timeoutMs,
): Promise<Timed> {
  if (byteLength(text) > REQUEST_BYTES_MAX) {
    throw fromProblem({ code: "body-too-large", detail: "the request exceeds 2 MiB" });
  }
  let explained: UnavailableError | undefined;
  for (let backoff = 50; ; backoff = Math.min(2 * backoff, 1000)) {
    const sent = now();
    try {
      const timeoutMs = Math.min(protocol.requestTimeoutMs, deadline - sent.monotonic);
      const reply = await protocol.send(protocol.prefix + path, text, timeoutMs);
      if (reply.status >= 300) throw fromProblem(reply.body as Problem, reply.retry_after);
      return { body: reply.body, sent };
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      // A try that the deadline cut short says less than an earlier one.
      const isCutShort = performance.now() > deadline - 50;
      if (error.problem || !explained || !(explained.problem || isCutShort)) explained = error;
      const required = error.problem?.status === 429 ? (error.retryAfterMs ?? 0) : 0;
      const wait = required + (backoff * (1 + Math.random())) / 2;
      if (performance.now() + wait >= deadline) throw explained;
      await sleep(wait);
    }
  }
}

/** A claim. */
export interface Request {
  name: object;
  /** The other members, as a JSON object that is not empty. */
  content: string;
  /** Distinguishes requests whose key is not part of `name`. */
  tag?: string;
  query?: Record<string, string>;
}

/**
 * Claims a key and calls `work` under a lease that is live at that moment, or returns the response
 * that makes work unnecessary. A lease that ends before the work can start is replaced.
 */
export async function withLease<T, Other>(
  protocol: Protocol,
  request: Request,
  work: (lease: Lease) => Promise<T>,
): Promise<{ result: T } | { other: Other }> {
  const { pacer } = protocol;
  for (;;) {
    const lease = await claim<Other>(protocol, request);
    if (!(lease instanceof Lease)) return { other: lease };
    // Other code can run, and block, at every await. There is none between this check and the work.
    const start = async (): Promise<{ result: T } | undefined> => {
      if (lease.mayStart() && !pacer?.isHalted) return { result: await work(lease) };
      void lease.release();
    };
    const done = await lease.renewing(() => (pacer ? pacer.turn(start) : start()));
    if (done) return done;
    if (pacer?.isHalted) await new Promise(() => {});
  }
}

async function claim<Other>(
  protocol: Protocol,
  { name, content, tag, query }: Request,
): Promise<Lease | Other> {
  const { recovery, timeoutMs, requestTimeoutMs } = protocol;
  const key = JSON.stringify([name, tag]);
  const deadline = performance.now() + timeoutMs;
  const soon = (): number => performance.now() + requestTimeoutMs;
  const sendRelease = (proof: object): Promise<unknown> =>
    call(protocol, "/release", JSON.stringify(proof), soon());
  const calls: Calls = {
    call: (path, body, limit) => call(protocol, path, JSON.stringify(body), limit),
    async release(proof) {
      recovery.add(key, 0, () => sendRelease(proof));
      await recovery.wait(key, performance.now() + timeoutMs).catch(() => undefined);
    },
  };
  while (performance.now() < deadline) {
    await recovery.wait(key, deadline);
    const head = JSON.stringify({ ...name, attempt: crypto.randomUUID() });
    const text = `${head.slice(0, -1)},${content.slice(1)}`;
    const reply = await attempt(protocol, text, query, deadline).catch((error: unknown) => {
      if (error instanceof UnavailableError) {
        // The claim may have been granted unnoticed.
        recovery.add(key, text.length, async () => {
          const { body } = await attempt(protocol, text, { ...query, recover: "true" }, soon());
          if (isGrant(body)) await sendRelease(proofOf(name, body));
        });
      }
      throw error;
    });
    if (!isGrant(reply.body)) return reply.body as Other;
    const lease = new Lease(calls, name, reply.body, reply.sent);
    if (lease.mayStart()) return lease;
    void lease.release();
  }
  throw new UnavailableError("every grant arrived too late to use; request a longer lease");
}

function isGrant(body: unknown): body is Claimed {
  return (body as Claimed).state === "claimed";
}

async function attempt(
  protocol: Protocol,
  text: string,
  query: Record<string, string> | undefined,
  deadline: number,
): Promise<Timed> {
  try {
    const path = query ? `?${new URLSearchParams(query).toString()}` : "";
    return await call(protocol, path, text, deadline);
  } catch (error) {
    if (!(error instanceof IndeterminateError && error.problem?.token)) throw error;
    // This attempt's own grant has expired.
    return { body: { ...error.problem, state: "claimed", lease_expires_in_ms: 0 }, sent: now() };
  }
}

/** Waits for the release of unused claims, and for the work that `ended` stands for. */
export async function drain(
  { recovery, requestTimeoutMs }: Protocol,
  ended: Promise<void> = Promise.resolve(),
): Promise<void> {
  const deadline = performance.now() + 2 * requestTimeoutMs;
  const release = (): Promise<void> => recovery.wait(undefined, deadline).catch(() => undefined);

  // Work that outlasts the deadline must not cost the unused claims their chance.
  await Promise.all([release(), until(deadline, ended)]);
  await release();
}
