// The actions that free a key: a release, and the approval or rejection of a request for one.

import * as api from "./api.js";
import { code, notice } from "./components.js";
import { Detour } from "./confirm.js";
import { h } from "./dom.js";
import { plural, utc } from "./format.js";
import { lookupRisk } from "./record-state.js";
import { OWN_KEYS, describeFinding } from "./repairs.js";

/** @typedef {import("./confirm.js").Action} Action */

const endOfGrace = (/** @type {AdminRecord} */ record) => record.releasable_at ?? "";
const isEarly = (/** @type {AdminRecord} */ record) => Date.parse(endOfGrace(record)) > api.now();

/** @type {(records: AdminRecord[]) => Action} */
export function release(records) {
  const early = records.filter(isEarly);
  return {
    verb: "Release",
    style: "danger",
    content: [
      h("p", {}, "Use this only if the request did not execute. The next retry will execute it."),
      partlyDone(records),
      records.some((it) => it.key_derived) &&
        h(
          "label.row",
          {},
          h("input", { type: "checkbox", name: "new_key" }),
          "Send the retry with a new upstream key, which the API cannot recognize as a duplicate",
        ),
      riskAcknowledgement(records),
      earlyWarning(early, false),
    ],
    // A lookup's risk has been acknowledged by now.
    change: (record, form) => [
      "resolve",
      {
        fence: record.fence,
        verdict: "released",
        force: ("force" in form && early.includes(record)) || Boolean(lookupRisk(record)),
        new_key: "new_key" in form || undefined,
        abandon: "abandon" in form || undefined,
      },
    ],
    verify: async (record) => {
      const current = await reread(record);
      const request = current.pending_approval;
      if (request && request.id !== record.pending_approval?.id)
        throw new Detour(`${request.by} has just requested this.`, approve([current]), current);
    },
  };
}

/** @type {(records: AdminRecord[]) => Action} */
export function approve(records) {
  const releases = records.filter((it) => it.pending_approval?.action === "release");
  const early = releases.filter(
    (it) => it.pending_approval?.force && isEarly(it) && !lookupRisk(it),
  );
  return {
    verb: "Approve",
    style: "danger",
    content: [
      h("p", {}, "Once you approve, the next retry will execute."),
      approvalRequests(records),
      riskAcknowledgement(records),
      earlyWarning(early, true),
    ],
    change: (record) => {
      const { fence, pending_approval: request } = record;
      const { id: approves, action, force, new_key, abandon, finding } = request ?? {};
      if (action === "forget") return [action, { approves, fence }];
      if (action === "resume") return [action, { approves, force }];
      if (action === "decide")
        return [action, { approves, fence, ...finding, process_ended: true }];
      // The form has made the approver accept either risk.
      const forces = early.includes(record) || Boolean(lookupRisk(record));
      return ["resolve", { approves, fence, verdict: "released", force: forces, new_key, abandon }];
    },
    verify: async (record) => {
      const { action, force } = record.pending_approval ?? {};
      if (action === "correct")
        throw new Error("To approve a correction, apply its file with `oncegate records resolve`.");
      if (action === "release" && !force && (lookupRisk(record) || isEarly(record))) {
        const wait = lookupRisk(record) ? "" : `, or approve it after ${utc(endOfGrace(record))}`;
        const text = `This request is not forced. Reject it and request a forced release${wait}.`;
        throw new Detour(text, reject([record]), record);
      }
      await reread(record);
    },
  };
}

/** @type {(records: AdminRecord[]) => Action} */
export function reject(records) {
  return {
    verb: "Reject",
    style: "primary",
    content: [
      h("p", {}, "This removes the request and leaves the record as it is."),
      approvalRequests(records),
    ],
    change: ({ pending_approval }) => ["reject", { rejects: pending_approval?.id }],
  };
}

/**
 * The record as it is now. The reconciler may have got an answer while the dialog was open.
 * @param {AdminRecord} record
 */
async function reread(record) {
  const current = await api.record({ record: record.record });
  const risk = lookupRisk(current);
  if (risk && risk !== lookupRisk(record))
    throw new Error(`${risk.title} Close this dialog and review it.`);
  return current;
}

/** @type {(label: string, records: AdminRecord[]) => Element} */
const keyList = (label, records) =>
  h(
    "ul.keys",
    { tabindex: 0, "aria-label": label },
    records.map((it) => h("li", {}, code(it.key))),
  );

/** @type {(early: AdminRecord[], required: boolean) => Child} */
function earlyWarning(early, required) {
  const ends = early.map(endOfGrace).sort().reverse();
  return (
    early.length > 0 &&
    notice(
      "warn",
      `${plural(early.length, "request")} may still be executing until ${utc(ends[0])}.`,
      keyList("Early requests", early),
      h(
        "label.row",
        {},
        h("input", { type: "checkbox", name: "force", required }),
        "Force the release and risk a second execution",
      ),
    )
  );
}

/**
 * The form cannot be submitted until its box is checked.
 * @param {AdminRecord[]} records
 */
function riskAcknowledgement(records) {
  const risks = [...Map.groupBy(records, lookupRisk)].flatMap(([risk, affected]) =>
    risk
      ? [
          h("p", {}, h("strong", {}, risk.title)),
          records.length > 1 && keyList(risk.summary, affected),
        ]
      : [],
  );
  const box = h("input", { type: "checkbox", required: true });
  return (
    risks.length > 0 &&
    notice("bad", risks, h("label.row", {}, box, "I understand that this release may pay twice"))
  );
}

/** @param {AdminRecord[]} records */
function partlyDone(records) {
  const { length } = records.filter((it) => it.progress?.stays_queued);
  const text = " Such a request stays unfinished until its client's retry has finished it.";
  const box = h("input", { type: "checkbox", name: "abandon" });
  return (
    length > 0 &&
    notice(
      "warn",
      h("p", {}, h("strong", {}, `${plural(length, "request")} may be partly done.`), text),
      h("label.row", {}, box, "Abandon it: I have closed its journal and undone its steps"),
      h("p", {}, OWN_KEYS),
    )
  );
}

/** @param {AdminRecord[]} records */
export function approvalRequests(records) {
  const texts = records.flatMap(({ key, pending_approval: it }) =>
    it
      ? `${it.by} requests approval to ${it.force ? "force-" : ""}${it.action}` +
        `${it.finding ? ` for ${key} that ${describeFinding(it.finding)}` : ""}` +
        `${it.abandon ? " and abandon its steps" : ""}` +
        `${it.new_key ? " with a new upstream key" : ""}: ${it.reason}`
      : [],
  );
  return [...new Set(texts)].map((text) => notice("accent", text));
}
