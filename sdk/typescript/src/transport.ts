/** Sends calls to the cluster, singly or merged into batches. */

import { UnavailableError } from "./errors.js";

export const BATCH_ITEMS_MAX = 256;
const BATCH_BYTES_MAX = 1 << 20;
const BATCH_LINGER_MS = 5;
const BATCHED_PATHS = ["", "/renew", "/complete"];

export interface Reply {
  status: number;
  body: { results?: Reply[]; [member: string]: unknown };
  retry_after?: number;
}

export type Send = (path: string, body: string, timeoutMs: number) => Promise<Reply>;

export const sleep = (ms: number): Promise<void> => new Promise((done) => setTimeout(done, ms));

export const byteLength = (text: string): number => new TextEncoder().encode(text).length;

/** Sends each call once, and moves to the next endpoint when one fails. */
export function direct(endpoints: readonly string[], apiKey: string, fetcher: typeof fetch): Send {
  if (!endpoints.length || !endpoints.every((url) => /^https?:\/\//.test(url))) {
    throw new TypeError("endpoints must be one or more http:// or https:// URLs");
  }
  if (!apiKey || !/^[ -~]+$/.test(apiKey)) {
    throw new TypeError("apiKey must be printable ASCII and not empty");
  }
  const headers = { authorization: `Bearer ${apiKey}`, "content-type": "application/json" };
  let current = 0;
  return async (path, body, timeoutMs) => {
    const index = current;
    const url = `${endpoints[index].replace(/\/+$/, "")}/v1/claims${path}`;
    let healthy = false;
    try {
      const signal = AbortSignal.timeout(Math.max(Math.ceil(timeoutMs), 1));
      const request = { method: "POST", headers, body, signal, redirect: "manual" } as const;
      const reply = await parse(await fetcher(url, request));
      healthy = (reply.body.results ?? [reply]).every(({ status }) => status < 500);
      return reply;
    } catch (cause) {
      throw new UnavailableError(`${url}: ${explain(cause)}`, { cause });
    } finally {
      if (!healthy && current === index) current = (index + 1) % endpoints.length;
    }
  };
}

/** `fetch` says only "fetch failed", and hides the reason in the chain of causes. */
function explain(error: unknown, depth = 0): string {
  const { cause, errors, code } = Object(error) as Record<string, unknown>;
  const inner: unknown = cause ?? (Array.isArray(errors) ? errors[0] : undefined);
  if (inner && depth < 8) return explain(inner, depth + 1);
  const text = String(error);
  return typeof code === "string" && !text.includes(code) ? `${text} (${code})` : text;
}

async function parse(response: Response): Promise<Reply> {
  const { status, headers, ok } = response;
  const text = await response.text();
  const body = (text.startsWith("{") ? JSON.parse(text) : {}) as Reply["body"];
  if (!(ok ? ["state", "results"] : ["retryable"]).some((member) => member in body)) {
    throw new Error(`HTTP ${status} is not a response of the claims API`);
  }
  return { status, body, retry_after: Number(headers.get("retry-after")) || undefined };
}

interface Batch {
  bodies: string[];
  bytes: number;
  reply: Promise<Reply>;
}

/**
 * Merges calls made at about the same time by at most `BATCH_ITEMS_MAX` executions. `idle` waits
 * for the merged calls that are in flight.
 */
export function batched(send: Send): { send: Send; idle: () => Promise<unknown> } {
  const inFlight = new Set<Promise<Reply>>();
  const open = new Map<string, Batch>();
  async function flush(path: string, bodies: string[], timeoutMs: number): Promise<Reply> {
    await sleep(BATCH_LINGER_MS);
    if (open.get(path)?.bodies === bodies) open.delete(path);
    return send(`/batch${path}`, `{"items":[${bodies.join(",")}]}`, timeoutMs);
  }
  const merge: Send = async (path, body, timeoutMs) => {
    if (!BATCHED_PATHS.includes(path)) return send(path, body, timeoutMs);
    const bytes = byteLength(body);
    let batch = open.get(path);
    if (!batch || batch.bytes + bytes > BATCH_BYTES_MAX) {
      const bodies: string[] = [];
      batch = { bodies, bytes: 0, reply: flush(path, bodies, timeoutMs) };
      open.set(path, batch);
      inFlight.add(batch.reply);
    }
    batch.bytes += bytes;
    const index = batch.bodies.push(body) - 1;
    const pending = batch.reply;
    const reply = await pending.finally(() => inFlight.delete(pending));
    return reply.body.results?.[index] ?? reply;
  };
  return { send: merge, idle: () => Promise.allSettled(inFlight) };
}
