//! Decides which Raft requests a replica may send and serve.
//!
//! Suppose that node 2 has found that its disk was rolled back, and node 3 then requests its vote.
//! Raft itself knows nothing of the rollback, and would vote. So the code that sends and receives
//! Raft requests first consults the replica's [`Gate`], which refuses.
//!
//! What a replica may do depends on its [`Fault`]:
//!
//! - Without a fault, it may do everything.
//! - A *disputed* replica has an intact log, but its records may be damaged. It votes and
//!   replicates, but serves no clients and sends no snapshots.
//! - A *rolled-back* replica may only follow a leader from which it can safely [catch
//!   up](super::rejoin).
//! - A *diverged* replica may do nothing until an operator overrides the fault.
//!
//! In every case, the replica exchanges Raft requests only after the node's startup checks, and
//! only with peers that have verified this node and whose records are not known to differ.

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::errors::Unreachable;
use tokio::time::timeout;

use super::{Fault, Integrity};
use crate::raft::Replica;
use crate::raft::types::{LogId, TypeConfig, Vote};
#[cfg(feature = "testing")]
use crate::runtime::failpoint::{Bug, is_planted};
use crate::types::{NodeId, ShardId};

/// How long a vote request waits for the startup exchange of reports. A new cluster's first
/// election starts at the same time as that exchange, and could fail without this wait.
const VERIFY_TIMEOUT: Duration = Duration::from_millis(400);
const VERIFY_POLL: Duration = Duration::from_millis(10);

/// One replica's view of its node's [`Integrity`].
#[derive(Clone)]
pub(in crate::raft) struct Gate {
    integrity: Arc<Integrity>,
    shard: ShardId,
}

impl Gate {
    pub(in crate::raft) fn new(integrity: Arc<Integrity>, shard: ShardId) -> Self {
        Self { integrity, shard }
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        self.integrity.lock().ledger.fault(self.shard)
    }

    /// Whether the replica may vote for `peer`, request its vote, or lead it.
    pub(in crate::raft) fn may_participate(&self, peer: NodeId) -> bool {
        let state = self.integrity.lock();
        state.trusts(self.shard, peer) && Fault::allows_raft(state.ledger.fault(self.shard))
    }

    /// Whether the replica may vote for a candidate whose log ends at `end`. That log must cover
    /// the entries that were [announced](super::announced) to this node before it restarted.
    pub(in crate::raft) fn may_elect(&self, end: Option<LogId>) -> bool {
        #[cfg(feature = "testing")]
        if is_planted(Bug::AnnouncementForgotten) {
            return true;
        }
        let state = self.integrity.lock();
        state.open && state.announcements.are_covered_by(self.shard, end)
    }

    /// Fails if the replica must not request votes, because it could not vote for its own log,
    /// which ends at `end`.
    pub(in crate::raft) fn check_candidacy(
        &self,
        end: Option<LogId>,
    ) -> Result<(), Unreachable<TypeConfig>> {
        match self.may_elect(end) {
            true => Ok(()),
            false => Err(Unreachable::from_string("this replica may lack an announced entry")),
        }
    }

    /// Whether the replica's records may be copied to a different replica.
    pub(in crate::raft) fn may_send_snapshot(&self) -> bool {
        self.fault().is_none()
    }

    /// Whether the replica may respond to a client with the results of its own state machine.
    pub(in crate::raft) fn may_answer(&self) -> bool {
        #[cfg(feature = "testing")]
        if is_planted(Bug::AnswersWhileSidelined) {
            return true;
        }
        self.fault().is_none()
    }

    /// Whether the replica may accept entries or a snapshot from the leader with this vote.
    pub(in crate::raft) fn may_follow(&self, leader: &Vote) -> bool {
        let state = self.integrity.lock();
        let is_current = |target: &LogId| leader.leader_id >= target.leader_id;
        let allowed = match state.ledger.fault(self.shard) {
            None | Some(Fault::Disputed(_)) => true,
            Some(Fault::RolledBack) => state.targets.get(&self.shard).is_some_and(is_current),
            Some(Fault::Diverged(_)) => false,
        };
        allowed && state.trusts(self.shard, NodeId(leader.leader_id.node_id))
    }

    /// Waits until this node is open and `peer` has verified it, but for at most
    /// [`VERIFY_TIMEOUT`].
    pub(in crate::raft) async fn verified(&self, peer: NodeId) {
        let verified = async {
            while !(self.integrity.is_open() && self.integrity.is_verified(peer)) {
                tokio::time::sleep(VERIFY_POLL).await;
            }
        };
        let _ = timeout(VERIFY_TIMEOUT, verified).await;
    }

    /// Stops the replica because its log contradicts the log on `peer`. The stop survives restarts.
    pub(in crate::raft) fn diverge(&self, peer: NodeId) {
        if !matches!(self.fault(), Some(Fault::Diverged(_))) {
            self.integrity.update(|state| {
                state.ledger.diverged.insert(self.shard.0, peer);
            });
            tracing::error!(shard = self.shard.0, "{}", Fault::Diverged(peer));
        }
    }

    /// Lets a rolled-back replica follow the leader whose log ends at `target`.
    ///
    /// Does nothing unless a quorum confirmed that leader after this node was sidelined, because an
    /// earlier quorum may have included this replica. A target that is already set stays.
    pub(super) fn set_target(&self, target: LogId, confirmed_at: Instant) {
        let mut state = self.integrity.lock();
        if confirmed_at > state.sidelined_at {
            state.targets.entry(self.shard).or_insert(target);
        }
    }

    /// The entry that this rolled-back replica must apply to rejoin, once it has found a leader.
    pub(super) fn target(&self) -> Option<LogId> {
        self.integrity.lock().targets.get(&self.shard).copied()
    }

    pub(super) fn add_shards(&self, count: u16) {
        self.integrity.add_shards(count);
    }

    /// Lets a rolled-back replica rejoin if its last `applied` entry has reached its target.
    pub(super) fn release(&self, applied: Option<LogId>) {
        let reached = self.target().is_some_and(|target| applied >= Some(target));
        if reached && self.fault() == Some(Fault::RolledBack) {
            self.integrity.update(|state| {
                if state.targets.remove(&self.shard).is_some() {
                    state.ledger.rolled_back.remove(&self.shard.0);
                    state.ledger.unverified = None;
                }
            });
            tracing::info!(shard = self.shard.0, "replica caught up after the rollback");
        }
    }
}

impl Replica {
    pub(super) fn node(&self) -> NodeId {
        NodeId(*self.raft.node_id())
    }

    /// Why this replica is excluded from its group, if it is.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.gate.fault()
    }

    /// Whether this replica has any [`Fault`], and so serves no client, as a leader or otherwise.
    pub(crate) fn is_sidelined(&self) -> bool {
        self.fault().is_some()
    }
}
