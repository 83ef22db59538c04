//! What the nodes' health reports say about each node. These functions read only memory.

use tokio::sync::watch;

use super::Client;
use crate::transport::{Duplicate, UnverifiedCopy};
use crate::types::{NodeId, ShardId};

/// Why `node` cannot be relied on, and the next step. The phrase follows the words "node N".
pub fn node_fault(client: &Client, node: NodeId) -> Option<String> {
    client.health().fault(node)
}

/// Makes the node behind `client` unready, and tells its peers, whenever `cause` says why its
/// process turns clients away. The cause follows the word "because".
pub fn report_refusal(client: &Client, cause: watch::Receiver<Option<String>>) {
    client.health().monitor.follow_refusal(cause);
}

/// Whether the [`node_fault`] of `node` comes from [`report_refusal`].
pub fn refuses_clients(client: &Client, node: NodeId) -> bool {
    client.health().refuses_clients(node)
}

/// The node IDs that two running processes use.
pub fn duplicates(client: &Client) -> Vec<Duplicate> {
    client.health().duplicates()
}

/// The copies that may have served as a second cluster, although no checksum shows it.
pub fn unverified_copies(client: &Client) -> Vec<UnverifiedCopy> {
    client.health().unverified_copies()
}

/// Whether the known leader of `shard` is only the last one before an outage.
pub fn has_former_leader(client: &Client, shard: ShardId) -> bool {
    client.control().status.has_former_leader(shard)
}
