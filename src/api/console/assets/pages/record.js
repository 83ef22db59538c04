// Lists recent records, or looks up one and shows its request, responses and history.

import * as api from "../api.js";
import {
  ago,
  badge,
  block,
  card,
  cells,
  code,
  copyable,
  empty,
  facts,
  field,
  input,
  notice,
  pageHeader,
  table,
} from "../components.js";
import { actionButtons } from "../dialogs.js";
import { h, withValues } from "../dom.js";
import { cause, message, utc, withQuery } from "../format.js";
import { nextNotice } from "../next.js";
import { LOOKUPS, lookupRisk, recordLink, stateOf } from "../record-state.js";
import { approvalRequests } from "../release.js";
import { describeFinding } from "../repairs.js";
import { diagnosis, stepsCard } from "../steps.js";
import { httpText } from "../template.js";
import { AUDIT_PATH, auditTimeline, pacedReader } from "./audit.js";
import { SUMMARY_COLUMNS, summaryCells } from "./search.js";

/** @typedef {ReturnType<typeof pacedReader<AuditPage>>} Reader */

const AUDIT_ENTRIES_SHOWN = "10";
const RECENT_SHOWN = "25";

/** @type {(context: PageContext) => PageLoader} */
export function recordPage(context) {
  const paced = pacedReader();
  return () => load(context, paced);
}

/** @type {(context: PageContext, paced: Reader) => ReturnType<PageLoader>} */
async function load(context, paced) {
  const { params } = context;
  /** @type {() => Element} */
  let result;
  /** @type {(() => Element) | undefined} */
  let audit;
  if (params.record || params.key) {
    try {
      const record = await api.record(params);
      const { state, history, pending_approval, progress } = record;
      const version = JSON.stringify([state, history, pending_approval, progress]);
      const entries = await loadAudit(paced, record.record, version);
      return () => details(context, record, entries());
    } catch (error) {
      if (api.hasStatus(error, 400) || api.hasStatus(error, 403))
        result = () => notice("bad", message(error));
      else if (!api.hasStatus(error, 404)) throw error;
      else {
        const causes = "It was never used in this scope, or was released, erased or has expired.";
        result = () => h("div.card", {}, empty("search", "No record of this key", causes));
        if (params.record) audit = await loadAudit(paced, params.record, "absent");
      }
    }
  } else result = await loadRecent();
  const { operations } = await api.operations();
  return () => [
    pageHeader("Records", "Look up a record by its idempotency key"),
    search({ tenant: context.admin.tenants?.[0] ?? "", ...params }, operations),
    result(),
    audit?.(),
  ];
}

/**
 * An unavailable list does not hide the lookup form.
 * @type {() => Promise<() => Element>}
 */
async function loadRecent() {
  const title = "Recent records";
  const page = await api.records({ recent: "true", limit: RECENT_SHOWN }).catch(message);
  if (typeof page === "string") return () => card(title, null, notice("warn", page));
  const hint = "To find an older request by an order number or an ID, use the search box above.";
  if (!page.records.length)
    return () => h("div.card", {}, empty("search", "No recent records", hint));
  /** @type {(record: AdminRecord) => Element} */
  const row = (it) =>
    h(
      "tr",
      { "data-key": it.record },
      cells([recordLink(it.record, code(it.key)), ...summaryCells(it)]),
    );
  return () => card(title, null, table(title, ["Key", ...SUMMARY_COLUMNS], page.records.map(row)));
}

/**
 * An unavailable audit log does not hide the record.
 * @type {(paced: Reader, record: string, version: string) => Promise<() => Element>}
 */
async function loadAudit(paced, record, version) {
  const read = () => api.audit({ record, limit: AUDIT_ENTRIES_SHOWN });
  const page = await paced(read, version).catch(message);
  const link = () => h("a", { href: withQuery(AUDIT_PATH, { record }) }, "All entries");
  if (typeof page === "string") return () => card("Audit log", null, notice("warn", page));
  const none = page.next ? "No recent entries." : "No entries for this record.";
  return () =>
    card(
      "Audit log",
      page.next && link(),
      page.entries.length ? auditTimeline(page.entries) : h("p.muted", {}, none),
    );
}

/** @type {(params: Record<string, string>, operations: OperationSummary[]) => Element} */
function search(params, operations) {
  const names = operations.filter((it) => it.name).map((it) => h("option", { value: it.name }));
  return h(
    "form.filters",
    {
      "aria-label": "Exact lookup",
      onsubmit: withValues((values) => (location.hash = withQuery("#/record", values))),
    },
    field("Tenant", input("tenant", params.tenant, { required: true, "aria-keyshortcuts": "f" })),
    field(
      "Operation",
      input("operation", params.operation, { required: true, list: "operations" }),
    ),
    field("Key", input("key", params.key, { required: true })),
    field("Credential", input("credential", params.credential, { placeholder: "If isolated" })),
    field(
      "Sub-account",
      input("sub_account", params.sub_account, { placeholder: 'If scoped: ["acct_1"]' }),
    ),
    h("datalist", { id: "operations" }, names),
    h("button.primary", {}, "Look up"),
  );
}

/** @type {(context: PageContext, record: AdminRecord, audit: Element) => Child} */
function details(context, record, audit) {
  const { tone, effect } = stateOf(record) ?? { tone: "neutral", effect: "" };
  const responses = record.revisions
    ?.toReversed()
    .map(({ revision, at, response }) =>
      card(
        revision ? `Revision ${revision}` : "Stored response",
        ago(at),
        block(httpText(response)),
      ),
    );
  const state = facts({
    Fence: record.fence,
    Attempts: record.attempts,
    "Lease ends": record.lease_until && ago(record.lease_until),
    "Release allowed": lookupRisk(record)
      ? "Only at the risk of paying twice"
      : record.releasable_at && ago(record.releasable_at),
    "Approval expires": record.pending_approval && ago(record.pending_approval.expires_at),
    Expires: record.revisions && (record.retain_until ? ago(record.retain_until) : "Never"),
    "Log ID": copyable(record.log_id),
    "Record ID": copyable(record.record),
  });
  return [
    pageHeader(
      code(record.key),
      [badge(tone, record.state), " ", !record.next && effect],
      actionButtons(context, [record]),
    ),
    warnings(record),
    approvalRequests([record]),
    stepsCard(context, record),
    h(
      "div.columns",
      {},
      h("div.stack", {}, card("Request", null, request(record)), reconciler(record), responses),
      h(
        "div.stack",
        {},
        card("History", null, history(record)),
        audit,
        card("Record", null, state),
      ),
    ),
  ];
}

/**
 * A lookup's risk replaces the general advice, which could only repeat or contradict it.
 * @param {AdminRecord} record
 */
function whatNext(record) {
  const risk = lookupRisk(record);
  if (!risk) return nextNotice(record);
  return notice("bad", h("strong", {}, risk.title), h("p", {}, risk.advice));
}

/** @param {AdminRecord} record */
const warnings = (record) => [
  diagnosis(record),
  whatNext(record),
  record.cause === "quarantined" &&
    record.state === "indeterminate" &&
    notice(
      "warn",
      h("strong", {}, "The cluster was restored from a backup that lacks this key."),
      h(
        "p",
        {},
        "This request was not forwarded. It may be new, or a retry of one that executed after " +
          "the backup was taken. Only the upstream knows which.",
      ),
    ),
];

/** @param {AdminRecord} record */
function reconciler({ reconciler: it, state }) {
  if (!it || (it.lookups === 0 && state !== "indeterminate")) return null;
  const { summary = it.result, meaning = "" } = LOOKUPS[it.result ?? ""] ?? {};
  const isOpen = state === "indeterminate";
  const isDue = it.next_at && Date.parse(it.next_at) <= api.now();
  const next = it.next_at ? ago(it.next_at) : "None. An operator must decide.";
  return card(
    "Reconciler",
    !isOpen && h("small", {}, "Lookups that did not resolve the record"),
    facts({
      Lookups: it.lookups || "None yet",
      "Last lookup": it.last_at && [
        ago(it.last_at),
        h("span.muted", {}, ` · ${utc(it.last_at, "s")}`),
      ],
      Result: summary && [h("strong", {}, summary), h("p", {}, meaning)],
      "API status": it.status,
      Answer:
        it.answer &&
        Object.entries(it.answer).map(([name, value]) => h("div", {}, code(`${name}: ${value}`))),
      "Next try": isOpen && (isDue ? "Due now" : next),
    }),
  );
}

/** @param {AdminRecord} record */
function request(record) {
  const references = Object.entries(record.references ?? {}).map(([name, value]) => [
    name,
    copyable(value),
  ]);
  return facts({
    Tenant: record.tenant,
    "Sub-account": record.sub_account?.join(", "),
    Credential: record.credential,
    Operation: record.operation,
    Request: record.path && code(`${record.method} ${record.path}`),
    "Key sent upstream": copyable(record.upstream_key),
    ...Object.fromEntries(references),
    "Request ID": copyable(record.request_id),
    "Trace ID": copyable(record.trace_id),
    Gateway: record.gateway,
    "Sent from": sender(record),
    Journal: copyable(record.journal),
  });
}

/** @param {AdminRecord} record */
function sender({ gateway_node: node, gateway_region: region, gateway_unreachable: isCutOff }) {
  const place = [node != null && `Node ${node}`, region].filter(Boolean).join(" in ");
  return place && (isCutOff ? `${place}, which is unreachable` : place);
}

/** @param {AttemptView} it */
function attempt(it) {
  /** @type {Record<string, string | undefined>} */
  const outcomes = {
    in_flight: "In flight",
    completed: "Completed",
    not_executed: "Not executed",
    unknown: `Outcome unknown: ${cause(it)}`,
  };
  /** @type {(label: string, value: Maybe<string>) => Child} */
  const line = (label, value) => value && [h("br", {}), h("span.muted", {}, label), code(value)];
  return [
    outcomes[it.outcome] ?? it.outcome,
    line("Step ", it.step),
    line("Error ", it.error),
    line("Key ", it.upstream_key),
    line("Request ID ", it.request_id),
    line("Gateway ", it.gateway),
  ];
}

/** @param {AdminRecord} record */
function history(record) {
  /** @type {{at: string, tone: string, title: string, detail?: Child}[]} */
  const events = [];
  /** @type {(at: Maybe<string>, tone: string, title: string, detail?: Child) => void} */
  const add = (at, tone, title, detail) => {
    if (at) events.push({ at, tone, title, detail });
  };
  if (!record.timeline) add(record.first_granted_at, "accent", "Created");
  for (const it of record.timeline ?? []) {
    const run = record.attempt_runs?.find(({ last }) => it.attempt <= last);
    const { first = it.attempt, last = it.attempt } = run ?? {};
    const title = first < last ? `Attempts ${first} to ${last}` : `Attempt ${last}`;
    if (it.attempt === last) add(it.at, it.cause ? "warn" : "accent", title, attempt(it));
  }
  const decision = record.progress?.decision;
  if (decision) add(decision.at, "neutral", `Decided by ${decision.by}`, describeFinding(decision));
  add(record.indeterminate_since, "warn", "Became indeterminate", cause(record));
  const { found_at, last_at, result } = record.reconciler ?? {};
  add(found_at, "warn", "Found by a lookup");
  add(last_at, "neutral", "Looked up by the reconciler", LOOKUPS[result ?? ""]?.summary);
  for (const { at, verdict, by, forced, reason } of record.history) {
    const action = verdict === "released" ? "Released" : "Completed";
    add(at, forced ? "bad" : "neutral", `${action} by ${by}${forced ? " (forced)" : ""}`, reason);
  }
  for (const { at, revision, response } of record.revisions ?? []) {
    const isError = record.final_error && revision === record.revisions?.at(-1)?.revision;
    const title = revision ? "Response revised" : "Response stored";
    if (isError) add(at, "bad", "Error stored", "The work failed for good");
    else if (response.body_omitted) add(at, "warn", "Only the status stored", `${response.status}`);
    else add(at, "good", title, `Status ${response.status}`);
  }
  const pending = record.pending_approval;
  if (pending) add(pending.at, "accent", `Approval requested by ${pending.by}`, pending.reason);
  const items = events
    .sort((a, b) => Date.parse(a.at) - Date.parse(b.at))
    .map(({ at, tone, title, detail }) =>
      h(
        `li.${tone}`,
        {},
        h("strong", {}, title),
        h("p", {}, detail),
        h("small.muted", {}, utc(at)),
      ),
    );
  return h("ol.timeline", {}, items);
}
