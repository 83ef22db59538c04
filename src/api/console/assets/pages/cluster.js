// Regions, nodes, shard leaders and replication lag.

import * as api from "../api.js";
import { backupCard, backupNotice, quarantineCard } from "../backup.js";
import {
  ago,
  badge,
  card,
  cells,
  code,
  empty,
  icon,
  notice,
  pageHeader,
  table,
} from "../components.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, integer, plural, utc } from "../format.js";
import { leaderReason, linkHealth, linkTable, networkNotices, roundTripTable } from "../network.js";
import { lostUpstreamNotice, stoppedPaymentsNotice } from "../upstreams.js";

/** Replicas are not polled at the same instant, so a smaller lag is normal under load. */
const LAG_WARNING = 100;

/** @type {(context: PageContext) => PageLoader} */
export const clusterPage = (context) => async () => {
  const [cluster, stats] = await Promise.all([api.cluster(), api.stats()]);
  const source = cluster.node === null ? "this gateway" : `node ${cluster.node}`;
  return () => [
    pageHeader(
      "Cluster",
      `${plural(cluster.nodes.length, "node")} and ${plural(cluster.shards.length, "shard")}, as seen from ${source}`,
    ),
    clusterNotices(cluster),
    clusterMap(cluster, context.isLive()),
    roundTripTable(cluster),
    linkTable(cluster),
    h("div.columns", {}, diskTable(cluster, stats), backupCard(cluster)),
    quarantineCard(cluster),
    cluster.shard_sets?.map(reshardNotice),
    shardSetTable(cluster),
    formerNamingTable(cluster),
    h("div.columns", {}, shardTable(cluster), processTable(stats)),
  ];
};

/** @type {(cluster: Cluster, id: number) => Replication["nodes"][number] | undefined} */
const reportOf = (cluster, id) => cluster.replication.nodes.find((it) => it.id === id);

/** @type {(cluster: Cluster, node: NodeView) => [tone: string, label: string]} */
export function nodeHealth(cluster, node) {
  if (cluster.healing?.dead.includes(node.id)) return ["bad", "Dead"];
  if (cluster.healing?.drained.includes(node.id) && node.connected) return ["accent", "Drained"];
  if (!node.connected) return linkHealth(cluster, node) ?? ["bad", "Unreachable"];
  if (cluster.healing?.slow.includes(node.id)) return ["warn", "Slow"];
  if (node.standing !== "active") return ["accent", node.standing];
  if (!node.fit || reportOf(cluster, node.id)?.fault) return ["warn", "Degraded"];
  return linkHealth(cluster, node) ?? ["good", "Healthy"];
}

/** @param {Cluster} cluster */
export function clusterNotices(cluster) {
  const { replication, quarantine, healing, feature_version: version } = cluster;
  const ended = quarantine?.ended_for?.length ?? 0;
  const operations = quarantine?.operations ?? [];
  const blocked = operations.filter((it) => it.decided_by === "operator").length;
  const [deadline] = operations.flatMap((it) => it.decided_until ?? []).sort();
  const short = healing?.under_replicated.length ?? 0;
  return [
    cluster.stopped_payments?.map(stoppedPaymentsNotice),
    replication.not_ready && notice("bad", `This process is not ready: ${replication.not_ready}`),
    quarantine &&
      !quarantine.ended_at &&
      notice(
        "warn",
        "The cluster is in quarantine after a restore.",
        blocked > 0 && ` New keys are blocked for ${plural(blocked, "operation")}.`,
        deadline && ` At ${deadline}, the backup becomes too old to decide some new keys.`,
        ended > 0 && ` It has ended for ${plural(ended, "scope")}.`,
      ),
    unreachableNotices(cluster),
    cluster.lost_upstreams?.map(lostUpstreamNotice),
    cluster.expiring_certificates?.map(certificateNotice),
    backupNotice(cluster),
    cluster.nodes.filter((node) => node.ephemeral_storage).map(storageNotice),
    cluster.nodes.flatMap(duplicateNotices),
    cluster.nodes.flatMap(unverifiedCopyNotices),
    networkNotices(cluster),
    short > 0 &&
      notice(
        "warn",
        h("strong", {}, `Under-replicated: ${plural(short, "shard")}. `),
        "A replica is unreachable, stalled or still being built, so fewer failures are tolerated.",
      ),
    healing?.dead.map((id) =>
      notice(
        "bad",
        h("strong", {}, `Node ${id} is dead. `),
        "Its replicas are rebuilt if another node can take them. Restart or replace it.",
      ),
    ),
    version.held_by &&
      notice(
        "warn",
        h("strong", {}, "Safety fixes are waiting. "),
        `ONCEGATE_HOLD_FEATURE_VERSION is set on node ${version.held_by.join(", node ")}, so you `,
        "can still go back. Restart without it to finish the upgrade.",
      ),
    version.waiting_for.length > 0 &&
      notice(
        "accent",
        `Feature version ${version.supported} is waiting for ${version.waiting_for.join(", ")}.`,
      ),
  ];
}

/**
 * Names each region whose nodes are all unreachable, and any other unreachable node.
 * @param {Cluster} cluster
 */
function unreachableNotices(cluster) {
  /** @param {NodeView} node */
  const isLost = (node) => !node.connected && !linkHealth(cluster, node);
  const regions = [...Map.groupBy(cluster.nodes, (node) => node.region)];

  return regions.map(([region, nodes]) => {
    if (nodes.every(isLost)) {
      const title = h("strong", {}, `Region ${region} is unreachable. `);
      return notice("bad", title, `No response from ${plural(nodes.length, "node")} there.`);
    }
    // A dead node has a notice of its own.
    const lost = nodes.filter((node) => isLost(node) && !cluster.healing?.dead.includes(node.id));
    return lost.map(({ id }) => notice("warn", `Node ${id} in ${region} is unreachable.`));
  });
}

/** @param {CertificateView} certificate */
function certificateNotice({ process, file, expires_at: expiry }) {
  const title = h("strong", {}, `Renew a certificate of ${process}. `);
  return notice("warn", title, code(file), ` is valid until ${utc(expiry, "s")}.`);
}

/** @param {NodeView} node */
function unverifiedCopyNotices(node) {
  return (node.unverified_copies ?? []).map(({ address, witness }) =>
    notice(
      "bad",
      h("strong", {}, `A copy of node ${node.id} may have served as a second cluster. `),
      `If the copy at ${address} has served requests, their keys can run again until you run `,
      code("oncegate records import"),
      ". To clear this alert, run ",
      code("touch DATA_DIR/accept-divergence"),
      ` on node ${witness}.`,
    ),
  );
}

/** @param {NodeView} node */
function duplicateNotices(node) {
  return (node.duplicates ?? []).map(({ accepted, rejected }) =>
    notice(
      "warn",
      h("strong", {}, `Two processes run as node ${node.id}. `),
      `The cluster uses the one at ${accepted}, and rejects the one at ${rejected}. `,
      "One of them has a copy of the data directory; stop that one.",
    ),
  );
}

/** @param {NodeView} node */
function storageNotice(node) {
  const storage = node.ephemeral_storage === "tmpfs" ? "tmpfs" : "its container's own layer";
  return notice(
    "warn",
    h("strong", {}, `The data directory of node ${node.id} is on ${storage}. `),
    "Keys that are lost with it can execute again. Put it on a persistent volume.",
  );
}

/** @type {(cluster: Cluster, isLive: boolean) => Element} */
export function clusterMap(cluster, isLive) {
  const regions = [...Map.groupBy(cluster.nodes, (node) => node.region)].map(([region, nodes]) =>
    h(
      "div.region",
      {},
      h("h3.row", {}, icon("globe"), region),
      h(
        "div.nodes",
        {},
        nodes.map((node) => nodeCard(cluster, node, isLive)),
      ),
    ),
  );
  const legend = ["leader", "follower", "lagging", "unknown"].map((role) =>
    h("small.row", {}, h(`span.shard.${role}`), role),
  );
  return card("Cluster map", legend, h("div.regions", {}, regions));
}

/** @type {(cluster: Cluster, node: NodeView, isLive: boolean) => Element} */
function nodeCard(cluster, node, isLive) {
  const report = node.connected ? reportOf(cluster, node.id) : undefined;
  const lags = Object.values(report?.lag ?? {}).map(Number);
  const shards = cluster.shards
    .filter((shard) => hosts(shard).includes(node.id))
    .map((shard) => {
      const lag = report?.lag[shard.id];
      const follower = lag === undefined ? "unknown" : lag >= LAG_WARNING ? "lagging" : "follower";
      const role = shard.leader === node.id && node.connected ? "leader" : follower;
      return h(
        `span.shard.${role}`,
        { role: "img", title: `Shard ${shard.id}: ${role}, lag ${lag ?? "unknown"}` },
        shard.id,
      );
    });
  return h(
    "div.node",
    { role: "group", "aria-label": `Node ${node.id}` },
    h(
      "div.spread",
      {},
      h("span", {}, h("strong", {}, `Node ${node.id} `), h("small.muted", {}, node.addr)),
      isLive ? badge(...nodeHealth(cluster, node)) : badge("neutral", UNKNOWN),
    ),
    h("div.shards", {}, shards),
    h(
      "small.spread.muted",
      {},
      node.zone && h("span", {}, `Zone ${node.zone}`),
      h("span", {}, `Leads ${node.leads} of ${node.replicas}`),
      h("span", {}, `Max lag ${lags.length ? integer(Math.max(...lags)) : "unknown"}`),
    ),
    report?.fault && notice("warn", report.fault),
  );
}

/** @type {(cluster: Cluster, stats: Stats) => Element} */
function diskTable({ nodes }, stats) {
  /** @param {number | null | undefined} count */
  const size = (count) => (count == null ? h("span.muted", {}, "Unknown") : bytes(count));
  const rows = nodes.map(({ id }) => {
    const it = stats.nodes?.[id];
    const [free, reserve] = [it?.disk_free_bytes ?? Infinity, it?.disk_reserve_bytes ?? 0];
    const warning =
      free < reserve ? badge("bad", "Full") : free < 2 * reserve && badge("warn", "Low");
    return h(
      "tr",
      {},
      cells([
        `Node ${id}`,
        it?.version ?? h("span.muted", {}, "Unknown"),
        [size(it?.disk_free_bytes), " ", warning],
        size(it?.disk_reserve_bytes),
        size(it?.store_bytes),
      ]),
    );
  });
  return card(
    "Disks and versions",
    h("small", {}, "A node needs its reserve free to accept claims"),
    table("Disks and versions", ["Node", "Version", "Free", "Reserve", "Store size"], rows),
  );
}

/** @param {ShardView} shard */
const hosts = (shard) => [...new Set([...shard.replicas, ...(shard.moving_to ?? [])])];

/** @param {Cluster} cluster */
function shardTable(cluster) {
  const rows = cluster.shards.map((shard) => {
    const followers = hosts(shard)
      .filter((id) => id !== shard.leader)
      .map((id) => {
        const lag = reportOf(cluster, id)?.lag[shard.id];
        return badge(
          lag === undefined || lag >= LAG_WARNING ? "warn" : "neutral",
          `Node ${id}: ${lag ?? "unknown"}`,
        );
      });
    const leader =
      shard.leader === null
        ? badge("bad", "No leader")
        : [
            `Node ${shard.leader} `,
            h("span.muted", {}, shard.region),
            leaderReason(cluster, shard),
          ];
    const moving = shard.moving_to && badge("accent", `Moving to ${shard.moving_to.join(", ")}`);
    return h(
      "tr",
      {},
      cells([
        code(shard.id),
        leader,
        h("div.row", {}, followers, moving),
        shard.term ?? "–",
        shard.applied_index ?? "–",
      ]),
    );
  });
  return card(
    "Shards",
    h("small", {}, "Lag is in log entries"),
    table("Shards", ["Shard", "Leader", "Follower lag", "Term", "Applied"], rows),
  );
}

/**
 * The remaining records, and when they will be gone.
 * @param {DrainingNaming | ShardSetView} draining
 */
function drainCells({ records, permanent_records: permanent = 0, expires_at_ms: expiry }) {
  const until = [
    expiry != null && utc(new Date(expiry).toISOString(), "s"),
    permanent > 0 && badge("warn", `${integer(permanent)} indeterminate or kept forever`),
  ];
  return [records == null ? "Counting" : integer(records), h("div.row", {}, until)];
}

/** @param {ShardSetView} set */
function reshardNotice({ home, recommended_shards: count }) {
  if (!count) return null;
  const subject = home === null ? "The cluster" : `Home ${home}`;
  return notice("accent", `${subject} has too few shards. Reshard to ${count}.`);
}

/** @param {Cluster} cluster */
function shardSetTable({ shard_sets: sets = [] }) {
  if (sets.length < 2) return null;
  /** @type {Record<string, string>} */
  const states = { starting: "Starting", active: "Active", draining: "Draining", retired: "Empty" };
  const rows = sets.map((set) => {
    const ids = [...new Set([set.shards[0], set.shards.at(-1)])].join("–");
    const state = badge(set.state === "active" ? "good" : "accent", states[set.state]);
    const remaining = set.state === "draining" ? drainCells(set) : ["–", "–"];
    const home = set.home ?? h("span.muted", {}, "No home");
    const region = set.survive === "zone" && h("span.muted", {}, ` only in ${set.prefer}`);
    return h("tr", {}, cells([code(ids), [home, region], state, ...remaining]));
  });
  return card(
    "Shard sets",
    h("small", {}, "New records go to the active sets"),
    table("Shard sets", ["Shards", "Home", "State", "Records", "Drains by"], rows),
  );
}

/** @param {Cluster} cluster */
function formerNamingTable({ former_namings: draining }) {
  if (!draining?.namings) return null;
  const rows = draining.namings.map((naming) => {
    const subjects = [
      ...(naming.operations ?? []).map((name) => (name === "*" ? "Unlisted routes" : name)),
      ...(naming.tenants ?? []).map((name) => (name === "*" ? "All tenants" : `Tenant ${name}`)),
      ...(naming.raises_retention ? ["Raised retention"] : []),
      ...(naming.awaits_shards ? ["API keys refused until every shard is available"] : []),
    ];
    return h("tr", {}, cells([code(naming.id), subjects.join(", "), ...drainCells(naming)]));
  });
  return card(
    "Former namings",
    h("small", {}, `${plural(draining.count ?? 0, "earlier policy change")} with live keys`),
    table("Former namings", ["ID", "Applies to", "Records", "Drains by"], rows),
  );
}

/** @param {Stats} stats */
function processTable({ processes }) {
  const rows = processes.map(({ name, version, reporting, last_report_at }) =>
    h(
      "tr",
      {},
      cells([
        [name, h("small.muted", {}, version)],
        reporting ? badge("good", "Reporting") : badge("neutral", "Silent"),
        ago(last_report_at),
      ]),
    ),
  );
  return card(
    "Traffic sources",
    h("small", {}, "Nodes and gateways"),
    rows.length
      ? table("Traffic sources", ["Process", "Status", "Last report"], rows)
      : empty("nodes", "No reports yet", "Processes report every five seconds."),
  );
}
