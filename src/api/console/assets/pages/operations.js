// A table of the policy's operations, and each one's terms and shadow mode results.

import * as api from "../api.js";
import {
  badge,
  block,
  breakdown,
  card,
  cells,
  code,
  coverage,
  empty,
  facts,
  input,
  notice,
  pageHeader,
  table,
} from "../components.js";
import { h, withValues } from "../dom.js";
import { duration, integer, plural, withQuery } from "../format.js";
import { routeOf } from "../operation-filter.js";
import {
  COUNT_COLUMNS,
  counts,
  errorCodes,
  incompleteNotice,
  requestCount,
  share,
} from "../traffic.js";

const PATH = "#/operations";
const ROWS_AT_FIRST = 25;
const MORE_ROWS = 100;

/**
 * @typedef {object} Row
 * @property {string} name
 * @property {OperationSummary} [operation] Missing if only the traffic has this name.
 * @property {OperationStats | null} stats Null for an admin who is limited to tenants.
 * @property {boolean} isComplete Whether `stats` has all of the last minute's requests.
 */

/** @type {OperationStats} */
const UNMEASURED = {
  requests: {},
  errors: {},
  passed_errors: 0,
  stopped: false,
  unprotected: 0,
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
export function operationsPage({ admin, params, redraw }) {
  let [query, shown] = [params.q ?? "", ROWS_AT_FIRST];
  const filter = withValues((values) => {
    [query, shown] = [values.query, ROWS_AT_FIRST];
    redraw();
    // The browser's Back button then returns from an operation to the same search.
    history.replaceState(null, "", withQuery(PATH, { q: query }));
  });
  const showMore = () => {
    shown += MORE_ROWS;
    redraw();
  };
  return async () => {
    const [{ operations }, stats] = await Promise.all([
      api.operations(),
      admin.tenants ? null : api.stats(),
    ]);
    const rows = busiestFirst(operations, stats);
    /** @param {Element} action */
    const header = (action) => {
      const source = stats && [", with results from the whole cluster · ", coverage(stats)];
      const title = pageHeader("Operations", ["Terms of the active policy", source], action);
      return [title, stats && incompleteNotice(stats)];
    };
    if ("name" in params) {
      const row = rows.find((it) => it.name === params.name);
      return () => [
        header(h("a.button", { href: PATH }, "All operations")),
        row?.operation
          ? h("div.operation", {}, operationCard(row.operation, row))
          : empty("routes", "No such operation", "The active policy does not list it."),
      ];
    }
    return () => {
      const search = input("query", params.q, {
        placeholder: "Route, mode or error",
        "aria-label": "Filter operations",
        "aria-keyshortcuts": "f",
      });
      const matches = rows.filter((it) => isMatch(it, query));
      const more = `Show more (${integer(matches.length - shown)} left)`;
      return [
        header(h("form", { oninput: filter, onsubmit: filter }, search)),
        list(matches, shown),
        matches.length > shown && h("div.row", {}, h("button", { onclick: showMore }, more)),
      ];
    };
  };
}

/** @type {(operations: OperationSummary[], stats: Stats | null) => Row[]} */
function busiestFirst(operations, stats) {
  const listed = new Map(operations.map((it) => [it.name, it]));
  const isComplete = stats?.operations_complete ?? false;
  const measured = new Map(Object.entries(stats?.operations ?? {}));
  /** @param {string} name */
  const results = (name) => measured.get(name) ?? UNMEASURED;
  /** @param {string} name */
  const path = (name) => listed.get(name)?.terms.path ?? name;
  return [...new Set([...listed.keys(), ...measured.keys()])]
    .filter((name) => listed.has(name) || requestCount(results(name)) > 0)
    .sort((a, b) => path(a).localeCompare(path(b)))
    .sort((a, b) => requestCount(results(b)) - requestCount(results(a)))
    .map((name) => ({
      name,
      operation: listed.get(name),
      stats: stats && results(name),
      isComplete,
    }));
}

/** @type {(row: Row, query: string) => boolean} */
function isMatch(row, query) {
  const { name, operation, stats } = row;
  const terms = operation ? [routeOf(operation), modeOf(operation, row)[1]] : [];
  if (operation?.money) terms.push("money");
  if (stats?.unprotected) terms.push("unprotected");
  const text = [title(name), ...terms, ...Object.keys(stats?.errors ?? {})].join(" ").toLowerCase();
  return query.split(" ").every((word) => text.includes(word.toLowerCase()));
}

/** @type {(rows: Row[], shown: number) => Element} */
function list(rows, shown) {
  if (rows.length === 0) {
    const advice = "Change the filter, or add an [[operation]] to the policy.";
    return empty("routes", "No matching operations", advice);
  }
  const columns = ["Operation", ...(rows[0].stats ? COUNT_COLUMNS : []), "Status"];
  const content = table("Operations", columns, rows.slice(0, shown).map(tableRow));
  return card(
    plural(rows.length, "operation"),
    rows[0].stats && h("small", {}, "Requests in the last minute, busiest first"),
    h("div.traffic.operations", {}, content),
  );
}

/** @param {Row} row */
function tableRow(row) {
  const { name, operation, stats } = row;
  const href = `${PATH}?${new URLSearchParams({ name })}`;
  const label = operation
    ? [h("div", {}, h("a", { href }, title(name))), h("small.muted", {}, otherRoute(operation))]
    : title(name);
  const hasWarning = operation && stats && timeoutWarnings(operation, stats).some(Boolean);
  const status = h(
    "div.row",
    {},
    operation?.money && stats?.stopped && badge("bad", "Payments stopped"),
    operation && badge(...modeOf(operation, row)),
    operation?.money && badge("neutral", "Money"),
    operation?.terms.header.required && badge("neutral", "Key required"),
    hasWarning && badge("warn", "Check timeouts"),
    stats && errorCodes(stats),
  );
  return h("tr", { "data-key": name }, cells([label, ...(stats ? counts(stats) : []), status]));
}

/** @param {string} name */
const title = (name) => name || "Unlisted routes";

/** @type {(operation: OperationSummary, row: Row) => [tone: string, label: string]} */
function modeOf({ mode }, { stats, isComplete }) {
  if (mode === "shadow") return ["accent", "Shadow mode"];
  if (stats?.unprotected) return ["warn", `${share(stats.unprotected, stats)} unprotected`];
  // Only the whole traffic shows that the clients send keys.
  if (!stats || !isComplete || requestCount(stats) === 0) return ["neutral", "Set to enforce"];
  return ["good", "Enforced"];
}

/** @type {(it: OperationSummary) => Child} The route, unless it is also the name. */
const otherRoute = (it) => it.name !== routeOf(it) && routeOf(it);

/** @type {(operation: OperationSummary, row: Row) => Element} */
function operationCard(operation, row) {
  const { stats } = row;
  const { name, mode, terms } = operation;
  const { header, scope, retention_ms, mismatch } = terms;
  const badges = [
    operation.money && badge("neutral", "Money"),
    operation.reconciled && badge("neutral", "Reconciler"),
    operation.second_approval && badge("neutral", "Second approval"),
    badge(...modeOf(operation, row)),
  ];
  return card(
    [title(name), " ", h("code.muted", {}, otherRoute(operation))],
    badges,
    stats && unprotectedNotice(stats),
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

/** @param {OperationStats} stats */
function unprotectedNotice({ unprotected }) {
  return (
    unprotected > 0 &&
    notice(
      "warn",
      `In the last minute, ${plural(unprotected, "request")} ran without a usable key, so a retry `,
      "would run again. Once all of your clients send keys, set ",
      code("required = true"),
      ".",
    )
  );
}

/** @type {(operation: OperationSummary, stats: OperationStats) => Child[]} */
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
