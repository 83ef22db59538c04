// The last minute's traffic of each operation.

import { card, cells, code, notice, table } from "./components.js";
import { h } from "./dom.js";
import { integer, percent, sum } from "./format.js";

export const COUNT_COLUMNS = [
  "Executed",
  "Replayed",
  "Released",
  "Passed",
  "Unprotected",
  "Errors",
];

/** @param {Record<string, number>} counts */
const total = (counts) => sum(Object.values(counts));

/** @param {OperationStats} stats */
export const requestCount = ({ requests = {}, errors = {}, passed_errors: both = 0 }) =>
  total(requests) + Math.max(0, total(errors) - both);

/** @param {Stats} stats */
export const incompleteNotice = ({ operations_complete: isComplete }) =>
  !isComplete &&
  notice(
    "neutral",
    "A process has started or stopped within the last minute, so these figures may be incomplete.",
  );

/** @type {(stats: OperationStats) => Child[]} The values of `COUNT_COLUMNS`. */
export function counts(stats) {
  const { requests = {}, errors = {}, unprotected = 0 } = stats;
  // The server counts unprotected requests among those that passed.
  const passed = Math.max(0, (requests.passed ?? 0) - unprotected);
  /** @param {number | undefined} count */
  const plain = (count) => (count ? integer(count) : h("span.muted", {}, 0));
  /** @type {(tone: string, count: number) => Child} */
  const withShare = (tone, count) =>
    count ? h(`span.toned.${tone}`, {}, `${integer(count)} (${share(count, stats)})`) : plain(0);
  return [
    ...[requests.executed, requests.replayed, requests.released, passed].map(plain),
    withShare("warn", unprotected),
    withShare("bad", total(errors)),
  ];
}

/**
 * A slow request enters the two counts at different times, so the share needs a limit.
 * @type {(count: number, stats: OperationStats) => string}
 */
export const share = (count, stats) => percent(count, Math.max(count, requestCount(stats)));

/** @param {OperationStats} stats */
export const errorCodes = ({ errors = {} }) =>
  Object.entries(errors)
    .sort(([, a], [, b]) => b - a)
    .map(([problem, times]) => h("span", {}, code(problem), h("span.muted", {}, integer(times))));

/** @type {(stats: Stats, limit: number) => Element} */
export function trafficCard(all, limit) {
  const active = Object.entries(all.operations)
    .filter(([, stats]) => requestCount(stats) > 0)
    .sort(([, a], [, b]) => requestCount(b) - requestCount(a));
  const rows = active.slice(0, limit).map(([name, stats]) => {
    const label = name || h("span.muted", {}, "All other routes");
    const codes = h("div.row", {}, errorCodes(stats));
    return h("tr", { "data-key": name }, cells([label, ...counts(stats), codes]));
  });
  const columns = ["Operation", ...COUNT_COLUMNS, "Error codes"];
  return card(
    "Traffic by operation",
    [
      h("small", {}, "Requests in the last minute"),
      active.length > limit && h("a", { href: "#/operations" }, `All ${active.length}`),
    ],
    incompleteNotice(all),
    rows.length
      ? h("div.traffic", {}, table("Traffic by operation", columns, rows))
      : h("p.muted", {}, "No requests."),
  );
}
