//! Keeps the alerts about clones that may have served in a split brain.
//!
//! Suppose that the old hosts of nodes 2 and 3 boot, reach only each other, and serve requests as a
//! separate cluster. Later one of them reaches node 1, which sidelines it. The clone reports that
//! it has granted keys since it started without one of its peers. Node 1 tries to check that
//! against its own log checksums, but they may no longer reach back to the end of the clone's log.
//! Node 1 then keeps serving, and raises an alert.
//!
//! The alert remains after the clone has stopped, because this cluster still lacks any keys that
//! the clone has granted. It is kept in memory, until an operator dismisses it or this process
//! ends.

use serde::{Deserialize, Serialize};

use super::{DUPLICATES_MAX, Processes, SuspectId};
use crate::types::NodeId;

/// A sidelined process that may have granted keys in a split brain. A node could not compare the
/// process's log with its own to find out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnverifiedCopy {
    /// The node whose data directory the process has.
    pub node: NodeId,
    /// The process's peer address.
    pub address: String,
    /// The node that has raised the alert.
    pub witness: NodeId,
}

impl Processes {
    /// The address that names a process for an operator: the address of `suspect` if one is given,
    /// and otherwise the address of the process that this node accepts for `peer`.
    pub(crate) fn address_of(&self, peer: NodeId, suspect: Option<SuspectId>) -> String {
        let state = self.lock();
        let address = match suspect {
            Some(suspect) => state.suspects.address_of(suspect),
            None => state.accepted.get(&peer).map(|accepted| accepted.address.as_str()),
        };
        address.unwrap_or(super::UNKNOWN_ADDRESS).to_owned()
    }

    /// Raises the alert about the process of `node` at `address`.
    pub(crate) fn report_unverified(&self, node: NodeId, address: String) {
        let copy = UnverifiedCopy { node, address, witness: self.node };
        let mut state = self.lock();
        if state.unverified.len() < DUPLICATES_MAX && state.unverified.insert(copy.clone()) {
            tracing::error!(
                node = node.0,
                address = copy.address,
                "a copy of a node's data directory may have served as a second cluster. If it has \
                 served requests, their keys can run again until you import them with `oncegate \
                 records import`. See `second cluster` in the runbook"
            );
        }
    }

    /// The alerts that this process has raised, and that no operator has dismissed.
    pub(crate) fn unverified_copies(&self) -> Vec<UnverifiedCopy> {
        self.lock().unverified.iter().cloned().collect()
    }

    /// Clears the alerts, because an operator has declared with `accept-divergence` that the
    /// reported clones hold no key that the cluster needs.
    pub(crate) fn dismiss_unverified(&self) {
        self.lock().unverified.clear();
    }
}
