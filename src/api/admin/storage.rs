//! The storage in the cluster status: how full it is, who holds it, and who is refused.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster::{Client, NodeId, Pressure, StorageReport, TenantUse, storage_reports};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The usage of a quota from which the status warns, as `OncegateQuotaFilling` does.
const FILLING_FROM: f64 = 0.8;

/// What the nodes last reported about their storage.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct StorageView {
    /// `ok`; `filling` if a node or a quota is getting short; or `refusing` if a tenant is at its
    /// quota or a disk is full.
    pub(crate) state: String,
    /// The claims that a quota or a full disk has refused in the last five minutes.
    pub(crate) recent_refusals: u64,
    /// An estimate of the keys in the cluster, including those that have just ended.
    pub(crate) keys: Option<u64>,
    pub(crate) nodes: Vec<NodeStorageView>,
    /// The tenants that hold most and those that are closest to their quotas, largest first.
    pub(crate) tenants: Vec<TenantStorageView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct NodeStorageView {
    pub(crate) id: u64,
    /// `ok`; `short` or `critical` while default quotas bind; `full`; or `unknown` while the node
    /// is unreachable. The other fields are then those of its last report.
    pub(crate) state: String,
    /// The used share of its disk or of its memory for keys, whichever is higher, from 0 to 1.
    pub(crate) usage: f64,
    pub(crate) disk_bytes: u64,
    /// The size at which the records would leave only the reserve for compaction free.
    pub(crate) disk_limit_bytes: u64,
    pub(crate) keys: u64,
    /// An estimate of the memory that those keys take.
    pub(crate) memory_bytes: u64,
    pub(crate) memory_limit_bytes: u64,
    /// New records less expired ones, over up to an hour. It can be negative.
    pub(crate) growth_bytes_per_hour: i64,
    pub(crate) growth_keys_per_hour: i64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantStorageView {
    pub(crate) tenant: String,
    /// `ok`, `filling`, `money_only` if only operations with `money` get new keys, or `refused`.
    pub(crate) state: String,
    pub(crate) keys: u64,
    /// The size of its records before compression, as quotas count it.
    pub(crate) bytes: u64,
    pub(crate) quota_keys: Option<u64>,
    pub(crate) quota_bytes: Option<u64>,
    /// Whether the quota is the default, which binds only while storage is short.
    pub(crate) default_quota: bool,
    /// New keys are refused from 1. It is 0 without a quota.
    pub(crate) quota_usage: f64,
}

impl StorageView {
    pub(super) fn of(client: &Client) -> Self {
        let reports = storage_reports(client);
        let members = client.status().members;
        let is_connected = |id: &NodeId| members.iter().any(|it| it.peer.id == *id && it.connected);

        // A silent node's storage still counts, but its view of the tenants is out of date.
        let current = reports.iter().filter(|(id, _)| is_connected(id)).map(|(_, report)| report);
        let mut tenants = Vec::from_iter(current.clone().flat_map(|report| &report.tenants));
        tenants.sort_by_key(|tenant| Reverse(tenant.bytes));
        let mut seen = BTreeSet::new();
        tenants.retain(|it| seen.insert(it.tenant.clone()));
        let tenants = Vec::from_iter(tenants.iter().map(|it| TenantStorageView::new(it, &reports)));

        let usage = tenants.iter().map(|tenant| tenant.quota_usage).fold(0.0, f64::max);
        let state = if usage >= 1.0 || reports.values().any(|report| report.is_full) {
            "refusing"
        } else if usage >= FILLING_FROM || pressure(&reports) > Pressure::Ample {
            "filling"
        } else {
            "ok"
        };

        Self {
            state: state.to_owned(),
            recent_refusals: current.map(|report| report.recent_refusals).sum(),
            keys: cluster_keys(client, &reports),
            nodes: reports
                .iter()
                .map(|(id, report)| NodeStorageView::new(*id, report, is_connected(id)))
                .collect(),
            tenants,
        }
    }
}

impl NodeStorageView {
    fn new(id: NodeId, report: &StorageReport, is_connected: bool) -> Self {
        let state = match report.pressure {
            _ if !is_connected => "unknown",
            _ if report.is_full => "full",
            Pressure::Ample => "ok",
            Pressure::Short => "short",
            Pressure::Critical => "critical",
        };
        Self {
            id: id.0,
            state: state.to_owned(),
            usage: report.fullness(),
            disk_bytes: report.disk.used,
            disk_limit_bytes: report.disk.limit,
            keys: report.keys,
            memory_bytes: report.memory.used,
            memory_limit_bytes: report.memory.limit,
            growth_bytes_per_hour: report.bytes_per_hour,
            growth_keys_per_hour: report.keys_per_hour,
        }
    }
}

impl TenantStorageView {
    fn new(tenant: &TenantUse, reports: &BTreeMap<NodeId, StorageReport>) -> Self {
        let quota_usage = tenant.quota_usage(reports.values());
        let state = match quota_usage {
            ..FILLING_FROM => "ok",
            FILLING_FROM..1.0 => "filling",
            _ if tenant.is_default && pressure(reports) == Pressure::Short => "money_only",
            _ => "refused",
        };
        Self {
            tenant: tenant.tenant.clone(),
            state: state.to_owned(),
            keys: tenant.keys,
            bytes: tenant.bytes,
            quota_keys: tenant.quota.records,
            quota_bytes: tenant.quota.bytes,
            default_quota: tenant.is_default,
            quota_usage,
        }
    }
}

/// Divides the nodes' keys by the copies that those nodes have of a shard.
fn cluster_keys(client: &Client, reports: &BTreeMap<NodeId, StorageReport>) -> Option<u64> {
    let metadata = client.meta().borrow().clone();
    let shards = metadata.shards.iter().filter(|shard| !shard.replicas.is_empty());
    let replicas = shards.clone().flat_map(|shard| &shard.replicas);
    let reported = replicas.filter(|node| reports.contains_key(node)).count() as u64;

    let keys = reports.values().map(|report| report.keys);
    let estimate = (keys.clone().sum::<u64>() * shards.count() as u64).checked_div(reported);
    // A replica that is being rebuilt lowers the sum.
    estimate.max(keys.max())
}

fn pressure(reports: &BTreeMap<NodeId, StorageReport>) -> Pressure {
    reports.values().map(|report| report.pressure).max().unwrap_or_default()
}
