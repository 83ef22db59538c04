//! Metadata changes and their validation.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::Timestamp;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    Home, INLINE_POLICY_BYTES_MAX, Member, MemberState, Meta, POLICY_BYTES_MAX, Placement,
    PolicyDocument, Quarantine, QuarantineEnd, Renaming,
};
use crate::types::NodeId;

/// The maximum cluster size. Nodes form a full mesh.
pub const NODES_MAX: usize = 100;

/// A change and its base version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// When it was proposed, by the proposer's clock; for people to read, never for decisions.
    pub(crate) at: Timestamp,
    /// The metadata version that the proposer saw.
    pub(crate) base: u64,
    pub(crate) change: Change,
}

/// The new metadata version, or why the change was refused.
pub(crate) type ChangeOutcome = Result<u64, Refusal>;

/// A change to the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates the cluster.
    Found {
        /// The initial members. Each starts with a replica of every shard; the shards then move to
        /// their target placements.
        nodes: BTreeMap<NodeId, Member>,
        /// How many shards there are.
        shards: u16,
        /// Its homes.
        homes: Vec<Home>,
        /// Its first policy.
        policy: Option<PolicyDocument>,
    },
    /// Activates a policy. Its version numbers are assigned when the change is applied.
    Policy(PolicyDocument),
    /// Stages a policy that renames records. The shards are switched next.
    Rename(PolicyDocument),
    /// Activates the staged policy after every shard has switched.
    Renamed,
    /// Discards the staged policy. The active policy gets a new naming version, because some shards
    /// may have switched.
    KeepNames,
    /// Records a restore. Proposed when it starts and again when all records are written.
    Quarantine {
        /// The epoch that has begun.
        epoch: u8,
        /// When the backup was finished.
        backup_at: Timestamp,
    },
    /// Allows keys that are absent from the backup to execute.
    EndQuarantine {
        /// The restore epoch.
        epoch: u8,
        /// The operator who ended the quarantine.
        by: String,
        /// The operator's reason.
        reason: String,
    },
    /// A node is added; it has no replicas yet.
    Add {
        /// Its id, which no node had before.
        node: NodeId,
        /// The node.
        member: Member,
    },
    /// Binds an added node to its data directory when it first connects.
    Enter {
        /// The node.
        node: NodeId,
        /// The unique id of the node's data directory.
        instance: [u8; 16],
    },
    /// Changes a node's membership state.
    Stand {
        /// The node.
        node: NodeId,
        /// The new state.
        standing: MemberState,
    },
    /// Removes a node that has no replicas left.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Changes a node's address.
    Move {
        /// The node.
        node: NodeId,
        /// The new address.
        addr: std::net::SocketAddr,
    },
    /// Sets a shard's target placement.
    Place {
        /// The shard.
        shard: u16,
        /// The nodes; one at least, each once.
        replicas: Vec<NodeId>,
    },
    /// Records that shards have reached their target placements.
    Placed {
        /// The shards and their placements.
        shards: Vec<(u16, Vec<NodeId>)>,
    },
}

/// Why a change was not made. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// A conflicting change produced this version.
    #[error("the cluster was changed concurrently (version {0}); review its state and retry")]
    Stale(u64),
    /// The change is not valid in the cluster's current state.
    #[error("the change is not valid in the cluster's current state")]
    State,
    /// A rename is in progress.
    #[error("a change that renames records is in progress; retry shortly")]
    Renaming,
    /// The node is unknown, was already added, or exceeds the node limit.
    #[error("node {0} is unknown, was already added, or exceeds the node limit")]
    Node(NodeId),
    /// The placement is invalid.
    #[error("a shard's replicas must be placed on distinct cluster members")]
    Placement,
    /// The policy is too long.
    #[error(
        "a policy is limited to {POLICY_BYTES_MAX} bytes, and to {INLINE_POLICY_BYTES_MAX} bytes \
         until every node and gateway is upgraded"
    )]
    TooLong,
}

impl Change {
    /// The time to add to a deadline for uploading this change's policy, at 512 KiB/s.
    pub fn upload_time(&self) -> Duration {
        Duration::from_secs(self.policy_bytes() as u64 / (512 << 10))
    }

    /// The length of the policy text that this change carries.
    pub(crate) fn policy_bytes(&self) -> usize {
        match self {
            Self::Found { policy: Some(policy), .. }
            | Self::Policy(policy)
            | Self::Rename(policy) => policy.text.len(),
            _ => 0,
        }
    }

    pub(crate) fn policy_mut(&mut self) -> Option<&mut PolicyDocument> {
        match self {
            Self::Found { policy, .. } => policy.as_mut(),
            Self::Policy(policy) | Self::Rename(policy) => Some(policy),
            _ => None,
        }
    }
}

impl Meta {
    /// Applies an entry or refuses it.
    pub(crate) fn apply(&mut self, entry: &Entry) -> ChangeOutcome {
        if entry.base > self.version {
            // Callers learn the current version by proposing against a future one.
            return Err(Refusal::Stale(self.version));
        }
        let changed = *self.changed(&entry.change);
        if entry.base < changed {
            return Err(Refusal::Stale(changed));
        }
        let mut next = self.clone();
        next.change(entry.at, &entry.change)?;
        next.version += 1;
        *next.changed(&entry.change) = next.version;
        *self = next;
        Ok(self.version)
    }

    /// The version that last changed the same part of the metadata.
    fn changed(&mut self, change: &Change) -> &mut u64 {
        match change {
            Change::Policy(_)
            | Change::Rename(_)
            | Change::Renamed
            | Change::KeepNames
            | Change::Quarantine { .. }
            | Change::EndQuarantine { .. } => &mut self.policy_changed,
            Change::Found { .. }
            | Change::Add { .. }
            | Change::Enter { .. }
            | Change::Stand { .. }
            | Change::Remove { .. }
            | Change::Move { .. }
            | Change::Place { .. }
            | Change::Placed { .. } => &mut self.places_changed,
        }
    }

    fn change(&mut self, at: Timestamp, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::Found { nodes, shards, homes, policy } => {
                if self.version != 0 {
                    return Err(Refusal::State);
                }
                let kept: usize = homes.iter().map(|home| usize::from(home.shards)).sum();
                if kept > 0 && kept >= usize::from(*shards) {
                    return Err(Refusal::Placement);
                }
                self.nodes.clone_from(nodes);
                self.homes.clone_from(homes);
                self.place_first(*shards)?;
                let first = policy.as_ref().map(|policy| self.following(at, policy, 0));
                self.policy = first;
            }
            Change::Policy(policy) => {
                self.check_policy(policy)?;
                self.policy = Some(self.following(at, policy, self.naming()));
            }
            Change::Rename(policy) => {
                self.check_policy(policy)?;
                let policy = self.following(at, policy, self.naming() + 1);
                self.renaming = Some(Renaming { policy, since: at });
            }
            Change::Renamed => {
                let renaming = self.renaming.take().ok_or(Refusal::State)?;
                self.policy = Some(renaming.policy);
            }
            Change::KeepNames => {
                let renaming = self.renaming.take().ok_or(Refusal::State)?;
                let kept = self.policy.as_mut().ok_or(Refusal::State)?;
                kept.naming = renaming.policy.naming + 1;
            }
            Change::Quarantine { .. } | Change::EndQuarantine { .. } => self.restore(at, change)?,
            _ => return self.change_places(change),
        }
        Ok(())
    }

    /// Applies a membership or placement change.
    fn change_places(&mut self, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::Add { node, member } => {
                let was = self.nodes.contains_key(node) || self.removed.contains(node);
                if self.version == 0 || was || self.nodes.len() >= NODES_MAX {
                    return Err(Refusal::Node(*node));
                }
                self.nodes.insert(*node, member.clone());
            }
            Change::Enter { node, instance } => {
                let known = &mut self.member(*node)?.instance;
                if known.is_some() {
                    return Err(Refusal::Node(*node));
                }
                *known = Some(*instance);
            }
            Change::Stand { node, standing: status } => self.member(*node)?.standing = *status,
            Change::Move { node, addr } => self.member(*node)?.addr = *addr,
            Change::Remove { node } => {
                self.member(*node)?;
                if self.shards.iter().any(|placement| placement.has(*node)) {
                    return Err(Refusal::Placement);
                }
                self.nodes.remove(node);
                self.removed.insert(*node);
            }
            Change::Place { shard, replicas } => {
                self.check_placement(replicas)?;
                let placement = self.placement(*shard)?;
                // Nodes in the previous target may already be voters.
                placement.replicas.extend(placement.next.take().into_iter().flatten());
                placement.replicas.sort_unstable();
                placement.replicas.dedup();
                placement.next = (placement.replicas != *replicas).then(|| replicas.clone());
            }
            Change::Placed { shards } => {
                for (shard, replicas) in shards {
                    let placement = self.placement(*shard)?;
                    if placement.next.as_ref() != Some(replicas) {
                        return Err(Refusal::Placement);
                    }
                    *placement = Placement { replicas: replicas.clone(), next: None };
                }
            }
            _ => return Err(Refusal::State),
        }
        Ok(())
    }

    /// The changes that come with a restore from a backup.
    fn restore(&mut self, at: Timestamp, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::Quarantine { epoch, backup_at } => {
                let (epoch, backup_at) = (*epoch, *backup_at);
                self.quarantine = Some(Quarantine { epoch, backup_at, since: at, ended: None });
            }
            Change::EndQuarantine { epoch, by, reason } => {
                let quarantine = self.quarantine.as_mut().filter(|it| it.epoch == *epoch);
                let quarantine = quarantine.filter(|it| it.ended.is_none());
                let ended = QuarantineEnd { at, by: by.clone(), reason: reason.clone() };
                quarantine.ok_or(Refusal::State)?.ended = Some(ended);
            }
            _ => return Err(Refusal::State),
        }
        Ok(())
    }

    fn member(&mut self, node: NodeId) -> Result<&mut Member, Refusal> {
        self.nodes.get_mut(&node).ok_or(Refusal::Node(node))
    }

    fn placement(&mut self, shard: u16) -> Result<&mut Placement, Refusal> {
        self.shards
            .get_mut(usize::from(shard))
            .filter(|it| !it.is_dropped())
            .ok_or(Refusal::Placement)
    }

    /// Places every shard on all initial members and sets its target placement.
    fn place_first(&mut self, shards: u16) -> Result<(), Refusal> {
        let members: Vec<_> = self.nodes.keys().copied().collect();
        self.check_placement(&members)?;
        let everywhere = Placement { replicas: members.clone(), next: None };
        self.shards = vec![everywhere; usize::from(shards)];
        let goals = self.first_placements();
        for (placement, goal) in self.shards.iter_mut().zip(goals) {
            placement.next = (goal != members).then_some(goal);
        }
        Ok(())
    }

    pub(super) fn check_placement(&self, replicas: &[NodeId]) -> Result<(), Refusal> {
        let mut sorted = replicas.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let known = sorted.iter().all(|node| self.nodes.contains_key(node));
        if replicas.is_empty() || sorted.len() < replicas.len() || !known {
            return Err(Refusal::Placement);
        }
        Ok(())
    }

    fn check_policy(&self, policy: &PolicyDocument) -> Result<(), Refusal> {
        if self.version == 0 {
            return Err(Refusal::State);
        }
        if policy.text.len() > INLINE_POLICY_BYTES_MAX {
            return Err(Refusal::TooLong);
        }
        if self.renaming.is_some() { Err(Refusal::Renaming) } else { Ok(()) }
    }

    /// Numbers `policy` as the successor of the active policy.
    fn following(&self, at: Timestamp, policy: &PolicyDocument, naming: u64) -> PolicyDocument {
        let version = self.policy.as_ref().map_or(1, |policy| policy.version + 1);
        PolicyDocument { version, naming, at, ..policy.clone() }
    }
}
