//! Measures this node's storage, and the tenants that hold most of it.

mod signals;

use std::cmp::Reverse;
use std::sync::Arc;

use self::signals::Signals;
use super::Inner;
use super::background::free_bytes;
use crate::capacity::{Meter, REPORT_INTERVAL, Reading, StorageReport, TenantUse};
use crate::clock;
use crate::raft::{tallies, tenant_tallies};
use crate::runtime::memory;

/// A report names this many tenants by their size, and as many by their share of a quota.
const TENANTS_MAX: usize = 5;

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut meter = Meter::default();
    let mut signals = Signals::new(inner.config.id);
    loop {
        if let Some(reading) = read(&inner) {
            let measured = meter.measure(reading, clock::now());
            let tenants = notable_tenants(&inner).await;
            let report = StorageReport { tenants, is_full: inner.disk.is_low(), ..measured };

            inner.router.capacity.reports().insert(inner.config.id, report.clone());
            signals.update(&report, &inner.router.storage_reports());
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// `None` if the free space cannot be read, which the disk check logs.
fn read(inner: &Inner) -> Option<Reading> {
    let (live, tombstones) = tallies(&inner.records);
    let shards = inner.router.shards();
    Some(Reading {
        store: inner.records.stats(),
        free_bytes: free_bytes(inner).ok()?,
        memory_bytes: memory::total(),
        live_bytes: shards.iter().map(|(_, shard)| shard.replica().live_bytes()).sum(),
        keys: live.records + tombstones.records,
        refusals: inner.router.capacity.refusals(),
    })
}

/// Chooses tenants by the local replicas, and adds what they have in other shards.
async fn notable_tenants(inner: &Inner) -> Vec<TenantUse> {
    let mut tenants = local_tenants(inner);
    tenants.sort_by_key(|tenant| Reverse(tenant.bytes));

    let mut smaller = tenants.split_off(TENANTS_MAX.min(tenants.len()));
    smaller.retain(|tenant| tenant.share() > 0.0);
    smaller.sort_by(|one, other| other.share().total_cmp(&one.share()));
    tenants.extend(smaller.into_iter().take(TENANTS_MAX));
    if tenants.is_empty() {
        return tenants;
    }

    let names = Vec::from_iter(tenants.iter().map(|it| it.tenant.clone()));
    let (elsewhere, _) = inner.router.usage_elsewhere(&names).await;
    for (tenant, (keys, bytes)) in tenants.iter_mut().zip(elsewhere) {
        tenant.keys += keys;
        tenant.bytes += bytes;
    }
    tenants
}

fn local_tenants(inner: &Inner) -> Vec<TenantUse> {
    let metadata = inner.router.metadata();
    let Some(policy) = &metadata.policy else { return Vec::new() };

    let tenants = tenant_tallies(&inner.records).into_iter().map(|(tenant, tally)| {
        let quota = policy.terms.quotas.get(&tenant).copied().unwrap_or_default();
        let is_default = inner.quotas.defaults_of(&tenant, quota).is_some();
        TenantUse { tenant, keys: tally.records, bytes: tally.bytes, quota, is_default }
    });
    // Shadow mode has the empty name, and its cap refuses no request.
    tenants.filter(|it| !it.tenant.is_empty()).collect()
}
