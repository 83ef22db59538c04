// The last minute's traffic of each operation.

import { card, cells, code, table } from "./components.js";
import { h } from "./dom.js";
import { integer, percent, sum } from "./format.js";

const COLUMNS = [
  "Operation",
  "Executed",
  "Replayed",
  "Released",
  "Passed",
  "Errors",
  "Error codes",
];

/** @param {Record<string, number>} counts */
const total = (counts) => sum(Object.values(counts));

/** @type {(stats: Stats, limit?: number) => Element} */
export function trafficCard({ operations }, limit = Infinity) {
  const active = Object.entries(operations)
    .map(([name, { requests = {}, errors = {} }]) => ({
      name,
      requests,
      errors,
      count: total(requests) + total(errors),
    }))
    .filter((it) => it.count > 0)
    .sort((a, b) => b.count - a.count);
  const rows = active.slice(0, limit).map(({ name, requests, errors, count }) => {
    const counts = ["executed", "replayed", "released", "passed"].map((outcome) =>
      requests[outcome] ? integer(requests[outcome]) : h("span.muted", {}, 0),
    );
    const failed = total(errors);
    const codes = Object.entries(errors)
      .sort(([, a], [, b]) => b - a)
      .map(([problem, times]) => h("span", {}, code(problem), h("span.muted", {}, integer(times))));
    return h(
      "tr",
      { "data-key": name },
      cells([
        name || h("span.muted", {}, "All other routes"),
        ...counts,
        failed
          ? h("span.toned.bad", {}, `${integer(failed)} (${percent(failed, count)})`)
          : h("span.muted", {}, 0),
        h("div.row", {}, codes),
      ]),
    );
  });
  return card(
    "Traffic by operation",
    [
      h("small", {}, "Requests in the last minute"),
      active.length > limit && h("a", { href: "#/operations" }, `All ${active.length}`),
    ],
    rows.length
      ? h("div.traffic", {}, table("Traffic by operation", COLUMNS, rows))
      : h("p.muted", {}, "No requests."),
  );
}
