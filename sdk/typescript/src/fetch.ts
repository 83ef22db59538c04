// A `fetch` for the callers of a protected API. It imports nothing, so that it runs in browsers.

export interface FetchOptions {
  /** The time for a call, including its retries. The default is two minutes. */
  deadlineMs?: number;
  /** The time after which one attempt counts as lost. The default is 40 seconds. */
  attemptTimeoutMs?: number;
  /** The header that carries the key. The default is `Idempotency-Key`. */
  header?: string;
  /**
   * Makes the key of a call that has none. The default is 128 random bits in hexadecimal. Inside a
   * journal's step, the key is derived from the step instead, unless this always returns one key.
   */
  newKey?: () => string;
  /**
   * Renews the caller's credential after a 401, and returns any headers that carry it. The request
   * is then sent again under its key. This is called at most once, and only if that is safe.
   */
  refresh?: () => Promise<RequestInit["headers"] | void>;
  /**
   * Whether the page at the end of a redirect asks the user to sign in. By default, the wrapper
   * judges by the page's address, and by whether oncegate has stored the redirect.
   */
  isSignIn?: (page: Response) => boolean;
  /** Sends each attempt. The default is the global `fetch`. */
  fetch?: typeof fetch;
}

/** The request may have executed, or may still do so. Send it again only with the same `key`. */
export class OutcomeUnknownError extends Error {
  override name = "OutcomeUnknownError";
  readonly key: string;
  // axios would take a property named `response` for its own.
  /** It does not describe the earlier attempts. */
  readonly lastResponse?: Response;

  constructor(key: string, options: { lastResponse?: Response; cause?: unknown } = {}) {
    super(`the request may have executed; send it again only with the key ${key}`, options);
    this.key = key;
    this.lastResponse = options.lastResponse;
  }
}

type Input = Parameters<typeof fetch>[0];
type Send = (signal: AbortSignal) => Promise<Response>;
type FrozenInit = RequestInit & { headers: Headers };
type CheckPage = (page: Response, signal: AbortSignal) => boolean | Promise<boolean>;
type Renew = () => Promise<void>;

/** What one attempt shows. A refusal says nothing about the other attempts. */
interface Verdict {
  kind: "outcome" | "refusal" | "unknown";
  isRetryable: boolean;
}

const LOST: Verdict = { kind: "unknown", isRetryable: true };
const STREAM = /^(text\/event-stream|application\/(x-ndjson|jsonl))/i;
// Python's _sign_in.py has the same patterns.
const SIGN_IN_PATH = /\/((wp-)?(log|sign)[-_]?(in|on)|sso|sessions?\/new)(\.\w+)?\/?$/i;
// These two also match the steps of a flow, such as /signin/github, and apply even after an ID.
const SIGN_IN_WORD =
  /(\/|_|external|\/do)(log[-_]?(in|on)|sign[-_]?in)(_check|\.\w+|\/[^/]+)?\/?$/i;
const SIGN_OUT_WORD = /[/_](log[-_]?(out|off)|sign[-_]?out)([-_/]all|\.\w+|\/saml2\/slo)?\/?$/i;
const OAUTH_PATH = /\/(oauth2?((\/\w+)?\/v[\d.]+)?\/(authorize|start)|openid-connect\/auth)\/?$/i;
/** Where Auth0, Spring Security and CAS begin a sign-in. It may be silent, and end at a receipt. */
const PROVIDER_PATH = /(^\/authorize|\/oauth2\/authorization\/[^/]+|\/cas\/login)\/?$/i;
/** The requests whose outcome is often the sign-in page, unless an ID comes first. */
const ACCOUNT_PATHS = [
  SIGN_IN_PATH,
  OAUTH_PATH,
  /\/(sign[-_]?(off|up)|register|registration|passwords?)(\.\w+)?\/?$/i,
  /\/(sign[-_]?up|register)\/(complete|confirm|email)\/?$/i,
  /\/(auth\/(auth0|\w+_oauth2?)|users\/auth\/\w+|j_security_check)\/?$/i,
  /^(\/api)?\/auth\/callback\/[^/]+\/?$/i,
  /\/oauth2\/authorization\/[^/]+\/?$/i,
  /\/(auth\/(reset|verify)|(verify|confirm)[-_]?email)\/?$/i,
  /^(\/users|(\/api)?(\/v\d+)?\/sessions?)\/?$/i,
];
const ID_SEGMENT = /\/(?!v[\d.]+\/|o?auth\d\/|b2[bc]\/)[^/\d]*\d[^/]*\//i;
const RESET_PATH = /(set|forgot|\/change)[-_/]?password|passwords?[-_/]?reset/i;
/** The gateway refuses this path, so no handler runs for it. */
const RESERVED_PATH = "/.oncegate";
const REDIRECTS = [301, 302, 303, 307, 308];
const REDIRECTS_MAX = 20;
const BODY_HEADERS = /^content-(encoding|language|length|location|type)$/;
const ORIGIN_HEADERS = /^((proxy-)?authorization|cookie|host)$/;
const TIMER_MAX_MS = 2 ** 31 - 1;
const UNRESOLVED_MAX = 10_000;
const IS_BROWSER = "document" in globalThis || "importScripts" in globalThis;

/** The latest keys with an unknown outcome, which a refusal of a later call does not change. */
const unresolved = new Set<string>();
/** Some versions of Node.js cancel a response's body when they collect its clone. */
const clones = new WeakMap<Response, Response>();
/** For a page, the headers of the redirect that answered the request itself. */
const redirects = new WeakMap<Response, Headers>();
/** For a page, the addresses to which the request itself was redirected. A browser hides them. */
const targetsOf = new WeakMap<Response, URL[]>();
let hasWarnedOfRedirect = false;

/**
 * Returns a `fetch` that gives each `POST` and `PATCH` a key, unless it has one, and retries it
 * until its outcome is known. Use it only for routes that oncegate protects.
 */
export function idempotentFetch(options: FetchOptions = {}): typeof fetch {
  const { deadlineMs = 120_000, attemptTimeoutMs = 40_000, header = "Idempotency-Key" } = options;
  const { fetch: send = fetch, newKey = randomKey, refresh, isSignIn } = options;
  if (!(deadlineMs > 0 && attemptTimeoutMs > 0)) {
    throw new RangeError("deadlineMs and attemptTimeoutMs must be positive");
  }
  return async (input, init) => {
    const given = input instanceof Request ? input : undefined;
    const method = (init?.method ?? given?.method ?? "").toUpperCase();
    if (method !== "POST" && method !== "PATCH") return send(input, init);

    // This precedes any await, so that every attempt numbers its requests in the same order.
    const ownKey =
      new Headers(init?.headers ?? given?.headers).get(header) ??
      keyInStep(method, input instanceof Request ? input.url : String(input), newKey);

    const signal = init?.signal === undefined ? given?.signal : init.signal;
    const call = new Call(performance.now() + deadlineMs, attemptTimeoutMs, signal);
    const { url, headers, ...rest } = await call.within(deadlineMs, () => freeze(input, init));
    const key = ownKey ?? newKey();
    headers.set(header, key);
    const mayFollow = !IS_BROWSER && (init?.redirect ?? given?.redirect ?? "follow") === "follow";
    const resend: Send = (signal) =>
      mayFollow
        ? follow(send, given ?? url, { ...rest, headers, signal })
        : send(given ?? url, { ...rest, headers, signal });
    const renew = async (): Promise<void> => {
      const renewed = new Headers((await refresh?.()) ?? {});
      renewed.forEach((value, name) => headers.set(name, value));
      headers.set(header, key);
    };
    const credentials = init?.credentials ?? given?.credentials;
    const isDiversion: CheckPage = (page, signal) =>
      isSignIn?.(page) ??
      (looksLikeSignIn(page, new URL(url)) ||
        isDiverted(page, () => sendProbe(send, url, { ...rest, headers, credentials, signal })));
    return call.run(resend, isDiversion, key, ownKey !== undefined, refresh && renew);
  };
}

/** Returns a key that is the same in every attempt, if the caller is the work of a step. */
function keyInStep(method: string, url: string, newKey: () => string): string | undefined {
  type Derive = (method: string, url: string) => string | undefined;
  const derive = Reflect.get(globalThis, Symbol.for("oncegate.requestKey")) as Derive | undefined;
  const derived = derive?.(method, url);
  if (derived === undefined) return undefined;

  // `newKey: () => key` names a key as explicitly as the header does.
  const chosen = newKey();
  return chosen === newKey() ? chosen : derived;
}

/** Encodes the body once, because a stream can be read only once and a form's boundary varies. */
async function freeze(input: Input, init?: RequestInit): Promise<FrozenInit & { url: string }> {
  // Not every browser accepts a stream in a request.
  if (init?.body instanceof ReadableStream) {
    init = { ...init, body: await new Response(init.body).blob() };
  }
  const request = new Request(input, init);
  if (request.mode === "no-cors") throw new TypeError("a no-cors request cannot carry a key");
  const { url, referrer, referrerPolicy } = request;
  const [method, headers] = [request.method.toUpperCase(), new Headers(request.headers)];
  const body = new Blob([await request.arrayBuffer()]);
  return { ...init, url, method, headers, body, referrer, referrerPolicy };
}

/** Follows redirects as `fetch` does, which would hide the headers that prove an outcome. */
async function follow(
  send: typeof fetch,
  input: Request | string,
  init: FrozenInit,
  hops = 0,
): Promise<Response> {
  const response = await send(input, { ...init, redirect: "manual" });
  const location = response.headers.get("location");
  if (location === null || !REDIRECTS.includes(response.status)) return response;
  await response.arrayBuffer();

  const source = new URL(typeof input === "string" ? input : input.url);
  const target = new URL(location, source);
  if (hops === REDIRECTS_MAX) throw new TypeError("the request was redirected too often");
  if (!/^https?:$/.test(target.protocol)) throw new TypeError("a redirect has left HTTP");

  const becomesGet = response.status === 303 || (response.status < 303 && init.method === "POST");
  const headers = new Headers(init.headers);
  init.headers.forEach((_, name) => {
    if (target.origin !== source.origin && ORIGIN_HEADERS.test(name)) headers.delete(name);
    if (becomesGet && BODY_HEADERS.test(name)) headers.delete(name);
  });

  const page = becomesGet
    ? await send(target.href, { ...init, headers, method: "GET", body: null })
    : await follow(send, target.href, { ...init, headers }, hops + 1);
  if (becomesGet || isStored(response.headers)) redirects.set(page, response.headers);
  targetsOf.set(page, [target, ...(targetsOf.get(page) ?? [])]);
  return Object.defineProperty(page, "redirected", { value: true });
}

class Call {
  constructor(
    private readonly deadline: number,
    private readonly attemptTimeoutMs: number,
    private readonly signal?: AbortSignal | null,
  ) {}

  async run(
    send: Send,
    isDiversion: CheckPage,
    key: string,
    isOwnKey: boolean,
    renew?: Renew,
  ): Promise<Response> {
    let mayHaveRun = false;
    let response: Response | undefined;
    let cause: unknown;
    let verdict: Verdict;
    for (let retries = 0; ; retries++) {
      let pauseMs = Math.min(200 * 2 ** retries, 5000) * (1 - Math.random() / 2);
      try {
        response = await this.attempt(send);
        verdict = await classify(response, (page) =>
          this.within(this.attemptMs(), async ({ signal }) => isDiversion(page, signal)),
        );
        cause = undefined;
        pauseMs = Math.max(pauseMs, retryAfterMs(response));
      } catch (error) {
        // Even a refused connection proves nothing, because it may have followed a redirect.
        [verdict, cause] = [LOST, error];
      }
      if (response && verdict.kind === "outcome") {
        unresolved.delete(key);
        return response;
      }
      mayHaveRun ||= verdict.kind === "unknown" || unresolved.has(key);

      // Unless oncegate verifies callers, it may take a new credential for another one's, and
      // execute the key again.
      const isUnused = !mayHaveRun && !isOwnKey;
      if (renew && verdict !== LOST && response?.status === 401) {
        if (!isUnused && !isUnauthenticated(response)) break;
        try {
          await this.within(this.deadline - performance.now(), renew);
        } catch (error) {
          if (!mayHaveRun) throw error;
          cause = error;
          break;
        }
        renew = undefined;
        continue;
      }

      if (!verdict.isRetryable || performance.now() + pauseMs >= this.deadline) break;
      await this.within(pauseMs, () => new Promise(() => {})).catch(() => {});
      if (this.signal?.aborted) break;
    }
    // Another process may have sent the caller's own key.
    if (response && !mayHaveRun && !(isOwnKey && verdict.isRetryable)) {
      this.signal?.throwIfAborted();
      return response;
    }
    unresolved.add(key);
    const [oldest] = unresolved;
    if (unresolved.size > UNRESOLVED_MAX) unresolved.delete(oldest);
    if (this.signal?.aborted) cause = this.signal.reason;
    throw new OutcomeUnknownError(key, { lastResponse: response, cause });
  }

  /** Rejects once the time has passed or the caller has aborted, even if the work goes on. */
  async within<T>(ms: number, work: (controller: AbortController) => Promise<T>): Promise<T> {
    this.signal?.throwIfAborted();
    const controller = new AbortController();
    const abort = (): void =>
      controller.abort(this.signal?.reason ?? new DOMException("timed out", "TimeoutError"));
    const aborted = new Promise<never>((_, reject) => {
      controller.signal.addEventListener("abort", () => reject(controller.signal.reason as Error));
    });
    const timer = setTimeout(abort, Math.min(ms, TIMER_MAX_MS));
    this.signal?.addEventListener("abort", abort);
    try {
      return await Promise.race([aborted, work(controller)]);
    } finally {
      clearTimeout(timer);
      this.signal?.removeEventListener("abort", abort);
    }
  }

  private attemptMs(): number {
    return Math.max(Math.min(this.attemptTimeoutMs, this.deadline - performance.now()), 0);
  }

  /** Waits for the body too, so that a response that is cut short is retried. */
  private attempt(send: Send): Promise<Response> {
    return this.within(this.attemptMs(), async (controller) => {
      const response = await send(controller.signal);
      if (response.ok && STREAM.test(response.headers.get("content-type") ?? "")) {
        this.signal?.addEventListener("abort", () => controller.abort(this.signal?.reason));
      } else {
        const clone = response.clone();
        clones.set(response, clone);
        await clone.arrayBuffer();
      }
      return response;
    });
  }
}

async function classify(
  response: Response,
  isDiversion: (page: Response) => Promise<boolean>,
): Promise<Verdict> {
  const { status, headers, redirected } = response;
  const problem = headers.get("idempotency-problem")?.split(/; */);

  // A redirect that oncegate has not stored says nothing about the other attempts.
  if (!problem && !isStored(headers) && status >= 300 && status < 400) {
    return { kind: "refusal", isRetryable: false };
  }

  if (problem ? problem.includes("executed=yes") : isStored(headers) || status < 400) {
    const isOtherPage = redirected && (await isDiversion(response));
    return { kind: isOtherPage ? "unknown" : "outcome", isRetryable: false };
  }
  const isTransient = status > 501 || [408, 425, 429].includes(status);
  const isRetryable = problem?.includes("retryable=?1") ?? (isTransient && !isIgnored(headers));
  const isRefused = problem?.includes("executed=no") ?? (status < 500 && status !== 408);
  // A handler may redirect after its work, and a browser silently resends after a reset.
  const mayHideAnAttempt =
    redirected || (IS_BROWSER && (isRetryable || (problem && [401, 403].includes(status))));
  return { kind: isRefused && !mayHideAnAttempt ? "refusal" : "unknown", isRetryable };
}

function isStored(headers: Headers): boolean {
  return headers.has("idempotent-replayed") || headers.has("idempotency-expires");
}

/** oncegate also stores the redirect with which an API answers an expired session. */
function looksLikeSignIn(page: Response, request: URL): boolean {
  if (concernsAccount(pathOf(request))) return false;

  const end = new URL(page.url, request);
  const targets = targetsOf.get(page);
  if (OAUTH_PATH.test(pathOf(end))) return true;
  if (!targets || end.host === request.host) return SIGN_IN_PATH.test(pathOf(end));

  // A bank or a payment provider may have a sign-in of its own, so the API's redirect decides.
  return targets.some((target) => {
    const path = pathOf(target);
    const start = path.search(SIGN_IN_PATH);
    if (OAUTH_PATH.test(path)) return true;
    if (PROVIDER_PATH.test(path) && SIGN_IN_WORD.test(pathOf(end))) return true;
    return start === 0 || (start > 0 && target.host === request.host);
  });
}

function concernsAccount(path: string): boolean {
  if ([SIGN_IN_WORD, SIGN_OUT_WORD, RESET_PATH].some((it) => it.test(path))) return true;
  return !ID_SEGMENT.test(path) && ACCOUNT_PATHS.some((it) => it.test(path));
}

function pathOf(url: URL): string {
  return url.pathname.replace(/;.*/, "");
}

/** Whether a redirect has led to this page without an outcome of the request. */
async function isDiverted(page: Response, probe: () => Promise<Response>): Promise<boolean> {
  const redirect = redirects.get(page);
  if (isStored(page.headers) || (redirect && isStored(redirect))) return false;

  // With a natural key, oncegate ignores the header, and may not mark a handler's redirect.
  if (redirect && !isIgnored(redirect)) return true;
  if (!/^text\/html/i.test(page.headers.get("content-type") ?? "")) return false;

  // A page that the caller also gets without any handler says nothing about this request.
  const control = await probe().catch(() => undefined);
  control?.body?.cancel().catch(() => {});
  if (control?.redirected && control.url.split("?")[0] === page.url.split("?")[0]) return true;

  if (!hasWarnedOfRedirect) {
    hasWarnedOfRedirect = true;
    console.warn("oncegate took the page after a redirect for an outcome; pass isSignIn to decide");
  }
  return false;
}

/** Sends the request's headers and cookies, without its body, to the reserved path. */
function sendProbe(send: typeof fetch, url: string, init: FrozenInit): Promise<Response> {
  return send(new URL(RESERVED_PATH, url).href, { ...init, method: "GET", body: null });
}

function isIgnored(headers: Headers): boolean {
  return headers.get("idempotency-status") === "ignored";
}

/** Whether oncegate itself has checked the credential. */
function isUnauthenticated({ headers }: Response): boolean {
  return /^unauthenticated\b/.test(headers.get("idempotency-problem") ?? "");
}

function retryAfterMs({ headers }: Response): number {
  const value = headers.get("retry-after") ?? "";
  return (/^\d+$/.test(value) ? Number(value) * 1000 : Date.parse(value) - Date.now()) || 0;
}

/** A page that was not served over HTTPS lacks `crypto.randomUUID`. */
function randomKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join("");
}
