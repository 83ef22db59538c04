// How full each resource is, who holds most of it, and what it has refused.

import * as api from "../api.js";
import { badge, card, cells, code, notice, pageHeader, table } from "../components.js";
import { h } from "../dom.js";
import { bytes, integer, percent, plural, sum } from "../format.js";

export const RESOURCES_PATH = "#/resources";

/** @typedef {(amount: number) => string} Unit */

/** @type {Record<string, [label: string, unit: Unit]>} */
const RESOURCES = {
  connections: ["Connections", integer],
  executions: ["Execution slots", integer],
  body_memory: ["Body memory", bytes],
  memory_limit: ["Process memory", bytes],
  shard_queue: ["Shard queues", integer],
  link: ["Links", bytes],
  disk: ["Disks", bytes],
};

/** @type {Record<string, [tone: string, label: string]>} */
const STATES = {
  ok: ["good", "OK"],
  filling: ["warn", "Filling"],
  short: ["warn", "Short"],
  critical: ["bad", "Critical"],
  full: ["bad", "Full"],
  unknown: ["neutral", "Unknown"],
  money_only: ["bad", "Payments only"],
  refused: ["bad", "Refused"],
};

/** @type {() => PageLoader} */
export const resourcesPage = () => async () => {
  const { resources = [], storage } = await api.cluster();
  const processes = [...new Set(resources.map((resource) => resource.process))];
  const refusals = sum(resources.map((resource) => resource.recent_refusals));

  return () => [
    pageHeader("Resources", "What can refuse a request, and who holds most of it"),
    refusals > 0 && notice("bad", `${plural(refusals, "refusal")} in the last minute.`),
    storage?.state === "refusing" && notice("bad", "A quota or a full disk refuses new keys."),
    processes.map((process) => processCard(process, resources)),
    storage && storageCard(storage),
    storage && tenantCard(storage),
  ];
};

/** @type {(used: number, limit: number, unit: Unit) => Child} */
const meter = (used, limit, unit) => [
  h("div", {}, `${unit(used)} of ${unit(limit)}`),
  h("progress", { max: limit, value: used, "aria-hidden": "true" }),
];

/** @param {string} state */
const stateBadge = (state) => badge(...(STATES[state] ?? ["neutral", state]));

/** @type {(holders: HolderView[], unit: Unit) => Child} */
const holderList = (holders, unit) =>
  holders.map(({ tenant, operation, amount }) => {
    const route = operation === "" ? "Unlisted routes" : operation && code(operation);
    const owner = tenant || "unidentified callers";
    return h("div", {}, route && [route, " of "], owner, `: ${unit(amount)}`);
  });

/** @param {ResourceView} view */
function resourceRow({ resource, used, limit, routes, tenants, recent_refusals: refusals }) {
  const [label, unit] = RESOURCES[resource] ?? [resource, integer];
  const values = [
    label,
    limit ? meter(used ?? 0, limit, unit) : h("a", { href: "#/cluster" }, "See the cluster"),
    holderList(routes, unit),
    holderList(tenants, unit),
    refusals ? badge("bad", integer(refusals)) : "0",
  ];
  return h("tr", {}, cells(values));
}

/** @type {(process: string, resources: ResourceView[]) => Element} */
function processCard(process, resources) {
  const rows = resources.filter((resource) => resource.process === process).map(resourceRow);
  const columns = ["Resource", "In use", "Largest routes", "Largest tenants", "Refusals"];
  const title = `Resources of ${process}`;
  return card(title, h("small", {}, "Refusals in the last minute"), table(title, columns, rows));
}

/** @type {(change: number, unit: Unit) => string} */
const signed = (change, unit) => (change < 0 ? "−" : "+") + unit(Math.abs(change));

/** @param {StorageView} storage */
function storageCard({ keys: total, nodes, recent_refusals: refusals }) {
  const rows = nodes.map((node) => {
    const keys = signed(node.growth_keys_per_hour, (count) => plural(count, "key"));
    const values = [
      `Node ${node.id}`,
      stateBadge(node.state),
      integer(node.keys),
      meter(node.disk_bytes, node.disk_limit_bytes, bytes),
      meter(node.memory_bytes, node.memory_limit_bytes, bytes),
      `${signed(node.growth_bytes_per_hour, bytes)}, ${keys}`,
    ];
    return h("tr", {}, cells(values));
  });

  const columns = ["Node", "State", "Keys", "Disk", "Memory for keys", "Net growth per hour"];
  const size = total ? `About ${plural(total, "key")} in the cluster · ` : "";
  const aside = h("small", {}, size, `${plural(refusals, "refusal")} in the last five minutes`);
  return card("Storage", aside, table("Storage", columns, rows));
}

/** @param {TenantStorageView} tenant */
function quotaUsage(tenant) {
  if (!tenant.quota_keys && !tenant.quota_bytes) return "No quota";
  return `${percent(tenant.quota_usage, 1)} of ${tenant.default_quota ? "the default" : "its own"}`;
}

/** @param {StorageView} storage */
function tenantCard({ tenants }) {
  if (tenants.length === 0) return null;

  const rows = tenants.map((tenant) => {
    const name = tenant.tenant || "Shadow mode";
    const size = [integer(tenant.keys), bytes(tenant.bytes)];
    return h("tr", {}, cells([name, stateBadge(tenant.state), ...size, quotaUsage(tenant)]));
  });
  const columns = ["Tenant", "State", "Keys", "Size before compression", "Quota"];
  return card("Storage by tenant", null, table("Storage by tenant", columns, rows));
}
