// The actions that change records, for one record or many.

import * as api from "./api.js";
import { block, code, field, input, notice, openDialog, toast } from "./components.js";
import { h, patch, withValues } from "./dom.js";
import { message, plural, utc } from "./format.js";
import { LOOKUPS, mayBePending } from "./record-state.js";
import { draft, encode, httpText, placeholders } from "./template.js";

const CONCURRENCY = 4;

/**
 * @typedef {Record<string, string>} Form
 * @typedef {[endpoint: string, body: object]} Change
 * @typedef {object} Action
 * @property {string} verb
 * @property {string} style
 * @property {Child} content
 * @property {(record: AdminRecord, form: Form) => Change} change Throws if the form is invalid.
 * @property {(record: AdminRecord, form: Form) => string} [preview]
 * @property {(record: AdminRecord) => Promise<void>} [verify] Throws to leave the record unchanged.
 */

/**
 * The buttons for the actions that apply to `records`.
 * @type {(context: PageContext, records: AdminRecord[]) => Child}
 */
export function actionButtons(context, records) {
  if (context.admin.role !== "operator")
    return h("span.muted", {}, "Viewers cannot change records");
  const tenants = context.admin.operator_tenants;
  const foreign = tenants && records.find((it) => !tenants.includes(it.tenant));
  if (foreign) return h("span.muted", {}, `You cannot change records of ${foreign.tenant}`);
  /** @type {(label: string, action: typeof release, on: AdminRecord[], key?: string) => Element} */
  const button = (label, action, on, key) =>
    h(
      "button",
      {
        "data-key": label,
        "aria-keyshortcuts": key,
        disabled: on.length === 0,
        onclick: () => confirm(action(on), on, context.refresh),
      },
      label,
    );
  const pending = records.filter((it) => it.pending_approval);
  const others = pending.filter((it) => it.pending_approval?.by !== context.admin.name);
  // Repeating a pending action would approve it without showing the request.
  const rest = records.filter((it) => !it.pending_approval);
  return [
    pending.length > 0 && [
      button("Approve…", approve, others, "a"),
      button("Reject…", reject, pending),
    ],
    records.every((it) => it.state === "indeterminate") && [
      records.length === 1 && records[0].reconciler && lookUpButton(context, records[0]),
      button("Complete…", complete, records, "c"),
      button(rest.some(mayBePending) ? "Release anyway…" : "Release…", release, rest, "r"),
    ],
    rest[0]?.state === "completed" && button("Forget…", forget, rest),
  ];
}

/** @type {(context: PageContext, record: AdminRecord) => Element} */
function lookUpButton(context, record) {
  /** @param {LookupVerdict} response */
  const describe = ({ result, error }) =>
    result === "completed" || result === "released"
      ? `The lookup ${result} the record`
      : [LOOKUPS[result]?.summary ?? result, error].filter(Boolean).join(": ");
  const onclick = async () => {
    toast("Asking the API…");
    toast(await api.lookUp(record.record).then(describe, message));
    context.refresh();
  };
  return h("button", { "data-key": "lookup", onclick }, "Look up now");
}

/** @type {(records: AdminRecord[]) => Action} */
function complete(records) {
  const names = [...placeholders(records[0]).keys()].map((name) => [" ", code(`{{${name}}}`)]);
  /** @type {(record: AdminRecord, form: Form) => ResponseView} */
  const response = (record, form) => encode(draft(form, record));
  return {
    verb: "Complete",
    style: "primary",
    content: [
      h("p", {}, "Use this if the request executed. Every retry will receive this response."),
      h(
        "div.response-head",
        {},
        field(
          "Status",
          input("status", "201", { type: "number", min: 200, max: 599, required: true }),
        ),
        field(
          "Headers, one per line",
          h(
            "textarea",
            { name: "headers", rows: 2, spellcheck: "false" },
            "Content-Type: application/json",
          ),
        ),
      ),
      field("Body", h("textarea", { name: "body", rows: 3, spellcheck: "false", autofocus: true })),
      h("small.muted", {}, "Insert a record's own values with", names),
    ],
    change: (record, form) => [
      "resolve",
      { fence: record.fence, verdict: "completed", response: response(record, form) },
    ],
    preview: (record, form) => httpText(response(record, form)),
  };
}

/** @type {(records: AdminRecord[]) => Action} */
function release(records) {
  const early = records
    .map((it) => it.releasable_at ?? "")
    .filter((at) => Date.parse(at) > api.now())
    .sort()
    .reverse();
  return {
    verb: "Release",
    style: "danger",
    content: [
      h("p", {}, "Use this only if the request did not execute. The next retry will execute it."),
      records.some((it) => it.key_derived) &&
        h(
          "label.row",
          {},
          h("input", { type: "checkbox", name: "new_key" }),
          "Send the retry with a new upstream key, which the API cannot recognize as a duplicate",
        ),
      pendingAcknowledgement(records),
      early.length > 0 &&
        notice(
          "warn",
          `${plural(early.length, "request")} may still be executing until ${utc(early[0])}.`,
          h(
            "label.row",
            {},
            h("input", { type: "checkbox", name: "force" }),
            "Force the release and risk a second execution",
          ),
        ),
    ],
    // A record that may be pending has been acknowledged by now.
    change: (record, form) => [
      "resolve",
      {
        fence: record.fence,
        verdict: "released",
        force: "force" in form || mayBePending(record),
        new_key: "new_key" in form || undefined,
      },
    ],
    verify: refuseIfNewlyPending,
  };
}

/**
 * The form cannot be submitted until its box is checked.
 * @param {AdminRecord[]} records
 */
function pendingAcknowledgement(records) {
  const pending = records.filter(mayBePending);
  const keys = pending.map((it) => h("li", {}, code(it.key)));
  return (
    pending.length > 0 &&
    notice(
      "bad",
      h("strong", {}, `${plural(pending.length, "request")} may still be pending at the API.`),
      records.length > 1 && h("ul.keys", { tabindex: 0, "aria-label": "Pending requests" }, keys),
      h(
        "label.row",
        {},
        h("input", { type: "checkbox", required: true }),
        "I understand that this release may pay twice",
      ),
    )
  );
}

/**
 * The reconciler may have got an answer while the dialog was open.
 * @param {AdminRecord} record
 */
async function refuseIfNewlyPending(record) {
  if (!record.reconciler || mayBePending(record)) return;
  if (mayBePending(await api.record({ record: record.record })))
    throw new Error("The API now reports that it may be pending. Close this dialog and review it.");
}

/** @type {(records: AdminRecord[]) => Action} */
function approve(records) {
  return {
    verb: "Approve",
    style: "danger",
    content: [
      h("p", {}, "Once you approve, the next retry will execute."),
      approvalRequests(records),
      pendingAcknowledgement(records),
    ],
    change: ({ fence, pending_approval: request }) =>
      request?.action === "forget"
        ? ["forget", { fence }]
        : [
            "resolve",
            { fence, verdict: "released", force: request?.force, new_key: request?.new_key },
          ],
    verify: async (record) => {
      if (record.pending_approval?.action === "correct")
        throw new Error("To approve a correction, apply its file with `oncegate records resolve`.");
      await refuseIfNewlyPending(record);
    },
  };
}

/** @type {(records: AdminRecord[]) => Action} */
function reject(records) {
  const content = [
    h("p", {}, "This removes the request and leaves the record as it is."),
    approvalRequests(records),
  ];
  return { verb: "Reject", style: "primary", content, change: () => ["reject", {}] };
}

/** @type {() => Action} */
function forget() {
  const content = h(
    "p",
    {},
    "This deletes the stored response. The next retry will execute again.",
  );
  return { verb: "Forget", style: "danger", content, change: ({ fence }) => ["forget", { fence }] };
}

/** @param {AdminRecord[]} records */
export function approvalRequests(records) {
  const texts = records.flatMap(({ pending_approval: it }) =>
    it
      ? `${it.by} requests approval to ${it.force ? "force-" : ""}${it.action}` +
        `${it.new_key ? " with a new upstream key" : ""}: ${it.reason}`
      : [],
  );
  return [...new Set(texts)].map((text) => notice("accent", text));
}

/**
 * Asks for a reason and applies the action. Records that fail stay in the dialog for another try.
 * @type {(action: Action, records: AdminRecord[], refresh: () => void) => void}
 */
function confirm(action, records, refresh) {
  const [preview, result] = [h("div"), h("div")];
  const closed = new AbortController();
  const label = () => `${action.verb} ${plural(records.length, "record")}`;
  const submit = h(`button.${action.style}`, {}, label());
  const oninput = withValues((form) => {
    try {
      patch(
        preview,
        action.preview && [
          h("small.muted", {}, `Preview for ${records[0].key}`),
          block(action.preview(records[0], form)),
        ],
      );
    } catch (error) {
      patch(preview, h("small.muted", {}, message(error)));
    }
  });
  const onsubmit = withValues(async (form) => {
    submit.toggleAttribute("disabled", true);
    try {
      const failures = await applyAll(action, records, form, result, closed.signal);
      records = [...failures.keys()];
      const items = [...failures].map(([{ key }, why]) => h("li", {}, code(key), ": ", why));
      patch(
        result,
        notice(
          "bad",
          `${plural(records.length, "record")} failed`,
          h("ul.keys", { tabindex: 0 }, items),
        ),
      );
      if (records.length === 0) dialog.close();
      refresh();
    } catch (error) {
      patch(result, notice("bad", message(error)));
    }
    submit.toggleAttribute("disabled", false);
    patch(submit, label());
  });
  const keys = records.map((it) =>
    h("li", {}, code(it.key), h("span.muted", {}, ` ${it.tenant} · ${it.operation}`)),
  );
  const dialog = openDialog(
    label(),
    h(
      "form.stack",
      { onsubmit, oninput },
      h("ul.keys", { tabindex: 0, "aria-label": "Affected records" }, keys),
      action.content,
      preview,
      field(
        "Reason, recorded with your name",
        input("reason", "", { required: true, maxlength: 500, autofocus: true }),
      ),
      result,
      h(
        "footer.row",
        {},
        h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
        submit,
      ),
    ),
  );
  dialog.addEventListener("close", () => closed.abort());
}

/**
 * Validates every change before it sends the first, and returns the failures.
 * @param {Action} action
 * @param {AdminRecord[]} records
 * @param {Form} form
 * @param {Element} progress
 * @param {AbortSignal} cancelled Stops further changes.
 */
async function applyAll(action, records, form, progress, cancelled) {
  const queue = records.map((record) => ({ record, change: action.change(record, form) })).values();
  /** @type {Map<AdminRecord, string>} */
  const failures = new Map();
  /** @type {string[]} */
  const outcomes = [];
  const work = async () => {
    for (const { record, change } of queue) {
      if (cancelled.aborted) return;
      patch(
        progress,
        h("progress", { max: records.length, value: outcomes.length, "aria-label": "Progress" }),
      );
      try {
        const [endpoint, body] = change;
        await action.verify?.(record);
        const { state } = await api.changeRecord(endpoint, {
          ...body,
          record: record.record,
          reason: form.reason,
        });
        outcomes.push(state === "pending_approval" ? "awaiting a second approval" : state);
      } catch (error) {
        failures.set(record, message(error));
        outcomes.push("failed");
      }
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  const groups = [...Map.groupBy(outcomes, (outcome) => outcome)];
  toast(groups.map(([outcome, { length }]) => `${plural(length, "record")} ${outcome}`).join(", "));
  return failures;
}
