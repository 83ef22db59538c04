// The actions that change records, for one record or many.

import * as api from "./api.js";
import { code, field, input, notice, toast } from "./components.js";
import { confirm } from "./confirm.js";
import { find, h } from "./dom.js";
import { message, plural } from "./format.js";
import { LOOKUPS, lookupRisk } from "./record-state.js";
import { approve, reject, release } from "./release.js";
import { abandon, pause, resume } from "./repairs.js";
import { draft, encode, httpText, placeholders } from "./template.js";

/** @typedef {import("./confirm.js").Action} Action */
/** @typedef {import("./confirm.js").Form} Form */
/** @typedef {(records: AdminRecord[]) => Action | Promise<Action>} ActionOn */

/** What Complete proposes for a route that no running process has seen succeed. */
const CREATED = 201;

/** How long Complete waits to learn a route's usual status. */
const USUAL_STATUS_TIMEOUT_MS = 3000;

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
  /** @type {(label: string, action: ActionOn, on: AdminRecord[], key?: string) => Element} */
  const button = (label, action, on, key) =>
    h(
      "button",
      {
        "data-key": label,
        "aria-keyshortcuts": key,
        disabled: on.length === 0,
        onclick: async () => {
          const chosen = await action(on);
          // The user may have clicked again, or left the page, in the meantime.
          if (context.isOpen() && !find("dialog")) confirm(chosen, on, context.refresh);
        },
      },
      label,
    );
  const pending = records.filter((it) => it.pending_approval);
  const others = pending.filter((it) => it.pending_approval?.by !== context.admin.name);
  // A pending action can only be approved or rejected.
  const rest = records.filter((it) => !it.pending_approval);
  const unfinished = rest.filter((it) => it.progress?.can_resume);
  const running = unfinished.filter((it) => it.resumable || it.state === "claimed");
  return [
    pending.length > 0 && [
      button("Approve…", approve, others, "a"),
      button("Reject…", reject, pending),
    ],
    unfinished.length > 0 && button("Resume now…", resume, unfinished),
    running.length > 0 && button("Pause…", pause, running),
    records.every((it) => it.state === "indeterminate") && [
      records.length === 1 && records[0].reconciler && lookUpButton(context, records[0]),
      button("Complete…", complete, records, "c"),
      button(rest.some(lookupRisk) ? "Release anyway…" : "Release…", release, rest, "r"),
    ],
    rest[0]?.next?.reason === "rejected" && button("Abandon…", abandon, rest),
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

/**
 * The status with which the record's route most often succeeds. An admin who is limited to tenants
 * cannot read the statistics.
 * @type {(record: AdminRecord) => Promise<Maybe<number>>}
 */
function usualStatus({ operation }) {
  if (!operation) return Promise.resolve(null);
  const status = api.advice({ operation }).then(
    ({ routes }) => routes?.[0]?.usual_status,
    () => null,
  );
  const timeout = new Promise((resolve) => setTimeout(resolve, USUAL_STATUS_TIMEOUT_MS));
  return Promise.race([status, timeout.then(() => null)]);
}

/** @type {(records: AdminRecord[]) => Promise<Action>} */
async function complete(records) {
  const usual = await usualStatus(records[0]);
  const status = String(usual ?? CREATED);
  const names = [...placeholders(records[0]).keys()].map((name) => [" ", code(`{{${name}}}`)]);
  /** @type {(record: AdminRecord, form: Form) => ResponseView} */
  const response = (record, form) => encode(draft(form, record));
  return {
    verb: "Complete",
    style: "primary",
    content: [
      h("p", {}, "Use this if the request executed. Every retry will receive this response."),
      records.some((it) => it.journal) &&
        notice(
          "warn",
          "The remaining steps will not run. Close the journal in the application first, so " +
            "that a handler that is still running starts none.",
        ),
      severalRoutes(records),
      unprovenSenders(records),
      h(
        "div.response-head",
        {},
        field(
          "Status",
          input("status", status, { type: "number", min: 200, max: 599, required: true }),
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
      usual && h("small.muted", {}, `${records[0].operation} usually answers ${usual}.`),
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

/**
 * A refund's client would misread the response of a payment.
 * @param {AdminRecord[]} records
 */
function severalRoutes(records) {
  const routes = [...Map.groupBy(records, (it) => it.operation)].map(([operation, { length }]) =>
    h("li", {}, code(operation), h("span.muted", {}, ` ${plural(length, "record")}`)),
  );
  return (
    routes.length > 1 &&
    notice(
      "warn",
      h("strong", {}, `This one response goes to ${routes.length} routes. `),
      "Unless their clients expect the same response, complete one route at a time.",
      h("ul.keys", { tabindex: 0, "aria-label": "Routes" }, routes),
    )
  );
}

/** @param {AdminRecord[]} records */
function unprovenSenders(records) {
  const unproven = records.filter((it) => it.sender_unproven);
  const keys = unproven.map((it) => h("li", {}, code(it.key)));
  return (
    unproven.length > 0 &&
    notice(
      "warn",
      h("strong", {}, `A stranger may have sent ${plural(unproven.length, "key")} first.`),
      h(
        "p",
        {},
        "Only the status will be stored, without the headers and the body. ",
        code("oncegate records import"),
        " gives the whole response to the owner.",
      ),
      records.length > 1 && h("ul.keys", { tabindex: 0, "aria-label": "Shared keys" }, keys),
    )
  );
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
