// The links between regions, and the reasons for each leader's place.

import { badge, card, cells, notice, table } from "./components.js";
import { h } from "./dom.js";
import { integer } from "./format.js";

/** @type {Record<string, string>} */
const LEADER_REASONS = {
  preferred: "Preferred by its home",
  broken_link: "Avoids a broken link",
  nearest: "Fastest for all regions",
  balanced: "No other is much faster",
  temporary: "Until a better node is ready",
};

/** @type {(cluster: Cluster, node: NodeView) => [tone: string, label: string] | null} */
export function linkHealth({ network }, node) {
  const links = network?.troubled_links.filter((link) => link.nodes.includes(node.id)) ?? [];
  if (links.some((link) => link.state === "broken")) return ["warn", "Broken link"];
  return links.some((link) => link.state === "slow") ? ["warn", "Slow link"] : null;
}

/** @param {Cluster} cluster */
export function networkNotices(cluster) {
  const { troubled_links: links = [], warning } = cluster.network ?? {};
  return [
    links.map((link) => linkNotice(cluster, link)),
    warning && notice("warn", h("strong", {}, "Warning: "), warning),
  ];
}

/** @type {(cluster: Cluster, link: TroubledLinkView) => Element} */
function linkNotice({ nodes }, link) {
  const ends = link.nodes.map((id) => {
    const region = nodes.find((node) => node.id === id)?.region;
    return region ? `node ${id} (${region})` : `node ${id}`;
  });
  const title = h("strong", {}, `The link between ${ends.join(" and ")} is ${link.state}. `);

  if (link.round_trip_ms == null) {
    return notice("bad", title, "Requests go through another node where they can.");
  }
  return link.state === "slow"
    ? notice("warn", title, `Its round trip is ${integer(link.round_trip_ms)} ms.`)
    : notice("accent", title, "No leader moves to use it yet.");
}

/** @param {Cluster} cluster */
export function roundTripTable({ network }) {
  if (!network?.round_trips.length) return null;
  const rows = network.round_trips.map(({ from, to, round_trip_ms: ms }) =>
    h("tr", {}, cells([from, to, ms == null ? badge("bad", "Broken") : `${integer(ms)} ms`])),
  );
  return card(
    "Round trips",
    h("small", {}, "The slowest working link between two regions"),
    table("Round trips", ["Between", "And", "Round trip"], rows),
  );
}

/**
 * Why the shard's leader is where it is. Within one region, that is of no interest.
 * @type {(cluster: Cluster, shard: ShardView) => Child}
 */
export function leaderReason({ network }, { leader_reason: reason }) {
  const isRelevant = network?.round_trips.length || network?.troubled_links.length;
  if (!reason || !isRelevant) return null;
  return h("div", {}, h("small.muted", {}, LEADER_REASONS[reason] ?? reason));
}
