//! The alert about copies that may have served as a second cluster.
//!
//! Such a copy says that it has granted keys without its peers, and no checksum reaches its log.
//! The alert outlasts the copy, because the keys that it may hold are still missing afterwards.

use serde::{Deserialize, Serialize};

use super::{DUPLICATES_MAX, Processes, SuspectId};
use crate::types::NodeId;

/// A fenced process whose grants a node could not compare with those of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnverifiedCopy {
    /// The node whose data directory it has.
    pub node: NodeId,
    /// Its peer address.
    pub address: String,
    /// The node that has raised the alert.
    pub witness: NodeId,
}

impl Processes {
    /// Names the `suspect`, or else the accepted process of `peer`, for an operator.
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

    /// The copies that this process has reported, and that no operator has dismissed.
    pub(crate) fn unverified_copies(&self) -> Vec<UnverifiedCopy> {
        self.lock().unverified.iter().cloned().collect()
    }

    /// Operator override: the reported copies hold no key that the cluster needs.
    pub(crate) fn dismiss_unverified(&self) {
        self.lock().unverified.clear();
    }
}
