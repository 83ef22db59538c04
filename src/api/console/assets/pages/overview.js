// Health, traffic plots and the cluster map.

import * as api from "../api.js";
import { chart, slotsOf } from "../chart.js";
import { breakdown, card, coverage, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { UNKNOWN, compact, duration, integer, percent, sum } from "../format.js";
import { groupsCard } from "../steps.js";
import { trafficCard } from "../traffic.js";
import { authEndpointNotice, upstreamsCard } from "../upstreams.js";
import { pacedReader } from "./audit.js";
import { clusterMap, clusterNotices, nodeHealth } from "./cluster.js";

const WINDOWS = [300, 900, 3600];
const OPERATIONS_SHOWN = 5;

/** @param {TrafficSample} sample */
const errors = (sample) => sum(Object.values(sample.errors));

/** @type {(context: PageContext) => PageLoader} */
export function overviewPage(context) {
  const { params, redraw } = context;
  const seconds = WINDOWS.find((it) => it === Number(params.window)) ?? WINDOWS[0];
  /** @type {number | null} */
  let cursor = null;
  /** @param {number | null} index */
  const moveCursor = (index) => {
    if (index === cursor) return;
    cursor = index;
    redraw();
  };
  /** @param {number} it */
  const link = (it) =>
    h(
      "a",
      { href: `#/?window=${it}`, "aria-current": it === seconds && "true" },
      duration(it * 1000),
    );
  /** @type {ReturnType<typeof pacedReader<StepGroups>>} */
  const paced = pacedReader();
  return async () => {
    const [cluster, stats] = await Promise.all([api.cluster(), api.stats(seconds)]);
    // Counting waits for every shard, which must not delay this page during an outage.
    const counts = stats.indeterminate.complete
      ? await paced(() => api.stepGroups({})).catch(() => null)
      : null;
    const slots = slotsOf(stats, seconds);
    return () => [
      pageHeader(
        "Overview",
        ["Traffic across the cluster · ", coverage(stats)],
        h("nav.segments", { "aria-label": "Period" }, WINDOWS.map(link)),
      ),
      clusterNotices(cluster),
      authEndpointNotice(stats),
      h(
        "div.tiles",
        {},
        context.isLive() ? healthTile(cluster) : tile("Cluster", UNKNOWN, "The data is stale"),
        trafficTiles(stats, seconds),
        unfinishedTile(stats, counts),
      ),
      groupsCard({ ...context, params: {} }, counts),
      h(
        "div.charts",
        {},
        plots(stats).map((plot) => chart({ slots, cursor, moveCursor }, plot)),
      ),
      trafficCard(stats, OPERATIONS_SHOWN),
      upstreamsCard(stats, cluster),
      clusterMap(cluster, context.isLive()),
      errorsByCode(stats),
    ];
  };
}

/** @type {(label: string, value: Child, detail: Child) => Element} */
const tile = (label, value, detail) =>
  h(
    "div.card.tile",
    {},
    h("span.muted", {}, label),
    h("strong", {}, value),
    h("small.muted", {}, detail),
  );

/** @param {Cluster} cluster */
function healthTile(cluster) {
  const { nodes, shards, replication } = cluster;
  const healthy = nodes.filter((node) => nodeHealth(cluster, node)[0] === "good").length;
  const led = sum(nodes.filter((node) => node.connected).map((node) => node.leads));
  const ready = healthy < nodes.length ? ["warn", "Degraded"] : ["good", "Healthy"];
  const [tone, label] = replication.not_ready ? ["bad", "Not ready"] : ready;
  return tile(
    "Cluster",
    h(`span.toned.${tone}`, {}, label),
    `${healthy}/${nodes.length} nodes · ${led}/${shards.length} shard leaders`,
  );
}

/** @type {(stats: Stats, seconds: number) => Element[]} */
function trafficTiles({ samples }, seconds) {
  const executed = sum(samples.map((it) => it.executed));
  const replayed = sum(samples.map((it) => it.replayed));
  return [
    tile("Executed", integer(executed), `In the last ${duration(seconds * 1000)}`),
    tile(
      "Retries replayed",
      integer(replayed),
      `${percent(replayed, executed + replayed)} of executions and replays`,
    ),
  ];
}

/** @type {(stats: Stats, counts: StepGroups | null) => Element} */
function unfinishedTile({ indeterminate: { records } }, counts) {
  if (!counts?.actors) {
    const known = records ? `${integer(records)}+` : UNKNOWN;
    return tile("Unfinished", known, "Some shards did not respond");
  }
  const total = sum(Object.values(counts.actors));
  if (total === 0) return tile("Unfinished", 0, "Nothing to resolve");

  const forOperator = counts.actors.operator ?? 0;
  const more = counts.partial ? "+" : "";
  const value = h(`span.toned.${forOperator ? "bad" : "warn"}`, {}, integer(total), more);
  return tile("Unfinished", value, [
    `${integer(forOperator)}${more} for an operator · `,
    h("a", { href: "#/indeterminate" }, "Review"),
  ]);
}

/** @type {(stats: Stats) => import("../chart.js").Plot[]} */
function plots({ interval_ms, indeterminate, samples }) {
  const seconds = interval_ms / 1000;
  // The latest sample may be from before the outage.
  const outdated = indeterminate.complete ? null : samples.at(-1);
  /** @param {TrafficSample} sample */
  const queued = (sample) =>
    sample.indeterminate_complete && sample !== outdated ? sample.indeterminate : null;
  return [
    {
      title: "Requests per second",
      format: compact,
      series: [
        { label: "Executed", tone: "accent", value: (it) => it.executed / seconds },
        { label: "Replayed", tone: "good", value: (it) => it.replayed / seconds },
        { label: "Errors", tone: "bad", value: (it) => errors(it) / seconds },
        { label: "Passed", tone: "neutral", value: (it) => it.passed / seconds },
      ],
    },
    {
      title: "Claim latency",
      format: duration,
      series: [
        { label: "p50", tone: "accent", value: (it) => it.claim_p50_ms ?? null },
        { label: "p99", tone: "neutral", value: (it) => it.claim_p99_ms ?? null },
      ],
    },
    {
      title: "Unfinished",
      format: compact,
      missing: UNKNOWN,
      series: [{ label: "Requests", tone: "warn", value: queued }],
    },
  ];
}

/** @param {Stats} stats */
function errorsByCode({ samples }) {
  /** @type {Record<string, number>} */
  const counts = {};
  for (const [code, count] of samples.flatMap((it) => Object.entries(it.errors))) {
    counts[code] = (counts[code] ?? 0) + count;
  }
  return (
    samples.some(errors) &&
    card("Errors by code", h("small", {}, "Returned by oncegate in this period"), breakdown(counts))
  );
}
