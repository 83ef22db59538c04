//! Shares which nodes have [`EphemeralStorage`].

use super::Client;
use crate::health::EphemeralStorage;
use crate::types::NodeId;

/// Adds the storage of the node behind `client` to its health reports.
pub fn report_ephemeral_storage(client: &Client, storage: EphemeralStorage) {
    client.health().monitor.set_ephemeral_storage(storage);
}

/// What `node` last reported. Reads only memory.
pub fn ephemeral_storage(client: &Client, node: NodeId) -> Option<EphemeralStorage> {
    client.health().ephemeral_storage(node)
}
