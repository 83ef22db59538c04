// Looks up one record and shows its request, responses and history.

import * as api from "../api.js";
import {
  ago,
  badge,
  block,
  card,
  code,
  empty,
  facts,
  field,
  iconButton,
  input,
  notice,
  pageHeader,
  toast,
} from "../components.js";
import { actionButtons, approvalRequests } from "../dialogs.js";
import { h, withValues } from "../dom.js";
import { cause, message, utc, withQuery } from "../format.js";
import { httpText } from "../template.js";

/** @type {Record<string, [tone: string, effect: string]>} */
const STATES = {
  claimed: ["accent", "The request is in flight."],
  claimable: ["accent", "The lease has ended. The next retry takes over."],
  indeterminate: ["warn", "Retries are blocked. Check upstream whether the request executed."],
  completed: ["good", "The outcome is stored. Retries do not execute."],
  released: ["neutral", "The next retry executes."],
  forgotten: ["neutral", "The key will be free in a few seconds."],
};

/** @type {(context: PageContext) => PageLoader} */
export const recordPage = (context) => async () => {
  const { params } = context;
  let result = () =>
    empty("search", "Find any key", "See its state, its stored response and who resolved it.");
  if (params.record || params.key) {
    try {
      const record = await api.record(params);
      return () => details(context, record);
    } catch (error) {
      if (api.hasStatus(error, 400) || api.hasStatus(error, 403))
        result = () => notice("bad", message(error));
      else if (!api.hasStatus(error, 404)) throw error;
      else
        result = () =>
          empty(
            "search",
            "No record of this key",
            "It was never used in this scope, was released, or has expired.",
          );
    }
  }
  const { operations } = await api.operations();
  return () => [
    pageHeader("Records", "Look up a record by its idempotency key"),
    search({ tenant: context.admin.tenants?.[0] ?? "", ...params }, operations),
    h("div.card", {}, result()),
  ];
};

/** @type {(params: Record<string, string>, operations: Operation[]) => Element} */
function search(params, operations) {
  const names = operations.filter((it) => it.name).map((it) => h("option", { value: it.name }));
  return h(
    "form.filters",
    {
      role: "search",
      onsubmit: withValues((values) => (location.hash = withQuery("#/record", values))),
    },
    field("Tenant", input("tenant", params.tenant, { required: true, "aria-keyshortcuts": "/" })),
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

/** @type {(context: PageContext, record: KeyRecord) => Child} */
function details(context, record) {
  const [tone, effect] = STATES[record.state] ?? ["neutral", ""];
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
    "Release allowed": record.releasable_at && ago(record.releasable_at),
    "Approval expires": record.pending_approval && ago(record.pending_approval.expires_at),
    Expires: record.revisions && (record.retain_until ? ago(record.retain_until) : "Never"),
    "Log ID": copyable(record.log_id),
    "Record ID": copyable(record.record),
  });
  return [
    pageHeader(
      code(record.key),
      [badge(tone, record.state), " ", effect],
      actionButtons(context, [record]),
    ),
    approvalRequests([record]),
    h(
      "div.columns",
      {},
      h("div.stack", {}, card("Request", null, request(record)), responses),
      h("div.stack", {}, card("History", null, history(record)), card("Record", null, state)),
    ),
  ];
}

/** @param {KeyRecord} record */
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
  });
}

/** @param {string} [value] */
function copyable(value) {
  if (!value) return null;
  const copy = () =>
    navigator.clipboard
      .writeText(value)
      .then(() => "Copied", message)
      .then(toast);
  return h("span.copyable", {}, code(value), isSecureContext && iconButton("copy", "Copy", copy));
}

/** @param {KeyRecord} record */
function history(record) {
  /** @type {{at: string, tone: string, title: string, detail?: string}[]} */
  const events = [];
  /** @type {(at: string | undefined, tone: string, title: string, detail?: string) => void} */
  const add = (at, tone, title, detail) => {
    if (at) events.push({ at, tone, title, detail });
  };
  add(record.first_granted_at, "accent", record.attempts === 0 ? "Created" : "Claimed");
  if (Number(record.attempts) > 1)
    add(record.granted_at, "accent", `Attempt ${record.attempts} took over`);
  add(record.indeterminate_since, "warn", "Became indeterminate", cause(record));
  for (const { at, verdict, by, forced, reason } of record.history) {
    const action = verdict === "released" ? "Released" : "Completed";
    add(at, forced ? "bad" : "neutral", `${action} by ${by}${forced ? " (forced)" : ""}`, reason);
  }
  for (const { at, revision, response } of record.revisions ?? []) {
    add(at, "good", revision ? "Response revised" : "Response stored", `Status ${response.status}`);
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
