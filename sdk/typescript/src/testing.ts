/** A client for unit tests, which keeps its records in memory and needs no cluster. */

import { Client } from "./client.js";
import { fromBase64, toBase64 } from "./json.js";
import { canonical } from "./payload.js";
import { byteLength, type Reply } from "./transport.js";

const KEY_MAX = 255;
const SNAPSHOT_MAX = 64 << 10;
const LEASE = { lease_ms: 86_400_000, lease_expires_in_ms: 86_400_000 };

interface Call {
  operation: string;
  sub_account?: string[];
  key: unknown;
  payload?: unknown;
  fence?: number;
  json?: unknown;
  response?: { body_base64?: string };
  items?: Call[];
}

interface Entry {
  payload: string;
  fence: number;
  state: "claimed" | "indeterminate" | "completed";
  body?: string;
}

/**
 * A `Client` with its own, empty set of records. Every operation has the default settings, except
 * that leases and records never expire. It cannot serve middleware, whose rules are the server's.
 */
export class InMemoryClient extends Client {
  constructor() {
    const records = new Records();
    super("http://in-memory.invalid", {
      apiKey: "unused",
      fetch(url, request) {
        const path = (url as string).split("/v1/claims")[1];
        const reply = records.serve(path, JSON.parse(request?.body as string) as Call);
        const headers = { "retry-after": String(reply.retry_after ?? 0) };
        return Promise.resolve(Response.json(reply.body, { status: reply.status, headers }));
      },
    });
    this.protocol.isInMemory = true;
  }
}

class Records {
  readonly #entries = new Map<string, Entry>();
  #fence = 0;

  serve(path: string, call: Call): Reply {
    if (path.startsWith("/http")) {
      return problem(400, "invalid-request", "middleware needs a server; run `oncegate dev`");
    }
    if (call.items) {
      const results = call.items.map((item) => this.serve(path.replace("/batch", ""), item));
      return { status: 200, body: { results } };
    }
    if (typeof call.key !== "string" || /[^ -~]/.test(call.key) || !call.key.trim()) {
      return problem(400, "key-malformed", "the key is blank or not text");
    }
    if (call.key.length > KEY_MAX) {
      return problem(400, "key-too-long", `the key is longer than ${KEY_MAX} bytes`);
    }
    const name = JSON.stringify([call.operation, call.sub_account, call.key]);
    if (!path) return this.#claim(name, canonical(call.payload));
    const entry = this.#entries.get(name);
    if (!entry || entry.fence !== call.fence || entry.state === "completed") {
      return problem(409, "stale-fence", "the grant has ended");
    }
    if (path === "/complete") return complete(entry, call);
    if (path === "/release") this.#entries.delete(name);
    if (path === "/unknown") entry.state = "indeterminate";
    return { status: 200, body: { state: entry.state, ...LEASE } };
  }

  #claim(name: string, payload: string): Reply {
    const entry = this.#entries.get(name);
    if (!entry) {
      const fence = ++this.#fence;
      this.#entries.set(name, { payload, fence, state: "claimed" });
      return { status: 201, body: { state: "claimed", fence, token: "", attempt_no: 1, ...LEASE } };
    }
    if (entry.payload !== payload) {
      return problem(422, "key-reused", "the key was used with a different payload");
    }
    if (entry.state === "claimed") {
      return { ...problem(409, "key-in-progress", "the work is running"), retry_after: 1 };
    }
    if (entry.state === "indeterminate") {
      return problem(409, "outcome-indeterminate", "an earlier attempt may have run");
    }
    if (entry.body === undefined) {
      return problem(409, "response-not-replayable", "the result was not stored");
    }
    const response = { body_base64: toBase64(entry.body) };
    return { status: 200, body: { state: "completed", response } };
  }
}

function complete(entry: Entry, { json, response }: Call): Reply {
  const base64 = response?.body_base64;
  const body = response ? base64 && fromBase64(base64) : JSON.stringify(json);
  if (body && byteLength(body) > SNAPSHOT_MAX) {
    return problem(413, "body-too-large", "the result exceeds 64 KiB");
  }
  Object.assign(entry, { state: "completed", body });
  return { status: 200, body: { state: entry.state } };
}

function problem(status: number, code: string, detail: string): Reply {
  return { status, body: { status, code, detail, retryable: code === "key-in-progress" } };
}
