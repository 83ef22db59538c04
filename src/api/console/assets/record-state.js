// Says in plain words what a record's state and the reconciler's lookups mean.

import { h } from "./dom.js";
import { withQuery } from "./format.js";

/** @type {Record<string, {tone: string, outcome: string, effect: string} | undefined>} */
const STATES = {
  claimed: { tone: "accent", outcome: "In progress", effect: "The request is in flight." },
  claimable: {
    tone: "accent",
    outcome: "Claimable",
    effect: "The request may have executed. The next retry takes over.",
  },
  indeterminate: {
    tone: "warn",
    outcome: "Indeterminate",
    effect: "Retries are blocked. Check upstream whether the request executed.",
  },
  completed: {
    tone: "good",
    outcome: "Executed",
    effect: "The outcome is stored. Retries do not execute.",
  },
  released: {
    tone: "neutral",
    outcome: "Declared not executed",
    effect: "The next retry executes.",
  },
  forgotten: {
    tone: "neutral",
    outcome: "Response deleted",
    effect: "The key will be free in a few seconds.",
  },
};

const FINAL_ERROR = {
  tone: "bad",
  outcome: "Failed with an error",
  effect: "The work failed for good. Later runs raise that error again, and do not execute.",
};

const NO_RESPONSE = {
  tone: "warn",
  outcome: "Executed. A retry gets 409",
  effect: "Its response was not kept. A retry does not execute, and gets 409 with its status.",
};

/** Whether a lookup or an operator has completed the record with nothing but a status. */
export const hasOnlyStatus = (/** @type {AdminRecord} */ { by_operator, revisions }) =>
  by_operator && revisions?.at(-1)?.response.body_omitted;

export function stateOf(/** @type {AdminRecord} */ record) {
  if (record.final_error) return FINAL_ERROR;
  return hasOnlyStatus(record) ? NO_RESPONSE : STATES[record.state];
}

/** @type {Record<string, {summary: string, meaning: string} | undefined>} */
export const LOOKUPS = {
  not_found: { summary: "Not found", meaning: "The API does not know this request." },
  unproven: {
    summary: "Not found, unproven",
    meaning: "The API did not find this request, but that does not prove that it did not execute.",
  },
  inconclusive: {
    summary: "Inconclusive",
    meaning: "The API's answer meant neither found nor not found, as for a pending payment.",
  },
  ambiguous: {
    summary: "Found, but whose?",
    meaning: "The API has an outcome with this request's values, but it may be another request's.",
  },
  declined: {
    summary: "Declined",
    meaning: "The API reports a decline. It is stored once the request can no longer be running.",
  },
  error: { summary: "Lookup failed", meaning: "The API gave no usable answer." },
  skipped: {
    summary: "Lookup skipped",
    meaning: "No lookup could be sent for this request. The shard leader's log says why.",
  },
};

/** @typedef {{summary: string, title: string, advice: string}} Risk */

/** @type {Risk} */
const CHARGED = {
  summary: "Found, but whose?",
  title: "A lookup has found a charge for this order. A release could pay twice.",
  advice:
    "It may be that of this request or of another, so you must decide. Check upstream, and " +
    "complete the record if the charge is this request's.",
};

/** @type {Risk} */
const PENDING = {
  summary: "May be pending",
  title: "This request may still be pending. A release could pay twice.",
  advice:
    "The API's latest answer was no outcome yet. Wait for the reconciler, or check upstream " +
    "before you decide.",
};

/**
 * Why the lookups make a release unsafe, if they do. Every banner and dialog says this.
 * @type {(record: AdminRecord) => Risk | undefined}
 */
export function lookupRisk({ state, reconciler }) {
  if (state !== "indeterminate" || !reconciler?.may_be_pending) return undefined;
  // The reconciler is about to store a decline by itself.
  if (reconciler.result === "declined") return PENDING;
  return reconciler.found_at || reconciler.result === "ambiguous" ? CHARGED : PENDING;
}

/** The result of the last lookup, if there was one. */
export function lookupSummary(/** @type {AdminRecord} */ record) {
  const result = record.reconciler?.result;
  return lookupRisk(record)?.summary ?? (result && (LOOKUPS[result]?.summary ?? result));
}

/** @type {(id: string, content: Child) => Element} */
export const recordLink = (id, content) =>
  h("a", { href: withQuery("#/record", { record: id }) }, content);
