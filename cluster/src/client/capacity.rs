//! The edge's access to what the nodes report about their storage.

use std::collections::BTreeMap;

use super::Client;
use crate::capacity::{DefaultQuotas, StorageReport};
use crate::types::NodeId;

/// Tells the node behind `client` which quotas of the active policy are defaults.
pub fn set_default_quotas(client: &Client, defaults: DefaultQuotas) {
    client.router().capacity.set_defaults(defaults);
}

/// The last report of each node that stores a shard. Reads only memory.
pub fn storage_reports(client: &Client) -> BTreeMap<NodeId, StorageReport> {
    client.router().storage_reports()
}
