//! How full the queues are in which this process's commands wait for the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Client;
use crate::flow::WindowUse;
use crate::router::Router;

/// The use of one resource.
#[derive(Debug, Default)]
pub struct QueueUse {
    /// Commands for `shard_queue`, and bytes for `link` and `disk`.
    pub used: usize,
    /// The amount at which new keys are refused.
    pub limit: usize,
    /// By the digest of a [claimant](crate::flow::Claimant)'s tenant, and by that of its route.
    pub held: BTreeMap<u64, usize>,
}

/// Returns a function that reads each resource. It does not keep the node's files open.
///
/// The fullest shard stands for all of them. A link or a disk has a limit only while it is full.
pub fn queue_reader(client: &Client) -> impl Fn() -> BTreeMap<&'static str, QueueUse> + use<> {
    let router = Arc::downgrade(client.router());
    move || router.upgrade().as_deref().map(read).unwrap_or_default()
}

fn read(router: &Router) -> BTreeMap<&'static str, QueueUse> {
    let mut all = BTreeMap::new();
    if let Some((used, limit)) = router.shards().iter().map(|(_, shard)| shard.queue()).max() {
        all.insert("shard_queue", QueueUse { used, limit, held: BTreeMap::new() });
    }

    for WindowUse { cause, limit, requests } in router.flow.windows() {
        let total = all.entry(cause.name()).or_default();
        total.limit += limit;
        for (claimant, bytes) in requests {
            total.used += bytes;
            *total.held.entry(claimant.tenant).or_default() += bytes;
            *total.held.entry(claimant.route).or_default() += bytes;
        }
    }
    all
}
