// The unfinished requests, with filters and bulk actions.

import * as api from "../api.js";
import {
  ago,
  badge,
  card,
  cells,
  code,
  empty,
  field,
  input,
  pageHeader,
  pager,
  select,
  table,
} from "../components.js";
import { actionButtons } from "../dialogs.js";
import { h, withValues } from "../dom.js";
import { CAUSES, cause, integer, plural, sum, withQuery } from "../format.js";
import { ACTORS, nextSummary } from "../next.js";
import { operationField, operationReader, operationSuggestions } from "../operation-filter.js";
import { lookupRisk, lookupSummary, recordLink } from "../record-state.js";
import { groupsCard, progressSummary } from "../steps.js";
import { pacedReader } from "./audit.js";

/** @typedef {ReturnType<typeof pacedReader<StepGroups>>} Reader */

const PATH = "#/indeterminate";
const PAGE_SIZE = 100;

const AGES = { "1m": "1 minute", "10m": "10 minutes", "1h": "1 hour", "24h": "1 day" };

/**
 * Includes the fence, so that a selection never carries over to a later attempt.
 * @param {AdminRecord} record
 */
const identity = (record) => `${record.record} ${record.fence}`;

/** @type {(context: PageContext) => PageLoader} */
export function queuePage(context) {
  const { params } = context;
  /** @type {Set<string>} */
  const selected = new Set();
  /** @type {(label: string, records: AdminRecord[]) => Child} */
  const checkbox = (label, records) => {
    const ids = records.map(identity);
    const checked = ids.every((id) => selected.has(id));
    const onchange = () => {
      ids.forEach((id) => (checked ? selected.delete(id) : selected.add(id)));
      context.redraw();
    };
    return (
      context.admin.role === "operator" &&
      h("input", { type: "checkbox", "aria-label": label, checked, onchange })
    );
  };
  /** @type {Reader} */
  const paced = pacedReader();
  const readOperations = operationReader();
  return async () => {
    const [page, operations] = await Promise.all([loadPage(params), readOperations()]);
    const { items: records, next } = page;
    const groups = await loadGroups(paced, params, records, next);
    return () => {
      const chosen = records.filter((it) => selected.has(identity(it)));
      const title =
        next || params.after ? pageTitle(records, groups) : plural(records.length, "record");
      const columns = [
        h("div.pick", {}, checkbox("Select all", records), "Key"),
        "Next",
        "Last lookup",
        "Release",
        "Cause",
        "Tenant",
        "Operation",
        "References",
      ];
      const rows = records.map((it) => row(it, checkbox(`Select ${it.key}`, [it])));
      const actions = [
        h("span", { role: "status" }, chosen.length > 0 && `${chosen.length} selected`),
        actionButtons(context, chosen),
      ];
      return [
        pageHeader(
          "Unfinished requests",
          "These requests may or may not have executed. Each one says who acts on it next.",
        ),
        filters(params, operations),
        groupsCard(context, groups),
        h(
          "div.queue",
          {},
          rows.length
            ? card(title, actions, table("Records", columns, rows))
            : h("div.card", {}, nothingFound(params, next, operations)),
        ),
        pager(PATH, params, next),
      ];
    };
  };
}

/** @param {Record<string, string>} params */
function loadPage(params) {
  return api.fillPage({ ...params, next: params.next || "any" }, PAGE_SIZE, async (query) => {
    const page = await api.records(query);
    return [page.records, page.next];
  });
}

/**
 * Counting reads the whole queue, so it is paced, and its failure does not hide the list.
 * @param {Reader} paced
 * @param {Record<string, string>} params
 * @param {AdminRecord[]} records
 * @param {string} next
 */
function loadGroups(paced, params, records, next) {
  if (!next && !params.after && !records.some((it) => it.progress)) return null;
  return paced(() => api.stepGroups({ ...params, after: "" })).catch(() => null);
}

/** @type {(records: AdminRecord[], counts: StepGroups | null) => string} */
function pageTitle({ length }, counts) {
  if (!counts?.actors) return `${plural(length, "record")} on this page`;
  // The count is paced, so it may be older than the page.
  const total = Math.max(length, sum(Object.values(counts.actors)));
  return `${integer(length)} of ${counts.partial ? "at least " : ""}${plural(total, "record")}`;
}

/**
 * @param {Record<string, string>} params
 * @param {string} next
 * @param {OperationSummary[]} operations
 */
function nothingFound(params, next, operations) {
  if (Object.keys(params).length === 0)
    return empty(
      "check",
      "Nothing to resolve",
      "A record appears here when a step fails, a response is lost or a lease expires.",
    );
  return empty("search", "No matching records", [
    next ? "The next page may have some." : "Change or clear the filters.",
    operationSuggestions(PATH, params, operations),
  ]);
}

/** @type {(params: Record<string, string>, operations: OperationSummary[]) => Element} */
function filters(params, operations) {
  return h(
    "form.filters",
    {
      "aria-label": "Filters",
      onsubmit: withValues((values) => (location.hash = withQuery(PATH, values))),
    },
    field(
      "Tenant",
      input("tenant", params.tenant, { placeholder: "Any", "aria-keyshortcuts": "f" }),
    ),
    operationField(params, operations),
    field("Request ID", input("request_id", params.request_id, { placeholder: "Any" })),
    params.step && field("Step", input("step", params.step)),
    field("Acts next", select("next", params.next, ACTORS)),
    field("Cause", select("cause", params.cause, CAUSES)),
    field("Older than", select("older_than", params.older_than, AGES)),
    h("button", {}, "Filter"),
    Object.keys(params).length > 0 && h("a.button", { href: PATH }, "Clear"),
  );
}

/** @type {(record: AdminRecord, checkbox: Child) => Element} */
function row(record, checkbox) {
  /** @param {Maybe<string>[]} parts */
  const detail = (...parts) => h("small.muted", { title: parts.join(" ") }, parts.join(" ").trim());
  const since = record.indeterminate_since ?? record.first_granted_at;
  const link = recordLink(record.record, code(record.key));
  const references = Object.entries(record.references ?? {}).map(([name, value]) =>
    h("div", { title: name }, code(value)),
  );
  return h(
    "tr",
    { "data-key": identity(record) },
    cells([
      h("div.pick", {}, checkbox, h("div", {}, link, detail(record.request_id))),
      nextSummary(record),
      lookup(record),
      releaseState(record),
      [
        progressSummary(record) ?? cause(record),
        since && h("small.muted", {}, ago(since)),
        detail(record.gateway),
      ],
      [record.tenant, detail(record.credential, ...(record.sub_account ?? []))],
      [record.operation, detail(record.method, record.path)],
      references.length ? references : "–",
    ]),
  );
}

/** @param {AdminRecord} record */
function lookup(record) {
  const summary = lookupSummary(record);
  if (!summary) return h("span.muted", {}, record.reconciler ? "None yet" : "–");
  const at = record.reconciler?.last_at;
  return [
    lookupRisk(record) ? badge("bad", summary) : summary,
    at && h("small.muted", {}, ago(at)),
  ];
}

/** @param {AdminRecord} record */
function releaseState(record) {
  const { pending_approval, releasable_at } = record;
  if (pending_approval)
    return [
      badge("accent", "Needs approval"),
      h("small.muted", {}, `Requested by ${pending_approval.by}`),
    ];
  if (lookupRisk(record)) return badge("bad", "Unsafe");
  if (record.progress?.finished) return badge("warn", "Partly done");
  if (record.state !== "indeterminate") return h("span.muted", {}, "–");
  const isEarly = releasable_at && Date.parse(releasable_at) > api.now();
  return isEarly ? badge("warn", ["Allowed ", ago(releasable_at)]) : badge("neutral", "Allowed");
}
