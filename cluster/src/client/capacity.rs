//! The edge's access to what the nodes report about their storage.

use std::collections::BTreeMap;

use protocol::RecordName;

use super::Client;
use crate::capacity::{DefaultQuotas, StorageReport};
use crate::clock;
use crate::types::NodeId;

/// Tells the node behind `client` which quotas of the active policy are defaults.
pub fn set_default_quotas(client: &Client, defaults: DefaultQuotas) {
    client.router().capacity.set_defaults(defaults);
}

/// The last report of each node that stores a shard. Reads only memory.
pub fn storage_reports(client: &Client) -> BTreeMap<NodeId, StorageReport> {
    client.router().storage_reports()
}

impl Client {
    /// Whether the replicas of `name` can spare `bytes` that need not be stored. If so, counts
    /// them as spent. Reads only memory.
    pub fn take_spare_storage(&self, name: &RecordName, bytes: u64) -> bool {
        let router = self.router();
        let metadata = router.metadata();
        let shard = metadata.shards.get(usize::from(router.shard_of(name).0));
        let replicas = shard.map(|shard| shard.goal()).unwrap_or_default();
        router.capacity.take_spare(replicas, bytes, clock::now())
    }
}
