// The health of the API's replicas and of its auth endpoint, as the gateways see them.

import { ago, badge, card, cells, notice, table } from "./components.js";
import { h } from "./dom.js";
import { integer, plural, sum } from "./format.js";

/**
 * A 503 with this cause has the code of a cluster's failure, so the page must say whose it is.
 * @param {Stats} stats
 */
export function authEndpointNotice({ auth_endpoint: { failed = 0 } = {} }) {
  if (!failed) return null;
  return notice(
    "bad",
    h("strong", {}, `The auth endpoint failed ${plural(failed, "time")} in the last minute. `),
    "Those requests got 503 shard-unavailable with the cause auth-endpoint, and did not execute. ",
    "The cluster is not at fault. The gateway's log has the error.",
  );
}

/** @param {StoppedPaymentsView} stopped */
export const stoppedPaymentsNotice = ({ route, since, last_failure_at: last, reasons }) =>
  notice(
    "bad",
    h("strong", {}, `Payments have stopped on ${route}. `),
    ["None has succeeded since the first failure, ", ago(since), ". "],
    ["The latest was ", ago(last), `. Why: ${reasons.join("; ")}.`],
  );

/** @param {LostUpstreamView} lost */
export function lostUpstreamNotice(lost) {
  const { process, region, service, failed_check: check } = lost;
  const gateway = region ? `${process} in ${region}` : process;
  const name = service ? `Service ${service}` : "The API";
  const answer = check && ` The health check gets ${check.status} for ${check.path}.`;
  const seen = lost.last_seen_at && [" Last seen ", ago(lost.last_seen_at), "."];
  if (lost.outdated) {
    return notice("neutral", `${name} was unreachable when ${gateway} last tried it.`, seen);
  }
  if (lost.uses_backup) {
    const title = h("strong", {}, `${name} is served by its backup. `);
    return notice("warn", title, `No ordinary replica works for ${gateway}.`, answer);
  }
  if (check && check.status < 500) {
    const title = h("strong", {}, `${name} fails its health check. `);
    return notice("bad", title, `Failover is unreliable for ${gateway}.`, answer);
  }
  const title = h("strong", {}, `${name} is unreachable. `);
  return notice("bad", title, `No replica works for ${gateway}.`, answer, seen);
}

/** @type {(upstream: UpstreamStats, havePaymentsStopped: boolean) => Element} */
function replicaRow({ service, replica, healthy, unhealthy, untried }, havePaymentsStopped) {
  let state = badge("good", "Healthy");
  if (unhealthy) state = healthy ? badge("warn", "Degraded") : badge("bad", "Unhealthy");
  else if (!healthy) state = badge("neutral", "Unknown");
  else if (havePaymentsStopped) state = badge("neutral", "Reachable");

  let detail = `${healthy} of ${plural(healthy + unhealthy + untried, "gateway")} can use it`;
  if (untried) detail += `, and ${untried} had no request since it failed`;
  return h("tr", {}, cells([service ? `${service}: ${replica}` : replica, state, detail]));
}

/** @param {Record<string, number>} calls */
function authEndpointRow(calls) {
  const total = sum(Object.values(calls));
  if (total === 0) return [];

  let state = badge("good", "Healthy");
  if (calls.failed) state = badge("bad", "Failing");
  else if (calls.throttled) state = badge("warn", "Rate limited");
  const results = Object.entries(calls).map(([result, count]) => `${integer(count)} ${result}`);
  return [h("tr", {}, cells(["Auth endpoint", state, `${results.join(", ")} in the last minute`]))];
}

/** @type {(stats: Stats, cluster: Cluster) => Child} */
export function upstreamsCard({ upstreams = [], auth_endpoint: calls = {} }, cluster) {
  const replicas = upstreams.map((it) => replicaRow(it, Boolean(cluster.stopped_payments)));
  const rows = [...replicas, ...authEndpointRow(calls)];
  if (rows.length === 0) return null;
  return card(
    "Your API",
    h("small", {}, "As the gateways see it"),
    table("Your API", ["Replica", "State", "Details"], rows),
  );
}
