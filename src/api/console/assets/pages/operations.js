// The policy's operations, with their terms and shadow mode results.

import * as api from "../api.js";
import {
  badge,
  block,
  breakdown,
  card,
  code,
  coverage,
  empty,
  facts,
  input,
  notice,
  pageHeader,
} from "../components.js";
import { h, withValues } from "../dom.js";
import { duration } from "../format.js";
import { trafficCard } from "../traffic.js";

const SHOWN_MAX = 50;

/** @type {OperationStats} */
const UNMEASURED = {
  requests: {},
  errors: {},
  shadow: {},
  execution_p99_ms: null,
  held_p99_ms: null,
  lease_ms: null,
};

/** @type {Record<string, string>} */
const VERDICTS = {
  new: "would execute",
  replay: "would get the stored response",
  keyless: "had no key",
  "keyless-twin": "probably a retry without a key",
  unobserved: "could not be checked",
};

/** @type {(context: PageContext) => PageLoader} */
export function operationsPage({ admin, redraw }) {
  let query = "";
  const filter = withValues((values) => {
    query = values.query.toLowerCase();
    redraw();
  });
  return async () => {
    const [{ operations }, stats] = await Promise.all([
      api.operations(),
      admin.tenants ? null : api.stats(),
    ]);
    const measured = new Map(Object.entries(stats?.operations ?? {}));
    /** @param {OperationSummary} operation */
    const results = ({ name }) => stats && (measured.get(name) ?? UNMEASURED);
    return () => {
      const matches = operations.filter((it) =>
        `${it.name} ${route(it)} ${it.mode}`.toLowerCase().includes(query),
      );
      const search = input("query", "", {
        placeholder: "Name, route or mode",
        "aria-label": "Filter operations",
        "aria-keyshortcuts": "f",
      });
      return [
        pageHeader(
          "Operations",
          [
            "Terms of the active policy",
            stats && [", with results from the whole cluster · ", coverage(stats)],
          ],
          h("form", { oninput: filter, onsubmit: filter }, search),
        ),
        stats && !query && trafficCard(stats),
        matches
          .slice(0, SHOWN_MAX)
          .map((it) => h("div.operation", { "data-key": it.name }, operationCard(it, results(it)))),
        matches.length > SHOWN_MAX &&
          h("p.muted", {}, `Showing ${SHOWN_MAX} of ${matches.length}. Filter to see the others.`),
        matches.length === 0 &&
          empty(
            "routes",
            "No matching operations",
            "Change the filter, or add an [[operation]] to the policy.",
          ),
      ];
    };
  };
}

/** @param {OperationSummary} operation */
const route = ({ terms }) => (terms.path ? `${terms.method} ${terms.path}` : "");

/** @type {(operation: OperationSummary, stats: OperationStats | null) => Element} */
function operationCard(operation, stats) {
  const { name, mode, terms } = operation;
  const { header, scope, retention_ms, mismatch } = terms;
  const badges = [
    operation.reconciled && badge("neutral", "Reconciler"),
    operation.second_approval && badge("neutral", "Second approval"),
    mode === "shadow" ? badge("accent", "Shadow mode") : badge("good", "Enforced"),
  ];
  return card(
    [
      name || "Unlisted routes",
      " ",
      name !== route(operation) && h("code.muted", {}, route(operation)),
    ],
    badges,
    stats && timeoutWarnings(operation, stats),
    facts({
      [header.required ? "Key (required)" : "Key (optional)"]: (
        header.natural_key ?? [...header.names, ...(header.key_from ?? [])]
      ).join(", "),
      "Unique per": [
        scope.isolate,
        ...scope.fields,
        ...(scope.per === "operation" ? [scope.per] : []),
      ].join(", "),
      Retention: typeof retention_ms === "number" ? duration(retention_ms) : retention_ms,
      Replay: terms.replay.mode,
      "Changed request": `${mismatch.status} ${mismatch.code}`,
      "Unknown outcome": code(terms.unknown.on_unknown),
      Lease: duration(operation.lease_ms),
      "Max execution": duration(terms.max_execution_ms),
      Profile: terms.profile,
      "Measured p99": stats?.execution_p99_ms && duration(stats.execution_p99_ms),
    }),
    mode === "shadow" && stats && shadowResults(stats.shadow),
    h("details", {}, h("summary", {}, "All terms"), block(JSON.stringify(terms, null, 2))),
  );
}

/** @type {(operation: OperationSummary, stats: OperationStats) => Child} */
function timeoutWarnings({ terms }, { execution_p99_ms, held_p99_ms, lease_ms }) {
  return [
    terms.max_execution_ms < 1.5 * (execution_p99_ms ?? 0) &&
      notice("warn", "max_execution is below 1.5 × the measured p99. Raise it to avoid timeouts."),
    held_p99_ms &&
      lease_ms &&
      lease_ms < 2 * held_p99_ms &&
      notice(
        "warn",
        `Workers hold a ${duration(lease_ms)} lease for ${duration(held_p99_ms)} at p99. `,
        "Lengthen or renew it.",
      ),
  ];
}

/** @param {Record<string, number>} counts */
function shadowResults(counts) {
  return h(
    "div.shadow",
    {},
    h(
      "div.spread",
      {},
      h("h3", {}, "Shadow mode results"),
      h("small.muted", {}, "Since each process started"),
    ),
    Object.keys(counts).length
      ? breakdown(counts, (verdict) => VERDICTS[verdict] ?? "would be rejected")
      : h("p.muted", {}, "No requests observed yet."),
  );
}
