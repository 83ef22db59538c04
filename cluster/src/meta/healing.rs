//! Metadata of feature version 7: which nodes are dead or drained.
//!
//! A *dead* node stays a member, and the scheduler takes it last. A *drained* node leads nothing
//! and is never declared dead, so that maintenance moves no data.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::Millis;
use serde::{Deserialize, Serialize};

use super::{MemberState, Meta, MetaState, REPLICAS, Refusal};
use crate::types::NodeId;

/// Longer than a reboot, or than moving a pod and its volume.
const DEAD_AFTER_DEFAULT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Healing {
    pub(crate) dead: BTreeSet<NodeId>,
    pub(crate) drained: BTreeSet<NodeId>,
    /// `None` until an operator sets it.
    dead_after: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HealingChange {
    /// No node has reached this one for [`Healing::dead_after`].
    Dead(NodeId),
    /// A dead node is healthy again.
    Returned(NodeId),
    Drain(NodeId),
    Undrain(NodeId),
    DeadAfter(Millis),
}

impl Healing {
    /// How long a node must be unreachable to be declared dead.
    pub(crate) fn dead_after(&self) -> Duration {
        self.dead_after.map_or(DEAD_AFTER_DEFAULT, Millis::to_std)
    }

    /// Applies a change that was proposed at version `base`. The caller has advanced the version.
    pub(super) fn apply(
        &mut self,
        meta: &mut Meta,
        base: u64,
        change: HealingChange,
    ) -> Result<(), Refusal> {
        use HealingChange::{Dead, DeadAfter, Drain, Returned, Undrain};
        match change {
            Dead(_) | Returned(_) if base < meta.places_changed => {
                return Err(Refusal::Stale(meta.places_changed));
            }
            Dead(node) | Returned(node) | Drain(node) | Undrain(node)
                if !meta.nodes.contains_key(&node) =>
            {
                return Err(Refusal::Node(node));
            }
            Dead(node) => drop(self.dead.insert(node)),
            Returned(node) => {
                self.dead.remove(&node);
                // It gets its share back as a new node would. In a small cluster it has lost none.
                let may_have_lost = meta.nodes.len() > REPLICAS;
                if let Some(member) = meta.nodes.get_mut(&node).filter(|_| may_have_lost)
                    && member.standing == MemberState::Active
                {
                    member.standing = MemberState::Joining;
                }
            }
            Drain(node) => {
                let is_drained = |it: &NodeId| *it == node || self.drained.contains(it);
                let mut hosted = meta.shards.iter().filter(|shard| shard.has(node));
                if hosted.any(|shard| shard.goal().iter().all(is_drained)) {
                    return Err(Refusal::Placement);
                }
                self.drained.insert(node);
            }
            Undrain(node) => drop(self.drained.remove(&node)),
            DeadAfter(delay) => self.dead_after = Some(delay),
        }
        meta.places_changed = meta.version;
        Ok(())
    }

    /// Forgets a node that has been removed.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.dead.remove(&node);
        self.drained.remove(&node);
    }
}

impl MetaState {
    pub(crate) fn healing(&self) -> &Healing {
        &self.summary.layout.healing
    }

    /// Whether a node is dead and all of its replicas were rebuilt elsewhere. It then counts
    /// towards no majority, so that the cluster tolerates another failure.
    pub(crate) fn is_replaced(&self, node: NodeId) -> bool {
        self.healing().dead.contains(&node) && !self.shards.iter().any(|shard| shard.has(node))
    }
}
