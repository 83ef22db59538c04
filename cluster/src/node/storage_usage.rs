//! Measures this node's storage, and the tenants that hold most of it.

mod ranking;
mod signals;

use std::sync::Arc;

use self::ranking::Ranking;
use self::signals::Signals;
use super::Inner;
use super::background::free_bytes;
use crate::capacity::{Meter, REPORT_INTERVAL, Reading, StorageReport, TenantUse};
use crate::clock;
use crate::raft::{tallies, tenant_tallies, tenant_tally};
use crate::runtime::memory;
use crate::storage::records::Tally;

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut meter = Meter::default();
    let mut ranking = Ranking::default();
    let mut signals = Signals::new(inner.config.id);
    loop {
        if let Some(reading) = read(&inner) {
            let measured = meter.measure(reading, clock::now());
            let tenants = notable_tenants(&inner, &mut ranking).await;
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
async fn notable_tenants(inner: &Inner, ranking: &mut Ranking) -> Vec<TenantUse> {
    let mut tenants = local_tenants(inner, ranking);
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

fn local_tenants(inner: &Inner, ranking: &mut Ranking) -> Vec<TenantUse> {
    let metadata = inner.router.metadata();
    let Some(policy) = &metadata.policy else { return Vec::new() };

    let usage = |(tenant, tally): (String, Tally)| {
        let quota = policy.terms.quotas.get(&tenant).copied().unwrap_or_default();
        let is_default = inner.quotas.defaults_of(&tenant, quota).is_some();
        TenantUse { tenant, keys: tally.records, bytes: tally.bytes, quota, is_default }
    };
    // Shadow mode has the empty name, and its cap refuses no request.
    let all = || tenant_tallies(&inner.records).filter(|(name, _)| !name.is_empty()).map(usage);
    let one = |name: &str| usage((name.to_owned(), tenant_tally(&inner.records, name)));
    ranking.next_report(|| all().collect(), one)
}
