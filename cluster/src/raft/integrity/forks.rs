//! Finds out whether copies have served as a second cluster.
//!
//! Fencing such copies is not enough. They hold keys that the originals lack, so a retry would
//! execute again there. The originals must stop too, until an operator decides. But copies that
//! have only elected a leader must stop nobody, and their logs differ as well.
//!
//! [Checksums](super::divergence) tell the two cases apart while the logs are close. A former host
//! is usually too far behind for that, so it also keeps its own account: a node that opens without
//! one of its peers notes its fence counters, and reports whether they have changed since.
//!
//! That account proves nothing, so it only raises an alert. The counters also change if the node
//! serves in the real cluster before its disk is copied, or if the copy applies its log's tail.
//! No better count would help: a witness that was down then sees what a second cluster shows it.

use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::divergence::{Comparison, LogRelation};
use super::{Fault, Integrity, Report};
use crate::features::RELEASE_0_11;
use crate::raft::Replica;
use crate::types::NodeId;

/// What the checksums of one shard say about a process whose numbers do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForkCheck {
    /// It has no writes of its own, or else the shard is now stopped.
    Decided,
    /// It is ahead of this replica, so only a leader can decide.
    AwaitsLeader,
    /// They do not reach back to the end of its log.
    OutOfReach,
}

/// A start that some peers have not verified. They may know a later state of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnverifiedStart {
    absent: BTreeSet<NodeId>,
    /// The sum of the replicas' fence counters at the earliest such start.
    fences: u64,
}

fn fences(replicas: &[Replica]) -> u64 {
    replicas
        .iter()
        .map(|replica| replica.counters().last_fence.as_number())
        .fold(0, u64::wrapping_add)
}

impl Integrity {
    /// Notes which of the `expected` peers have not verified this start. Call it before
    /// [`Integrity::open`].
    pub(crate) fn note_absent(&self, expected: impl Iterator<Item = NodeId>, replicas: &[Replica]) {
        let absent = BTreeSet::from_iter(expected.filter(|peer| !self.is_verified(*peer)));
        // A fenced node gets its state from a leader, and needs no peer to vouch for it.
        if absent.is_empty() || self.is_rolled_back() {
            return;
        }

        let fences = fences(replicas);
        self.update(|state| {
            let none = UnverifiedStart { absent: BTreeSet::new(), fences };
            state.ledger.unverified.get_or_insert(none).absent.extend(absent);
        });
    }

    /// Forgets the absent peers that have verified this node since, or are no longer members.
    /// Returns whether none is left.
    pub(crate) fn review_absent(&self, is_member: impl Fn(NodeId) -> bool) -> bool {
        let Some(mut start) = self.lock().ledger.unverified.clone() else { return true };
        let before = start.absent.len();
        start.absent.retain(|peer| is_member(*peer) && !self.is_verified(*peer));

        let is_verified = start.absent.is_empty();
        if start.absent.len() < before {
            self.update(|state| state.ledger.unverified = (!is_verified).then_some(start));
        }
        is_verified
    }

    /// Whether this node has turned out to be a copy after it granted keys without a witness.
    pub(super) fn has_granted_unverified(&self, replicas: &[Replica]) -> bool {
        let at_start = self.lock().ledger.unverified.as_ref().map(|start| start.fences);
        self.is_rolled_back() && at_start.is_some_and(|at_start| at_start != fences(replicas))
    }

    /// Takes the account out of `report` if its receiver, which has this wire `version`, would stop
    /// its cluster on it.
    pub(crate) fn withhold_self_report(&self, report: &mut Report, version: u16) {
        if version >= RELEASE_0_11 || !report.admits_unverified_grants() {
            return;
        }

        report.has_granted_unverified = Some(false);
        if !std::mem::replace(&mut self.lock().has_withheld_self_report, true) {
            tracing::error!(
                "this copy of a data directory may have served as a second cluster, and a peer is \
                 too old to raise the alert. See `second cluster` in the runbook"
            );
        }
    }

    /// Stops `replica` on every node if the sender of `report`, whose numbers do not count, belongs
    /// to a second cluster that has served. `leader_index` is the end of the log, if a leader has
    /// confirmed that since the report arrived.
    pub(crate) fn check_for_fork(
        &self,
        peer: NodeId,
        report: &Report,
        replica: &Replica,
        leader_index: Option<u64>,
    ) -> ForkCheck {
        let shard = replica.shard;
        let theirs = report.groups.get(&shard.0).and_then(|group| group.checksum);
        let Some(theirs) = theirs else { return ForkCheck::Decided };

        let log = report.evidence.get(&shard.0).map(|evidence| evidence.log);
        let voters = replica.progress().voter_sets.concat();
        let has_self_report = report.has_granted_unverified.is_some();
        let relation = replica.position.checksums.relation(theirs, log, &voters, has_self_report);
        let must_stop = match relation {
            LogRelation::Shared => false,
            LogRelation::ForkedWithWrites => true,
            // A node that has not met all of its peers may belong to the second cluster itself.
            LogRelation::ForkedWithoutWrites => self.lock().ledger.unverified.is_some(),
            LogRelation::Forgotten => return ForkCheck::OutOfReach,
            LogRelation::Ahead(index) => match leader_index {
                Some(end) if end < index => true,
                _ => return ForkCheck::AwaitsLeader,
            },
        };

        if must_stop && self.lock().forks.insert(shard) {
            tracing::error!(
                shard = shard.0,
                node = peer.0,
                "a process with a copy of a node's data directory belongs to a second cluster, \
                 which may hold keys that this one lacks"
            );
            replica.gate.diverge(peer);
        }
        ForkCheck::Decided
    }

    /// Whether the sender of `report` has entries that no leader here can continue.
    pub(crate) fn has_other_log(report: &Report, replicas: &[Replica]) -> bool {
        replicas.iter().any(|replica| {
            let Some(group) = report.groups.get(&replica.shard.0) else { return false };
            let log = report.evidence.get(&replica.shard.0).map(|evidence| evidence.log);
            let comparison =
                group.checksum.and_then(|it| replica.position.checksums.compare(it, log));
            group.diverged || comparison == Some(Comparison::Forked)
        })
    }

    /// Whether an operator has overridden a divergence since `time`.
    pub(crate) fn has_accepted_divergence_since(&self, time: Instant) -> bool {
        self.lock().accepted_divergence_at.is_some_and(|at| at >= time)
    }

    /// Whether [`Integrity::check_for_fork`] has stopped any shard.
    pub(crate) fn has_found_fork(&self) -> bool {
        !self.lock().forks.is_empty()
    }

    /// Whether the replica on `peer` must stop together with `replica`.
    pub(super) fn has_diverged_from(&self, peer: NodeId, replica: &Replica) -> bool {
        replica.fault() == Some(Fault::Diverged(peer)) || self.lock().forks.contains(&replica.shard)
    }
}
