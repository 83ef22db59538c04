// The admin API client. The token lasts as long as the tab and is never sent as a cookie.

import { withQuery } from "./format.js";

const TOKEN = "oncegate.token";
const REFRESH_TOKEN = "oncegate.refresh-token";
const TIMEOUT_MS = 30_000;

/** A filtered response may be short, so one page can take several requests. */
const PAGE_REQUESTS_MAX = 10;

let clockOffset = 0;
/** @type {Promise<void> | null} Shared, because a refresh token may be valid only once. */
let renewal = null;

/** The server's time, so that a wrong local clock cannot misstate a record's age. */
export const now = () => Date.now() + clockOffset;

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** @type {(token: string, refreshToken?: string | null) => void} */
export function setToken(token, refreshToken) {
  clearToken();
  sessionStorage.setItem(TOKEN, token);
  if (refreshToken) sessionStorage.setItem(REFRESH_TOKEN, refreshToken);
}

export function clearToken() {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(REFRESH_TOKEN);
}

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if there was no response.
   * @param {string} detail
   */
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }
}

/** @type {(error: unknown, status: number) => boolean} */
export const hasStatus = (error, status) => error instanceof ApiError && error.status === status;

/**
 * Sends a GET, or a POST if there is a body.
 * @template T
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
async function send(path, body, token = "") {
  // Header values are byte strings.
  const bytes = String.fromCharCode(...new TextEncoder().encode(token));
  const response = await fetch(path, {
    method: body ? "POST" : "GET",
    headers: {
      "content-type": "application/json",
      ...(token && { authorization: `Bearer ${bytes}` }),
    },
    body: body && JSON.stringify(body),
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => {
    const advice =
      body && token
        ? "The change may have been applied; check the record."
        : "Every node serves this console.";
    throw new ApiError(0, `No response from ${location.host}. ${advice}`);
  });
  const document = await response.json().catch(() => null);
  if (response.ok && document) return document;
  throw new ApiError(
    response.status,
    document?.detail ?? `Unexpected response (HTTP ${response.status})`,
  );
}

/**
 * Calls the admin API. A call whose token has expired had no effect, so it is repeated with a
 * renewed one.
 * @template T
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
async function call(path, body) {
  const current = () => sessionStorage.getItem(TOKEN) ?? "";
  const token = current();
  try {
    return await send(`/v1/admin/${path}`, body, token);
  } catch (error) {
    if (!hasStatus(error, 401) || !sessionStorage.getItem(REFRESH_TOKEN)) throw error;
    if (current() === token) await (renewal ??= renew().finally(() => (renewal = null)));
    return send(`/v1/admin/${path}`, body, current());
  }
}

async function renew() {
  const used = sessionStorage.getItem(REFRESH_TOKEN);
  const { id_token, refresh_token } = await ssoTokens({ refresh_token: used });
  // The user may have signed out meanwhile.
  if (sessionStorage.getItem(REFRESH_TOKEN) === used) setToken(id_token, refresh_token ?? used);
}

/** @type {() => Promise<{issuer: string | null}>} */
export const sso = () => send("/console/sso");

/** @type {(body: object) => Promise<Authorization>} */
export const ssoStart = (body) => send("/console/sso/start", body);

/** @type {(body: object) => Promise<{id_token: string, refresh_token: string | null}>} */
export const ssoTokens = (body) => send("/console/sso/token", body);

export async function whoami() {
  /** @type {AdminIdentity} */
  const admin = await call("whoami");
  clockOffset = Date.parse(admin.now) - Date.now();
  return admin;
}

/** @type {(query?: Record<string, string>) => Promise<AdviceList>} */
export const advice = (query = {}) => call(withQuery("policy/advice", query));

/** @param {string} page Its path in the repository. */
export async function manual(page) {
  const response = /^docs\/[\w/-]+\.md$/.test(page) ? await fetch(`/console/${page}`) : null;
  if (!response?.ok) throw new ApiError(404, "The console does not have this page of the manual.");
  return response.text();
}

/** @type {() => Promise<OperationList>} */
export const operations = () => call("operations");

/** @type {(selector: Record<string, string>) => Promise<AdminRecord>} */
export const record = (selector) => call(withQuery("record", selector));

/** @type {(query: Record<string, string>) => Promise<RecordPage>} */
export const records = (query) => call(withQuery("records", query));

/** @type {(query: Record<string, string>) => Promise<StepGroups>} */
export const stepGroups = (query) => call(withQuery("records/steps", query));

/** @type {(query: Record<string, string>) => Promise<AuditPage>} */
export const audit = (query) => call(withQuery("audit", query));

/**
 * Follows a listing's cursor until it has `size` items.
 * @template T
 * @param {Record<string, string>} query
 * @param {number} size
 * @param {(query: Record<string, string>) => Promise<[T[], string | null | undefined]>} load
 */
export async function fillPage(query, size, load) {
  /** @type {T[]} */
  const items = [];
  let next = query.after;
  for (let request = 0; request < PAGE_REQUESTS_MAX && items.length < size; request++) {
    const [more, cursor] = await load({ ...query, after: next, limit: `${size - items.length}` });
    items.push(...more);
    next = cursor ?? "";
    if (!next) break;
  }
  return { items, next };
}

/** @typedef {{state: string, next?: NextView | null}} Changed */

/** @type {(action: string, body: object) => Promise<Changed>} */
export const changeRecord = (action, body) => call(`records/${action}`, body);

/** @type {(record: string) => Promise<LookupVerdict>} */
export const lookUp = (record) => call("records/lookup", { record });

/** @returns {Promise<Cluster>} */
export async function cluster() {
  /** @type {[ClusterView, Replication]} */
  const [status, replication] = await Promise.all([call("cluster"), call("cluster/replicas")]);
  return { ...status, replication };
}

/** @type {(windowSeconds?: number) => Promise<Stats>} */
export const stats = (windowSeconds = 1) => call(`stats?window_s=${windowSeconds}`);
