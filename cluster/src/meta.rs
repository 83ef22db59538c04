//! The cluster metadata: nodes, replica placement, homes and policy. It is replicated to every node
//! by a dedicated Raft group, the *meta group*.
//!
//! This module does no I/O. Each [`Change`] carries the version that its proposer saw, and
//! `Meta::apply` refuses it if the same part (policy or topology) has changed since. A retried
//! change therefore applies once, and only one of two conflicting changes succeeds.

mod annex;
mod change;
pub(crate) mod chunks;
pub(crate) mod databases;
mod extension;
mod first_look;
mod healing;
mod history;
mod hold;
mod layout;
pub mod placement;
mod requests;
mod scheduler;
mod state;
#[cfg(test)]
mod tests;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::annex::{Annex, AnnexChange, SealedConstants};
pub use self::annex::{AuditId, ENDED_SCOPES_MAX, EndedScope, StoredConstant};
pub use self::change::{Change, NODES_MAX, Refusal};
pub(crate) use self::change::{ChangeOutcome, Entry};
pub(crate) use self::extension::{Constants, Extension, MemberAddress};
pub(crate) use self::first_look::FirstLook;
pub(crate) use self::healing::{Healing, HealingChange};
pub(crate) use self::history::{History, NamingsChange};
pub use self::history::{POLICY_VERSIONS_MAX, PREVIOUS_SCHEMES_BYTES_MAX, PreviousSchemes};
pub(crate) use self::hold::{Evidence, Hold, HoldChange};
pub use self::layout::{
    DRAINING_SETS_MAX, SetError, SetPlan, SetSpec, SetState, ShardSet, Survive,
};
pub(crate) use self::layout::{
    Layout, LayoutChange, LayoutProposal, SHARD_IDS_MAX, SetInfo, SetUse, initial_sets,
};
pub use self::requests::TopologyError;
pub use self::scheduler::REPLICAS;
pub(crate) use self::state::{MetaCommand, MetaState, Proposal, SharedMetaState, Summary};
pub use self::zones::{PlacementError, Zones};
use crate::types::{NodeId, Quota};

/// The largest policy text: enough for 50,000 tenants with a home, a quota and three keys each.
pub const POLICY_BYTES_MAX: usize = 32 << 20;

/// The largest policy text in one log entry. A larger one is stored in chunks, which requires
/// `features::LARGE_POLICIES`. Replaying old logs depends on this value.
pub const INLINE_POLICY_BYTES_MAX: usize = 1 << 20;

/// The cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Counts changes; 0 before the cluster is formed.
    pub version: u64,
    /// The version of the last policy change.
    pub policy_changed: u64,
    /// The version of the last topology change.
    pub places_changed: u64,
    /// The nodes of the cluster.
    pub nodes: BTreeMap<NodeId, Member>,
    /// The ids of nodes that were removed; none is used again.
    pub removed: BTreeSet<NodeId>,
    /// The placement of each shard, by ID. A shard that has been dropped has no replicas.
    pub shards: Vec<Placement>,
    /// The homes that the cluster was created with, in the order of their shards. See
    /// [`Client::shard_sets`](crate::Client::shard_sets) for the current ones.
    pub homes: Vec<Home>,
    /// The active policy, if any.
    pub policy: Option<PolicyDocument>,
    /// A staged policy that renames records, pending until all shards have switched.
    pub renaming: Option<Renaming>,
    /// The latest quarantine, if the cluster was restored from a backup.
    pub quarantine: Option<Quarantine>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Where the other nodes and gateways reach it. The IP address is unspecified if the node has
    /// a host name; see [`Client::addresses`](crate::Client::addresses).
    pub addr: SocketAddr,
    /// The node's region.
    pub region: String,
    /// The unique id of its data directory; `None` until it first connects.
    pub instance: Option<[u8; 16]>,
    /// The node's membership state.
    pub standing: MemberState,
}

/// The node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It has been added and is getting its replicas.
    Joining,
    /// It belongs to the cluster.
    Active,
    /// Its replicas are moving to other nodes.
    Leaving,
}

/// The current and target nodes of a shard's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The current nodes.
    pub replicas: Vec<NodeId>,
    /// The target nodes, while the shard is moving.
    pub next: Option<Vec<NodeId>>,
}

impl Placement {
    /// The placement after any pending move.
    pub fn goal(&self) -> &[NodeId] {
        self.next.as_ref().unwrap_or(&self.replicas)
    }

    /// Whether a node has a replica, or is to have one.
    pub fn has(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.goal().contains(&node)
    }

    /// Whether the shard has been dropped with its set.
    pub(crate) fn is_dropped(&self) -> bool {
        self.replicas.is_empty()
    }

    /// The replicas with `to` in the place of `from`.
    fn replaced(&self, from: NodeId, to: NodeId) -> Vec<NodeId> {
        let stays = self.replicas.iter().copied().filter(|node| *node != from);
        let mut replicas: Vec<_> = stays.chain([to]).collect();
        replicas.sort_unstable();
        replicas
    }
}

/// Shards whose leaders prefer a region. A tenant that has this home keeps its keys there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// Its name.
    pub name: String,
    /// The first of its shards; the others follow.
    pub first_shard: u16,
    /// How many there are.
    pub shards: u16,
    /// The region in which its leaders should be.
    pub prefer: String,
}

/// A stored policy. The cluster treats the text as opaque and uses only the other fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyDocument {
    /// Counts policies, from 1.
    pub version: u64,
    /// The naming version, from 0, incremented by renames. A shard refuses claims that carry a
    /// different one.
    pub naming: u64,
    /// The text.
    pub text: String,
    /// Who applied it.
    pub author: String,
    /// When, by the clock of the node that took it.
    pub at: Timestamp,
    /// The parts of a policy that the cluster enforces.
    pub terms: PolicyTerms,
}

/// The parts of a policy that the cluster enforces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyTerms {
    /// Storage quotas by tenant. Unlisted tenants are unlimited.
    pub quotas: BTreeMap<String, Quota>,
    /// The regions that homes prefer, by the homes' names. No home has the empty name; that entry
    /// is opaque to the cluster and records the syntax of the policy text.
    pub prefer: BTreeMap<String, String>,
}

/// A staged policy that renames records, pending until all shards have switched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renaming {
    /// The policy.
    pub policy: PolicyDocument,
    /// When the rename started.
    pub since: Timestamp,
}

/// After a restore, keys absent from the backup do not execute until an operator allows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The restore epoch.
    pub epoch: u8,
    /// When the backup was finished.
    pub backup_at: Timestamp,
    /// When the quarantine started.
    pub since: Timestamp,
    /// Who ended it.
    pub ended: Option<QuarantineEnd>,
}

/// The audit record of ending a quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuarantineEnd {
    /// When it ended.
    pub at: Timestamp,
    /// The operator who ended the quarantine.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

impl Meta {
    /// The naming that claims should carry.
    pub fn naming(&self) -> u64 {
        self.policy.as_ref().map_or(0, |policy| policy.naming)
    }

    /// The nodes that are not about to leave.
    pub fn staying(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        let stays = |member: &Member| member.standing != MemberState::Leaving;
        self.nodes.iter().filter(move |(_, it)| stays(it)).map(|(id, it)| (*id, it))
    }

    /// The distinct current and target replica sets that tolerate the loss of a node.
    pub(crate) fn replica_groups(&self) -> Vec<Vec<NodeId>> {
        let groups = self.shards.iter().flat_map(|it| [it.replicas.as_slice(), it.goal()]);
        let groups: BTreeSet<_> = groups.filter(|group| group.len() >= REPLICAS).collect();
        groups.into_iter().map(<[_]>::to_vec).collect()
    }

    /// The region of a node.
    pub fn region(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node).map(|member| member.region.as_str())
    }

    /// The preferred region for a shard's leader, if any.
    pub fn preferred_region(&self, shard: u16) -> Option<&str> {
        let home = self.homes.iter().find(|home| home.has(shard))?;
        let changed = self.policy.as_ref().and_then(|it| it.terms.prefer.get(&home.name));
        Some(changed.unwrap_or(&home.prefer))
    }
}

impl Home {
    /// Whether a shard is one of this home's.
    pub fn has(&self, shard: u16) -> bool {
        shard >= self.first_shard && shard - self.first_shard < self.shards
    }
}
