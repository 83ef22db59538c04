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
  if (links.some((link) => link.state === "slow")) return ["warn", "Slow link"];
  if (links.some((link) => link.state === "lossy")) return ["warn", "Lossy link"];
  if (network?.slow_disks?.some((disk) => disk.node === node.id)) return ["warn", "Slow disk"];

  const isRefusing = network?.refusals?.some((refusal) => refusal.node === node.id);
  return isRefusing ? ["warn", "Refuses some keys"] : null;
}

/** @param {Cluster} cluster */
export function networkNotices(cluster) {
  const { troubled_links: links = [], warning } = cluster.network ?? {};
  return [
    links.map((link) => linkNotice(cluster, link)),
    backlogNotices(cluster),
    warning && notice("warn", h("strong", {}, "Warning: "), warning),
  ];
}

/**
 * Why requests are slow or refused, and the remedy if there is one.
 * @param {Cluster} cluster
 */
function backlogNotices(cluster) {
  const { links = [], slow_disks: disks = [], refusals = [] } = cluster.network ?? {};
  const withoutBbr = new Set(links.filter((link) => link.needs_bbr).map((link) => link.from));

  return [
    ...refusals.map(({ node, reason }) => {
      const process = node == null ? "this gateway" : nodeName(cluster, node);
      const title = h("strong", {}, `Some new keys are refused at ${process}: `);
      return notice("bad", title, `${reason}.`);
    }),
    ...disks.map(({ node, sync_ms: ms }) => {
      const title = h("strong", {}, `The disk of ${nodeName(cluster, node)} is slow. `);
      return notice("warn", title, `A sync takes ${integer(ms)} ms.`);
    }),
    ...[...withoutBbr].map((node) => {
      const title = h("strong", {}, `The host of ${nodeName(cluster, node)} does not allow BBR. `);
      return notice("warn", title, "A link needs it. Install 90-oncegate.conf in /etc/sysctl.d.");
    }),
  ];
}

/** @type {(cluster: Cluster, id: number) => string} */
function nodeName({ nodes }, id) {
  const region = nodes.find((node) => node.id === id)?.region;
  return region ? `node ${id} (${region})` : `node ${id}`;
}

/** @type {(cluster: Cluster, link: TroubledLinkView) => Element} */
function linkNotice(cluster, link) {
  const ends = link.nodes.map((id) => nodeName(cluster, id));
  const title = h("strong", {}, `The link between ${ends.join(" and ")} is ${link.state}. `);

  if (link.round_trip_ms == null || link.state === "lossy") {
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

/** @param {Cluster} cluster */
export function linkTable(cluster) {
  if (!cluster.network?.links?.length) return null;
  const rows = cluster.network.links.map(({ from, to, loss, backlog_ms: ms }) => {
    const ends = [from, to].map((id) => nodeName(cluster, id));
    const lost = loss == null ? "Unknown" : `${(loss * 100).toFixed(1)}%`;
    return h("tr", {}, cells([...ends, lost, `${integer(ms)} ms`]));
  });
  return card(
    "Links",
    h("small", {}, "Packets that were sent again, and how long data waits"),
    table("Links", ["From", "To", "Loss", "Backlog"], rows),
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
