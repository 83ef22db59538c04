//! Finds out whether cloned disks have served as a separate cluster, in a split brain.
//!
//! Suppose that nodes 2 and 3 were moved by cloning their disks. Their old hosts boot again, reach
//! only each other, form a majority, and grant a key. Later one of these clones reaches the real
//! node 1. Sidelining the clone is not enough: the real cluster lacks that key, so a retry would
//! execute again there. The real cluster must stop the shard too, until an operator decides.
//!
//! But clones that have only elected a leader must not stop the real cluster, and their logs also
//! differ from its log. There are two kinds of evidence to tell the cases apart.
//!
//! # Checksums
//!
//! [Checksums](super::divergence) show whether the clone's own entries hold writes, and they can
//! stop a shard. They work only while the end of the clone's log is close to the end of the log
//! here. An old host is usually too far behind for that.
//!
//! # The clone's self-report
//!
//! A node that starts without one of its peers notes its *fence counters*, which are the latest
//! fence numbers that its shards have given to grants. If the node is later sidelined as a clone,
//! it reports whether those counters have changed since. That flag is its *self-report*.
//!
//! The self-report proves nothing, so it only raises an alert. The counters also change in a
//! harmless clone: the node may have served in the real cluster before its disk was cloned, or the
//! clone may have applied the last entries of its log after it started. A more exact count would
//! not help. To a peer that was down at the time, grants in the real cluster look the same as
//! grants in a split brain.

use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::divergence::{Comparison, LogRelation};
use super::{Fault, Integrity, Report};
use crate::features::SELF_REPORT_ALERTS;
use crate::raft::Replica;
use crate::types::NodeId;

/// What the checksums of one shard say about a process whose serial numbers this node does not
/// store, such as a clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForkCheck {
    /// Nothing is left to check: the process has no writes of its own, or the shard is now stopped.
    Decided,
    /// The process's log is longer than this replica's. This replica may only be lagging, so the
    /// check must be repeated once it has caught up or a leader has confirmed what is committed.
    AwaitsLeader,
    /// The checksums cannot tell, usually because they do not reach back to the end of the
    /// process's log.
    OutOfReach,
}

/// A start of this node that some peers have not verified. Those peers may know a later state of
/// this node, so this process may be running on a clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnverifiedStart {
    /// The peers that have not verified this node since.
    absent: BTreeSet<NodeId>,
    /// The sum of the replicas' fence counters at the earliest start that is still unverified.
    fences: u64,
}

/// The sum of the replicas' fence counters, which changes whenever one of them applies a grant.
fn fences(replicas: &[Replica]) -> u64 {
    replicas
        .iter()
        .map(|replica| replica.counters().last_fence.as_number())
        .fold(0, u64::wrapping_add)
}

impl Integrity {
    /// Records in the ledger which of the `expected` peers have not verified this start. Call this
    /// before [`Integrity::open`], so that the fence counters are noted before this node serves.
    pub(crate) fn note_absent(&self, expected: impl Iterator<Item = NodeId>, replicas: &[Replica]) {
        let absent = BTreeSet::from_iter(expected.filter(|peer| !self.is_verified(*peer)));
        // A sidelined node gets its state from a leader, so no peer needs to verify its old state.
        if absent.is_empty() || self.is_rolled_back() {
            return;
        }

        let fences = fences(replicas);
        self.update(|state| {
            let none = UnverifiedStart { absent: BTreeSet::new(), fences };
            state.ledger.unverified.get_or_insert(none).absent.extend(absent);
        });
    }

    /// Forgets the absent peers that have since verified this node, or are no longer members.
    /// Returns whether no absent peer is left.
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

    /// This node's self-report: whether it is sidelined, and its fence counters have changed since
    /// a start that some peer has not verified.
    pub(super) fn has_granted_unverified(&self, replicas: &[Replica]) -> bool {
        let at_start = self.lock().ledger.unverified.as_ref().map(|start| start.fences);
        self.is_rolled_back() && at_start.is_some_and(|at_start| at_start != fences(replicas))
    }

    /// Clears the self-report in `report` if the receiver, which has this wire `version`, would
    /// stop its cluster on that flag, instead of raising an alert.
    pub(crate) fn withhold_self_report(&self, report: &mut Report, version: u16) {
        if version >= SELF_REPORT_ALERTS || !report.admits_unverified_grants() {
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

    /// Checks whether the sender of `report` has served in a split brain, and if so stops the shard
    /// of `replica`. This node's later reports then stop that shard on every other node.
    ///
    /// The sender is a process of `peer` whose serial numbers this node does not store.
    /// `leader_index` is the applied index of a leader that a quorum has confirmed since the report
    /// arrived. It covers every entry that this cluster had committed by then.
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
            // The sender is harmless, unless this node has started without one of its peers. This
            // node may then be a clone itself, and hold writes that the sender lacks.
            LogRelation::ForkedWithoutWrites => self.lock().ledger.unverified.is_some(),
            LogRelation::Forgotten => return ForkCheck::OutOfReach,
            LogRelation::Ahead(index) => match leader_index {
                // The sender has applied entries that this cluster has never committed.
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

    /// Whether the sender of `report` has, in any group, a log that no leader of this cluster can
    /// continue: its checksums show a different log, or it has stopped its replica as diverged.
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

    /// Whether the replica on `peer` must stop together with `replica`. After a divergence, that is
    /// true of the peer that `replica` disagrees with. After a split brain, it is true of all
    /// peers.
    pub(super) fn has_diverged_from(&self, peer: NodeId, replica: &Replica) -> bool {
        replica.fault() == Some(Fault::Diverged(peer)) || self.lock().forks.contains(&replica.shard)
    }
}
