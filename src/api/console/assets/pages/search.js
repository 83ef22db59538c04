// Finds records in any state by reference, key, request ID or trace ID.

import * as api from "../api.js";
import {
  ago,
  badge,
  card,
  cells,
  code,
  empty,
  field,
  icon,
  input,
  notice,
  pageHeader,
  pager,
  select,
  table,
} from "../components.js";
import { h, withValues } from "../dom.js";
import { cause, message, plural, utc, withQuery } from "../format.js";
import { operationField, operationReader, operationSuggestions } from "../operation-filter.js";
import { hasOnlyStatus, lookupSummary, recordLink, stateOf } from "../record-state.js";

export const SEARCH_PATH = "#/search";
export const SUMMARY_COLUMNS = ["State", "Outcome", "When", "Tenant", "Operation"];
const PAGE_SIZE = 50;

/** A request searches for a bounded time. After this many, the user decides whether to go on. */
const STEPS_AT_FIRST = 5;
const STEPS_ON_REQUEST = 100;

const STATE_FILTER = {
  completed: "Completed",
  indeterminate: "Indeterminate",
  claimed: "Claimed",
  released: "Released",
};

/**
 * @typedef {object} Search
 * @property {AdminRecord[]} records
 * @property {string} next
 * @property {"running" | "paused" | "finished"} status
 * @property {boolean} [hasAllKeys] Whether the value is a key, and all of its records are shown.
 * @property {string} problem
 * @property {string} at When it started.
 */

/** Opens the results, and searches again if they are already open. */
function openResults(/** @type {Record<string, string>} */ params) {
  const before = location.hash;
  location.hash = withQuery(SEARCH_PATH, params);
  if (location.hash === before) dispatchEvent(new Event("hashchange"));
}

/** The box above every page. */
export function searchBox(text = "") {
  return h(
    "form.search-box",
    {
      role: "search",
      "aria-label": "All records",
      onsubmit: withValues(({ q }) => q.trim() && openResults({ q: q.trim() })),
    },
    icon("search"),
    input("q", text, {
      type: "search",
      placeholder: "Order number, key, provider key, request or trace ID",
      "aria-label": "Search records",
      "aria-keyshortcuts": "/",
      "data-key": text,
    }),
    h("kbd", { "aria-hidden": "true" }, "/"),
  );
}

/**
 * A search may scan many records, so it does not repeat when the page refreshes.
 * @type {(context: PageContext) => PageLoader}
 */
export function searchPage({ admin, params, redraw, isOpen }) {
  const at = new Date(api.now()).toISOString();
  /** @type {Search} */
  const search = { records: [], next: params.after, status: "running", problem: "", at };
  let steps = STEPS_AT_FIRST;
  const isByKey = (/** @type {AdminRecord} */ record) => record.key === params.q;
  async function advance() {
    try {
      do {
        const limit = String(PAGE_SIZE - search.records.length);
        const page = await api.records({ ...params, after: search.next, limit });
        search.records.push(...page.records);
        search.next = page.next ?? "";
        if (!search.hasAllKeys && page.has_all_keys && search.records.some(isByKey)) {
          search.hasAllKeys = true;
          break;
        }
        redraw();
      } while (search.next && --steps > 0 && search.records.length < PAGE_SIZE && isOpen());
      search.status = search.next ? "paused" : "finished";
    } catch (error) {
      [search.status, search.problem] = ["paused", message(error)];
    }
    redraw();
  }
  const controls = {
    stop: () => (steps = 0),
    resume() {
      [steps, search.status, search.problem] = [STEPS_ON_REQUEST, "running", ""];
      redraw();
      advance();
    },
  };
  if (!params.q) return async () => () => [pageHeader("Search", null), h("div.card", {}, prompt())];
  advance();
  /** @type {OperationSummary[]} */
  let operations = [];
  const readOperations = operationReader();
  const render = () => [
    pageHeader(
      ["Results for ", code(params.q)],
      [
        admin.tenants ? "Your tenants' records" : "Records",
        " with exactly this reference, key, request ID, trace ID or error instance, as of ",
        utc(at, "s"),
      ],
      h("button", { onclick: () => openResults(params) }, "Search again"),
    ),
    filters(params, operations),
    progress(search, params, controls),
    results(search, params, operations),
    pager(SEARCH_PATH, params, search.records.length >= PAGE_SIZE ? search.next : ""),
  ];
  return async () => {
    operations = await readOperations();
    return render;
  };
}

const prompt = () =>
  empty("search", "Find any request", "Enter an order number or another ID in the box above.");

/** @type {(params: Record<string, string>, operations: OperationSummary[]) => Element} */
function filters(params, operations) {
  const { q } = params;
  return h(
    "form.filters",
    { "aria-label": "Filters", onsubmit: withValues((it) => openResults({ q, ...it })) },
    field(
      "Tenant",
      input("tenant", params.tenant, { placeholder: "Any", "aria-keyshortcuts": "f" }),
    ),
    operationField(params, operations),
    field("State", select("state", params.state, STATE_FILTER)),
    h("button", {}, "Filter"),
  );
}

/**
 * @param {Search} search
 * @param {Record<string, string>} params
 * @param {{stop(): void, resume(): void}} controls
 */
function progress({ records, status, problem, hasAllKeys }, params, controls) {
  const found = plural(records.length, "record") + (params.after ? " on this page" : "");
  /** @type {(tone: string, title: string, text: Child, action?: Child) => Element} */
  const state = (tone, title, text, action) => {
    const summary = h("span", { role: "status" }, h("strong", {}, title), " ", text);
    return notice(tone, h("div.spread", {}, summary, action));
  };
  const stop = h("button", { onclick: controls.stop }, "Stop");
  if (status === "running") return state("accent", "Searching…", `${found} so far.`, stop);
  if (status === "finished") return state("good", "The search is finished.", `It found ${found}.`);
  const title = "The search is not finished.";
  if (records.length >= PAGE_SIZE) return state("accent", title, "It continues on the next page.");
  const button = h("button", { onclick: controls.resume }, problem ? "Retry" : "Search further");
  if (problem) return state("bad", title, problem, button);
  if (hasAllKeys) {
    const rest = "Only a scan finds records that have it as another ID.";
    return state("good", "No other record has this key.", rest, button);
  }
  return state(
    "warn",
    title,
    `${found} so far. Other records may match, and only a scan finds them.`,
    button,
  );
}

/**
 * @param {Search} search
 * @param {Record<string, string>} params
 * @param {OperationSummary[]} operations
 */
function results({ records, status }, params, operations) {
  const { q, after } = params;
  const columns = ["Match", ...SUMMARY_COLUMNS, "Key"];
  const rows = records.map((it) => row(it, q));
  if (rows.length > 0) return card("Records", null, table("Records", columns, rows));
  const advice = [
    "This does not prove that nothing was executed. Records expire, a request without a key ",
    "leaves none, and only an operation's references and route parameters can be found.",
    operationSuggestions(SEARCH_PATH, params, operations),
  ];
  return status === "finished" && !after && h("div.card", {}, empty("search", "No match", advice));
}

/** @type {(record: AdminRecord, text: string) => Element} */
function row(record, text) {
  const [name, value] = matchOf(record, text);
  return h(
    "tr",
    { "data-key": record.record },
    cells([
      [recordLink(record.record, code(value)), h("small.muted", {}, name)],
      ...summaryCells(record),
      code(record.key),
    ]),
  );
}

/**
 * The cells under `SUMMARY_COLUMNS`.
 * @type {(record: AdminRecord) => Child[]}
 */
export function summaryCells(record) {
  const at =
    record.completed_at ??
    (record.state === "released" ? record.history.at(-1)?.at : record.indeterminate_since) ??
    record.granted_at;
  return [
    badge(stateOf(record)?.tone ?? "neutral", record.state),
    outcome(record),
    at && [ago(at), h("small.muted", {}, utc(at, "s"))],
    record.tenant,
    record.operation,
  ];
}

/**
 * The field that has the searched value. A key may be known only by its digest.
 * @type {(record: AdminRecord, text: string) => Maybe<string>[]}
 */
function matchOf(record, text) {
  const fields = [
    ...Object.entries(record.references ?? {}),
    ["Key", record.key],
    ["Key sent upstream", record.upstream_key],
    ["Request ID", record.request_id],
    ["Trace ID", record.trace_id],
    ["Log ID", record.log_id],
    ["Record ID", record.record],
    ["Journal", record.journal],
    ["New provider key", record.progress?.decision?.provider_key],
    ...(record.progress?.steps ?? []).map((it) => [`Provider key of ${it.name}`, it.provider_key]),
    ...(record.timeline ?? []).flatMap((it) => [
      [`Key of attempt ${it.attempt}`, it.upstream_key],
      [`Request ID of attempt ${it.attempt}`, it.request_id],
      [`Trace ID of attempt ${it.attempt}`, it.trace_id],
    ]),
  ];
  const wanted = text.trim().toLowerCase();
  return fields.find(([, value]) => value?.trim().toLowerCase() === wanted) ?? ["", text];
}

/** @type {(record: AdminRecord) => Child} */
function outcome(record) {
  const hasResponded = !record.final_error && !hasOnlyStatus(record);
  const status = hasResponded && record.revisions?.at(-1)?.response.status;
  const isResolved = record.state !== "indeterminate";
  const decision = record.history.findLast((it) => it.generation === record.generation);
  const by = (record.state === "released" ? record.history.at(-1) : decision)?.by;
  const detail = isResolved ? by && `Resolved by ${by}` : (lookupSummary(record) ?? cause(record));
  return [
    status
      ? h(`strong.toned.${status < 400 ? "good" : "bad"}`, {}, `Responded ${status}`)
      : stateOf(record)?.outcome,
    h("small.muted", { title: detail }, detail),
  ];
}
