//! Raft membership changes. Each step is safe on its own, so any leader can resume them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::timeout;

use super::head::Head;
use super::log_store::LogStore;
use super::state_machine::StateMachine;
use super::types::TypeConfig;
use super::{Raft, Replica, has_applied_own_entry, record_store};
use crate::codec;
use crate::error::StartError;
use crate::runtime::task;
use crate::storage::records::{Chunk, ShardRecords};
use crate::storage::wal::ShardLog;
use crate::types::{NodeId, ShardId};

/// The maximum lag, in entries, of a replica that counts as caught up.
const BEHIND_MAX: u64 = 200;

/// How long to wait for a membership change: a slow round trip and sync. The change continues after
/// a timeout.
const CHANGE_MAX: Duration = Duration::from_secs(2);

/// Deletes a removed replica's data, except its vote and last log id. The replica must be stopped.
///
/// # Errors
/// When the log or the records cannot be written.
pub(crate) async fn drop_replica(
    shard: ShardId,
    log: ShardLog,
    records: ShardRecords,
) -> Result<(), StartError> {
    let failed =
        |error: &dyn std::fmt::Display| StartError::Engine(format!("shard {shard}: {error}"));
    // Log first: records without a log are valid, but a log without its records is corrupt.
    LogStore::new(log).drop_log().await.map_err(|error| failed(&error))?;
    let position = StateMachine::open(shard, records.clone()).map_err(|error| failed(&error))?;
    if position.position().shard_position().index == 0 {
        return Ok(());
    }
    let emptied = task::blocking(move || {
        let mut nothing = records.begin_install()?;
        nothing.add(&Chunk { entries: Vec::new(), next: None }, record_store::derived)?;
        nothing.finish(&codec::encode(codec::SHARD_META, &Head::<protocol::Machine>::default()))
    });
    emptied.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

/// Enables elections once a rejoined replica has caught up with the log it dropped. Electing it
/// earlier could lose entries that were committed with its acknowledgement.
pub(super) async fn elect_when_whole(shard: ShardId, raft: Raft, mut log: LogStore) {
    let mut metrics = raft.metrics();
    loop {
        match log.lacks_dropped().await {
            Ok(false) => return raft.runtime_config().elect(true),
            Ok(true) => {}
            Err(error) => return tracing::error!(shard = shard.0, %error, "log cannot be read"),
        }
        if metrics.changed().await.is_err() {
            // Raft has stopped.
            return;
        }
    }
}

/// The result of a membership step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembershipProgress {
    /// The target membership is committed.
    Done,
    /// A step has completed or is in progress, or a node is still catching up.
    InProgress,
    /// The leader is being removed and must first transfer leadership to this node.
    TransferLeadership(NodeId),
    /// Another replica leads, or none does.
    NotLeader,
}

impl Replica {
    /// The nodes that vote in the group.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().map(NodeId).collect()
    }

    /// The group's committed members; empty during a change.
    pub(crate) fn stable_members(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let members = Members::of(&metrics.borrow_watched());
        if !members.is_stable {
            return Vec::new();
        }
        members.all.into_iter().map(NodeId).collect()
    }

    /// Takes the next step towards a group in which `voters` vote and `learners` follow. A node
    /// gets the whole log before it votes, and none stops voting before there is a majority without
    /// it.
    pub(crate) async fn reshape(
        &self,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) -> MembershipProgress {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if !metrics.state.is_leader() || !has_applied_own_entry(&metrics) {
            return MembershipProgress::NotLeader;
        }
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        let all: BTreeSet<u64> = learners.iter().map(|node| node.0).chain(voters.clone()).collect();
        let change = match Members::of(&metrics).step(&metrics, &voters, &all) {
            Step::Change(change) => change,
            Step::Wait => return MembershipProgress::InProgress,
            Step::TransferLeadership(to) => {
                return MembershipProgress::TransferLeadership(NodeId(to));
            }
            Step::Done => return MembershipProgress::Done,
        };
        tracing::info!(shard = self.shard.0, %change, "changing Raft membership");
        self.voters.forget();
        let retain = matches!(change, ChangeMembers::AddNodes(_));
        let changed = timeout(CHANGE_MAX, self.raft.change_membership(change, retain)).await;
        if let Ok(Err(error)) = changed {
            tracing::info!(shard = self.shard.0, %error, "membership change failed");
        }
        MembershipProgress::InProgress
    }
}

/// The members of a group as its leader has them in its log.
struct Members {
    voters: BTreeSet<u64>,
    all: BTreeSet<u64>,
    /// Whether the last change is committed and complete.
    is_stable: bool,
}

enum Step {
    Change(ChangeMembers<u64, ()>),
    Wait,
    TransferLeadership(u64),
    Done,
}

impl Members {
    fn of(metrics: &RaftMetrics<TypeConfig>) -> Self {
        let stored = &metrics.membership_config;
        let applied = metrics.last_applied.as_ref().map(|log_id| log_id.index);
        let since = stored.log_id().as_ref().map(|log_id| log_id.index);
        let joint = stored.membership().get_joint_config().len() > 1;
        Self {
            voters: stored.voter_ids().collect(),
            all: stored.nodes().map(|(node, ())| *node).collect(),
            is_stable: since <= applied && !joint,
        }
    }

    fn step(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        voters: &BTreeSet<u64>,
        all: &BTreeSet<u64>,
    ) -> Step {
        if self.is_stable && self.voters == *voters && self.all == *all {
            return Step::Done;
        }
        let missing: BTreeMap<u64, ()> =
            all.difference(&self.all).map(|node| (*node, ())).collect();
        if !missing.is_empty() {
            return Step::Change(ChangeMembers::AddNodes(missing));
        }
        let has_caught_up = |node: &u64| has_caught_up(metrics, *node);
        let ready = voters.iter().filter(|node| has_caught_up(node)).count();
        if !voters.difference(&self.voters).all(has_caught_up) || ready <= voters.len() / 2 {
            return Step::Wait;
        }
        if !voters.contains(&metrics.id) {
            let next = voters.intersection(&self.voters).find(|node| has_caught_up(node));
            return match next {
                Some(next) => Step::TransferLeadership(*next),
                // No current voter remains, so add the new ones first.
                None => Step::Change(ChangeMembers::AddVoterIds(voters.clone())),
            };
        }
        if self.voters != *voters || !self.is_stable {
            return Step::Change(ChangeMembers::ReplaceAllVoters(voters.clone()));
        }
        Step::Change(ChangeMembers::RemoveNodes(self.all.difference(all).copied().collect()))
    }
}

/// Whether a node has nearly all of this leader's log.
fn has_caught_up(metrics: &RaftMetrics<TypeConfig>, node: u64) -> bool {
    if node == metrics.id {
        return true;
    }
    let replication = metrics.replication.as_ref().and_then(|all| all.get(&node));
    let matched = replication.and_then(|log_id| log_id.as_ref()).map(|log_id| log_id.index);
    let last = metrics.last_log_index.unwrap_or(0);
    matched.is_some_and(|matched| last.saturating_sub(matched) <= BEHIND_MAX)
}
