// The audit log, with filters and export.

import * as api from "../api.js";
import { exportEntries } from "../audit-export.js";
import {
  ago,
  badge,
  card,
  cells,
  code,
  empty,
  field,
  input,
  notice,
  pageHeader,
  pager,
  select,
  table,
} from "../components.js";
import { h, withValues } from "../dom.js";
import { integer, message, utc, withQuery } from "../format.js";
import { recordLink } from "../record-state.js";

export const AUDIT_PATH = "#/audit";
const PAGE_SIZE = 50;
const VERDICTS = { released: "Released", completed: "Completed", corrected: "Corrected" };

/** The time between two reads of the log, as a multiple of the time that one takes. */
const PAUSE_FACTOR = 10;

/** @type {(context: PageContext) => PageLoader} */
export function auditPage({ params, redraw, isOpen }) {
  /** @type {number | null} The entries that a running export has read. */
  let exported = null;
  let problem = "";
  const paced = pacedReader();
  /** @param {"csv" | "ndjson"} format */
  const download = async (format) => {
    /** @param {number} count */
    const proceed = (count) => {
      exported = count;
      redraw();
      return isOpen();
    };
    problem = "";
    await exportEntries(params, format, proceed).catch((error) => (problem = message(error)));
    exported = null;
    redraw();
  };
  /** @type {(label: string, format: "csv" | "ndjson") => Element} */
  const button = (label, format) =>
    h("button", { disabled: exported !== null, onclick: () => download(format) }, label);
  return async () => {
    const page = await paced(() => loadEntries(params)).catch((error) => {
      if (!api.hasStatus(error, 400) && !api.hasStatus(error, 403)) throw error;
      return message(error);
    });
    return () => [
      pageHeader(
        "Audit log",
        "Who changed a record, the policy or the cluster, when and why",
        h("span.muted", { role: "status" }, exported !== null && `${integer(exported)} read…`),
        button("Export CSV", "csv"),
        button("Export NDJSON", "ndjson"),
      ),
      problem && notice("bad", h("strong", {}, "Nothing was exported. "), problem),
      filters(params),
      typeof page === "string"
        ? notice("bad", page)
        : [list(page.entries, page.next), pager(AUDIT_PATH, params, page.next)],
    ];
  };
}

/**
 * A filter scans the log, so a read that was slow is repeated less often, unless `version` changes.
 * @template [T=AuditPage]
 * @returns {(read: () => Promise<T>, version?: string) => Promise<T>}
 */
export function pacedReader() {
  /** @type {{page: T, version: string, until: number} | undefined} */
  let last;
  return async (read, version = "") => {
    const started = performance.now();
    if (last?.version === version && started < last.until) return last.page;
    const page = await read();
    last = { page, version, until: started + PAUSE_FACTOR * (performance.now() - started) };
    return page;
  };
}

/** @type {(query: Record<string, string>) => Promise<AuditPage>} */
async function loadEntries(query) {
  const { items, next } = await api.fillPage(query, PAGE_SIZE, async (it) => {
    const page = await api.audit(it);
    return [page.entries, page.next];
  });
  return { entries: items, next };
}

/** @param {Record<string, string>} params */
function filters(params) {
  /** @type {(label: string, name: string, attributes?: object) => Element} */
  const text = (label, name, attributes) =>
    field(label, input(name, params[name], { placeholder: "Any", ...attributes }));
  /** @type {(label: string, name: string) => Element} */
  const time = (label, name) =>
    field(label, input(name, params[name]?.slice(0, 16), { type: "datetime-local" }));
  const onsubmit = withValues(({ since, until, ...rest }) => {
    const period = { since: since && `${since}:00Z`, until: until && `${until}:00Z` };
    location.hash = withQuery(AUDIT_PATH, { ...rest, ...period });
  });
  return h(
    "form.filters",
    { "aria-label": "Filters", onsubmit },
    text("Action", "action", {
      title: "Such as record.resolve, or record",
      "aria-keyshortcuts": "f",
    }),
    field("Verdict", select("verdict", params.verdict, VERDICTS)),
    text("By", "by"),
    text("Tenant", "tenant"),
    params.record && text("Record ID", "record"),
    time("From (UTC)", "since"),
    time("Until (UTC)", "until"),
    h(
      "div.row",
      {},
      h("button", {}, "Filter"),
      Object.keys(params).length > 0 && h("a.button", { href: AUDIT_PATH }, "Clear"),
    ),
  );
}

/** @type {(entries: AuditEntry[], next?: string | null) => Element} */
function list(entries, next) {
  if (entries.length === 0) {
    const advice = next ? "The next page may have some." : "Nothing in the log matches.";
    return h("div.card", {}, empty("log", "No entries", advice));
  }
  const rows = entries.map((entry) =>
    h(
      "tr",
      { "data-key": entry.id },
      cells([
        [ago(entry.at), h("small.muted", {}, utc(entry.at, "s"))],
        entry.by,
        [code(entry.action), " ", outcome(entry)],
        subject(entry),
        explanation(entry),
      ]),
    ),
  );
  const columns = ["When", "By", "Action", "Applies to", "Reason and details"];
  const content = h("div.audit", {}, table("Entries", columns, rows));
  return card("Entries", h("small", {}, "Newest first"), content);
}

/** @param {AuditEntry} entry */
function subject({ record, key, log_id, tenant, operation }) {
  const scope = [tenant, operation].filter(Boolean).join(" · ");
  const name = (key || log_id) && code(key || log_id);
  if (!record && !name) return scope || h("span.muted", {}, "Cluster");
  return [record ? recordLink(record, name || "Record") : name, h("small.muted", {}, scope)];
}

/** @param {AuditEntry} entry */
const outcome = ({ outcome }) =>
  outcome !== "succeeded" &&
  (outcome === "failed" ? badge("bad", "Failed") : badge("warn", "Outcome unknown"));

/** @param {AuditEntry} entry */
function explanation({ reason, error, details }) {
  const values = Object.entries(details ?? {}).map(
    ([name, value]) => `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`,
  );
  return [
    h("p", {}, reason),
    h("p.toned.bad", {}, error),
    h("p.details.muted", {}, values.join(" · ")),
  ];
}

/** @type {(entries: AuditEntry[]) => Element} */
export const auditTimeline = (entries) =>
  h(
    "ol.timeline",
    {},
    entries.map((entry) =>
      h(
        `li.${entry.outcome === "failed" ? "bad" : "neutral"}`,
        { "data-key": entry.id },
        h("strong", {}, code(entry.action), ` by ${entry.by} `),
        outcome(entry),
        explanation(entry),
        h("small.muted", {}, utc(entry.at)),
      ),
    ),
  );
