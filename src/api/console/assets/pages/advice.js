// What happened to the requests of each route, and what to check where they failed.

import * as api from "../api.js";
import { ago, badge, card, cells, copyableBlock, empty, facts } from "../components.js";
import { notice, pageHeader, table } from "../components.js";
import { h } from "../dom.js";
import { integer, plural, sum } from "../format.js";
import { manualLink } from "./manual.js";

export const ADVICE_PATH = "#/advice";

const REPORT_SECTION = "docs/guides/advice.md#what-needs-attention";

/** How many routes that need no attention are shown without a click. */
const QUIET_ROUTES_MAX = 10;

const COLUMNS = [
  "Route",
  "Requests",
  "With key",
  "Executions",
  "Replays",
  "Refusals",
  "Stored errors",
  "Left out of replays",
];

/** @type {() => PageLoader} */
export function advicePage() {
  return async () => {
    const report = await api.advice();
    const { advice, uncounted_processes: uncounted } = report;
    const routes = report.routes ?? [];
    const idle = report.idle_money_routes ?? [];
    const findings = [...routes, ...idle].flatMap(({ route, findings }) =>
      findings.map((finding) => ({ route, ...finding })),
    );
    const byKind = Map.groupBy(findings, ({ meaning }) => meaning);
    const byExplanation = Map.groupBy(advice, ({ remedy, condition }) => remedy + condition);

    return () => [
      pageHeader("Advice", "What happened to the writes of each route, in the last day at most"),
      Boolean(uncounted) &&
        notice("warn", `Processes of an earlier release count no requests (${uncounted}).`),
      routes.length
        ? routesCard(routes)
        : empty("routes", "No requests", "No write has been counted. Reads never are."),
      [...byKind.values()].map(findingCard),
      [...byExplanation.values()].map(adviceCard),
    ];
  };
}

/** @param {RouteView[]} routes */
function routesCard(routes) {
  const requests = plural(sum(routes.map((route) => route.requests)), "request");
  const flagged = routes.filter((route) => route.needs_attention).length;
  const attention = flagged ? `${integer(flagged)} need${flagged === 1 ? "s" : ""}` : "None needs";
  // The server puts the routes that need attention first.
  const shown = routes.slice(0, flagged + QUIET_ROUTES_MAX);
  const rest = routes.slice(shown.length);
  const quiet = plural(sum(rest.map((route) => route.requests)), "request");
  const summary = `Nothing needs attention in ${quiet} to ${plural(rest.length, "more route")}`;
  return card(
    `${requests} to ${plural(routes.length, "route")}`,
    `${attention} attention`,
    table("Requests by route", COLUMNS, shown.map(routeRow)),
    rest.length > 0 &&
      h(
        "details",
        {},
        h("summary", {}, summary),
        table("Other routes", COLUMNS, rest.map(routeRow)),
      ),
  );
}

/** @param {RouteView} route */
function routeRow(route) {
  /** @param {string[]} items */
  const listed = (items) => (items.length ? items.map((item) => h("div", {}, item)) : "–");
  /** @param {Record<string, number>} counts */
  const counted = (counts) =>
    listed(Object.entries(counts).map(([name, count]) => `${name} (${integer(count)})`));

  /** @type {(count?: number) => Child} What shadow mode says that enforcement would have added. */
  const predicted = (count = 0) => count > 0 && h("small.muted", {}, `${integer(count)} predicted`);

  const marks = [
    route.needs_attention && badge("warn", "attention"),
    route.money && badge("accent", "money"),
    route.shadow && badge("neutral", "shadow"),
  ];
  const name = route.name ? `${route.route} (${route.name})` : route.route;
  return h(
    "tr",
    { "data-key": route.route },
    cells([
      [h("div.route", {}, breakable(name)), marks.map((mark) => mark && [mark, " "])],
      integer(route.requests),
      // It rounds down, so that 100% means every request.
      route.requests ? `${Math.floor((100 * route.keyed) / route.requests)}%` : "–",
      integer(route.executions),
      [h("div", {}, integer(route.replays)), predicted(route.predicted_replays)],
      [
        h("div", {}, counted(route.refusals)),
        predicted(sum(Object.values(route.predicted_refusals ?? {}))),
      ],
      counted(route.stored_errors),
      listed(route.omitted_headers),
    ]),
  );
}

/**
 * Lets a line break before each slash, so that a long route keeps its words whole.
 * @param {string} route
 */
function breakable(route) {
  return route.split(/(?=\/)/).map((part) => [h("wbr"), part]);
}

/** @param {Array<RouteFinding & {route: string}>} findings Of one kind. */
function findingCard(findings) {
  const [{ code, meaning }] = findings;
  return card(
    badge("warn", code),
    manualLink(REPORT_SECTION),
    findings.map(({ route, seen }) => h("p", {}, h("strong", {}, route), ": ", seen)),
    h("p.muted", {}, meaning),
  );
}

/** @param {AdviceView[]} entries With one remedy and one condition. */
function adviceCard(entries) {
  const [{ code, manual, remedy, condition }] = entries;
  /** @type {(read: (entry: AdviceView) => Maybe<string>) => string[]} */
  const distinct = (read) => [...new Set(entries.map((entry) => read(entry) ?? ""))].filter(Boolean);
  const symptoms = distinct((entry) => entry.symptom);
  const commands = distinct((entry) => entry.commands);

  const routes = entries.map(({ route, count, last_seen_at, symptom }) =>
    h(
      "p",
      {},
      h("strong", {}, route),
      `: seen ${plural(count, "time")}, last `,
      ago(last_seen_at),
      symptoms.length > 1 && `. ${symptom}`,
    ),
  );
  return card(
    badge("warn", code),
    manual && manualLink(manual),
    routes,
    facts({
      Symptom: symptoms.length === 1 && symptoms[0],
      "Cost to clients": distinct((entry) => entry.cost).join(" "),
      Question: remedy,
      Note: condition,
    }),
    distinct((entry) => entry.lines).map((lines) => copyableBlock(lines, "Copy the lines")),
    commands.length > 0 && h("p", {}, "After the fix, release the keys that never ran:"),
    commands.map((text) => copyableBlock(text, "Copy the commands")),
  );
}
