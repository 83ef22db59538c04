//! Client operations on zones, and the topology requests that depend on them.

use std::collections::BTreeSet;
use std::time::Instant;

use super::Client;
use crate::error::SubmitError;
use crate::meta::{Change, LayoutChange, MemberAddress, PlacementError, Refusal, Zones};
use crate::types::NodeId;
use crate::types::address::Address;

impl Client {
    /// The zone of each node that has one.
    pub fn zones(&self) -> Zones {
        self.inner.router.meta_state().summary.layout.zones.clone()
    }

    /// Gives `node` its zone, unless it has one. `addition` is the [`Change::Add`] of a node that
    /// is not a member yet, with its address; both then take effect together.
    ///
    /// # Errors
    /// As [`Client::change`].
    pub async fn set_zone(
        &self,
        base: u64,
        (node, zone): (NodeId, String),
        addition: Option<(Change, Address)>,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let addition = addition.map(|(change, address)| {
            (
                Box::new(change),
                address.host_name().is_some().then_some(MemberAddress::Initial(address)),
            )
        });
        let change = LayoutChange::Zones { zones: [(node, zone)].into(), addition };
        self.change_layout(base, change, deadline).await
    }

    /// Like [`Meta::removal`](crate::meta::Meta::removal), with the cluster's zones and shard sets.
    ///
    /// # Errors
    /// See [`PlacementError`].
    pub fn removal(
        &self,
        node: NodeId,
        reached: &BTreeSet<NodeId>,
    ) -> Result<Option<Change>, PlacementError> {
        self.inner.router.meta_state().checked_removal(node, reached)
    }

    /// Like [`Meta::relocation`](crate::meta::Meta::relocation), with the cluster's zones and shard
    /// sets.
    ///
    /// # Errors
    /// See [`PlacementError`].
    pub fn relocation(
        &self,
        shard: u16,
        (from, to): (NodeId, NodeId),
        reached: &BTreeSet<NodeId>,
    ) -> Result<Option<Change>, PlacementError> {
        self.inner.router.meta_state().checked_relocation(shard, from, to, reached)
    }
}
