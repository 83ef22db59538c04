// The dialog that confirms an action, and applies it to one record or many.

import * as api from "./api.js";
import { block, code, field, input, notice, openDialog, toast } from "./components.js";
import { h, patch, withValues } from "./dom.js";
import { message, plural } from "./format.js";

const CONCURRENCY = 4;

/** Unlike `maxlength`, a pattern counts characters as the server does, and cuts no pasted text. */
const REASON_RULE = { pattern: ".{1,500}", title: "Up to 500 characters" };

/**
 * @typedef {Record<string, string>} Form
 * @typedef {[endpoint: string, body: object]} Change
 * @typedef {object} Action
 * @property {string} verb
 * @property {string} [label] Replaces the verb and the number of records.
 * @property {string} style
 * @property {Child} content
 * @property {(record: AdminRecord, form: Form) => Change} change Throws if the form is invalid.
 * @property {(record: AdminRecord, form: Form) => string} [preview]
 * @property {(record: AdminRecord) => Promise<void>} [verify] Throws to leave the record unchanged.
 */

/** A refusal after which another action on the record is the next step. */
export class Detour extends Error {
  /**
   * @param {string} text
   * @param {Action} action
   * @param {AdminRecord} record
   */
  constructor(text, action, record) {
    super(text);
    this.action = action;
    this.record = record;
  }
}

/**
 * Asks for a reason and applies the action. Records that fail stay in the dialog for another try.
 * @type {(action: Action, records: AdminRecord[], refresh: () => void) => void}
 */
export function confirm(action, records, refresh) {
  const [preview, result] = [h("div"), h("div")];
  const closed = new AbortController();
  const label = () => action.label ?? `${action.verb} ${plural(records.length, "record")}`;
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
  /** @param {unknown} error */
  const explain = (error) => {
    if (!(error instanceof Detour)) return message(error);
    const onclick = () => {
      dialog.addEventListener("close", () => confirm(error.action, [error.record], refresh));
      dialog.close();
    };
    return [error.message, " ", h("button", { type: "button", onclick }, `${error.action.verb}…`)];
  };
  const onsubmit = withValues(async (form) => {
    submit.toggleAttribute("disabled", true);
    try {
      const failures = await applyAll(action, records, form, result, closed.signal);
      records = [...failures.keys()];
      const items = [...failures].map(([it, why]) => h("li", {}, code(it.key), ": ", explain(why)));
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
  const dialog = openDialog(
    label(),
    h(
      "form.stack",
      { onsubmit, oninput },
      h("ul.keys", { tabindex: 0, "aria-label": "Affected records" }, records.map(affected)),
      action.content,
      preview,
      field(
        "Reason, recorded with your name",
        input("reason", "", { ...REASON_RULE, required: true, autofocus: true }),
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

/** @param {AdminRecord} record An operator knows it by its references, such as an order number. */
function affected({ key, references, tenant, operation }) {
  const values = Object.entries(references ?? {}).map(([name, value]) => [
    h("strong", { title: name }, value),
    " ",
  ]);
  return h("li", {}, values, code(key), h("span.muted", {}, ` ${tenant} · ${operation}`));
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
  /** @type {Map<AdminRecord, unknown>} */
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
        const { state, next } = await api.changeRecord(endpoint, {
          ...body,
          record: record.record,
          reason: form.reason,
        });
        const rest = next ? ` (next: ${next.actor}, ${next.reason.replaceAll("_", " ")})` : "";
        outcomes.push(state === "pending_approval" ? "awaiting a second approval" : state + rest);
      } catch (error) {
        failures.set(record, error);
        outcomes.push("failed");
      }
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  const groups = [...Map.groupBy(outcomes, (outcome) => outcome)];
  toast(groups.map(([outcome, { length }]) => `${plural(length, "record")} ${outcome}`).join(", "));
  return failures;
}
