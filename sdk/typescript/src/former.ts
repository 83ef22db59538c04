/**
 * Finds the records of 0.10.0. For a request without raw headers, as behind serverless-http, it
 * sent no headers, and a body only after a parser. So the keys that it found in a body or a URL
 * have no header in their scope or fingerprint.
 */

import type { Request } from "express";

import type { Message } from "./buffering.js";
import type { Claim, Decision, Verdict } from "./decision.js";
import type { Lease } from "./lease.js";

const KEYLESS_MAX = 1000;

const ANSWERS_FOR_A_RECORD = [
  "key-in-progress",
  "outcome-indeterminate",
  "response-not-replayable",
  "shard-unavailable",
];

const ANSWERS_WITHOUT_A_KEY = ["key-missing", "key-malformed"];

/** What 0.10.0 would have sent, if it can have made another record. Call it before reading. */
export function formerlySent(req: Request, keyless: KeylessTargets): "body" | "target" | undefined {
  if (req.rawHeaders?.length !== 0) return undefined;
  if (req.readableDidRead || req.readableEnded) return "body";
  return keyless.has(req) ? undefined : "target";
}

/** Claims a request as usual, unless 0.10.0 has made a record for it. */
export async function claimAfterUpgrade(
  claim: Claim,
  run: (lease: Lease) => Promise<Verdict>,
  message: Message,
  formerly: "body" | "target",
  { req, keyless }: { req: Request; keyless: KeylessTargets },
): Promise<Verdict> {
  const body = formerly === "body" ? message.body : Buffer.alloc(0);
  const askFormer = async (own?: Lease): Promise<Verdict | undefined> => {
    const verdict = await claim({ headers: [], body }, async (former) => {
      if (former.grant.attemptNo === 1) return former.release().then(() => undefined);
      // A takeover or a resend needs its record's journal and derived key.
      await own?.release();
      return run(former);
    });
    if (typeof verdict !== "object") return verdict;

    const problem = problemOf(verdict);
    const hasNoKey = verdict.state === "pass" || ANSWERS_WITHOUT_A_KEY.includes(String(problem));
    if (hasNoKey && formerly === "target") keyless.add(req);
    return !hasNoKey && (!problem || ANSWERS_FOR_A_RECORD.includes(problem)) ? verdict : undefined;
  };

  const verdict = await claim(message, async (own) => {
    const isNew = own.grant.attemptNo === 1;
    if (!isNew || !mayBeInContent(own, req.originalUrl, { ...message, body })) return run(own);

    const former = await askFormer(own).catch(async (error: unknown) => {
      await own.release();
      throw error;
    });
    if (former === "executed") return former;
    if (!former && own.mayStart()) return run(own);
    await own.release();
    // The record in progress may have been this request's own.
    return former && problemOf(former) !== "key-in-progress" ? former : undefined;
  });
  if (!verdict) return (await askFormer()) ?? claim(message, run);

  // Headers can change a fingerprint, or contradict the key in the body.
  const problem = verdict === "executed" ? undefined : problemOf(verdict);
  const mayBeFormer = problem === "key-reused" || problem === "key-malformed";
  return (mayBeFormer && (await askFormer())) || verdict;
}

function problemOf(decision: Decision): string | undefined {
  const headers = decision.state === "respond" ? decision.response.headers : [];
  return new Map(headers).get("idempotency-problem")?.split(";")[0];
}

/** Whether the granted key may also be in the target or in this body. */
function mayBeInContent(lease: Lease, target: string, { headers, body }: Message): boolean {
  const isKey = ([name]: [string, string]): boolean => name.toLowerCase() === "idempotency-key";
  // A grant has that header unless it is already the key.
  const [, key] = lease.claimed.headers?.find(isKey) ?? headers.find(isKey) ?? [];
  if (key === undefined || !headers.some(([, value]) => value === key)) return true;

  const bare = key.replace(/^"(.*)"$/, "$1");
  const spellings = [bare, JSON.stringify(bare).slice(1, -1), encodeURIComponent(bare)];
  return spellings.some((text) => target.includes(text) || body.includes(text, 0, "latin1"));
}

/** The targets that hold no key, so that their requests need not ask again. */
export class KeylessTargets {
  readonly #known = new Set<string>();

  has(req: Request): boolean {
    return this.#known.has(`${req.method} ${req.originalUrl}`);
  }

  add(req: Request): void {
    if (this.#known.size >= KEYLESS_MAX) this.#known.clear();
    this.#known.add(`${req.method} ${req.originalUrl}`);
  }
}
