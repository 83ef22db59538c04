//! A replica: this node's part in one shard's Raft group. The only folder that names openraft.

mod announcer;
mod answers;
mod applied_time;
mod bulk;
mod catch_up;
mod change_log;
mod checkpoint;
mod counters;
mod digest;
mod elections;
mod entry_digest;
mod export;
mod feed;
#[cfg(feature = "testing")]
mod formats;
mod head;
mod inbound;
mod indeterminate;
#[cfg(feature = "testing")]
mod injected_bugs;
mod integrity;
mod leadership;
mod log_entry;
mod log_store;
mod match_hints;
mod membership;
mod meta_group;
mod meta_store;
mod network;
mod pipeline;
mod progress;
mod quorum;
mod reads;
pub(crate) mod recent;
mod record_index;
mod record_store;
mod runtime;
mod search;
mod settings;
mod snapshot;
mod state_machine;
mod types;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use protocol::machine::ShardExtension;
use protocol::{CommandOutput, Record, RecordName, ShardPosition, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::announcer::Announcer;
pub(crate) use self::announcer::{LeaderRead, Ticket};
use self::answers::Follower;
pub(crate) use self::applied_time::TimeMark;
pub(crate) use self::bulk::BulkWindows;
use self::catch_up::CatchUp;
pub(crate) use self::catch_up::SnapshotSlots;
pub(crate) use self::change_log::ChangeCursor;
pub(crate) use self::checkpoint::{Checkpoints, FollowerLog};
pub use self::digest::ShardDigest;
pub(crate) use self::entry_digest::EntryDigest;
pub(crate) use self::export::{
    LogPosition, RecoveredShard, ShardState, has_layout, salvaged_audit, salvaged_meta,
};
pub(crate) use self::feed::{ChangePage, Entries, RecordPage};
#[cfg(feature = "testing")]
pub(crate) use self::formats::{formats, meta_formats};
pub(crate) use self::head::Head;
pub(crate) use self::inbound::Inbound;
pub(crate) use self::indeterminate::Transitions;
use self::integrity::Gate;
pub(crate) use self::integrity::{
    Fault, ForkCheck, Integrity, Report as IntegrityReport, SenderStatus,
};
pub(crate) use self::leadership::Leadership;
use self::log_store::LogStore;
use self::match_hints::MatchHints;
pub(crate) use self::membership::{MembershipProgress, drop_replica};
pub(crate) use self::meta_store::SummaryHead;
use self::network::Network;
pub(crate) use self::progress::Progress;
use self::quorum::has_applied_own_entry;
pub(crate) use self::record_store::{ApplyError, tallies, tenant_tallies, tenant_tally};
pub use self::search::SearchPage;
pub(crate) use self::search::without_content;
use self::state_machine::{Position, StateMachine};
use self::types::{Applied, EncodedBatch, FanOut, TypeConfig};
use crate::clock::ClockGuard;
use crate::error::{StartError, SubmitError};
use crate::meta::MetaState;
use crate::runtime::engine::Engine;
use crate::runtime::task;
use crate::storage::log_archive::LogArchive;
use crate::storage::records::ShardRecords;
use crate::storage::wal::ShardLog;
use crate::transport::Transport;
use crate::types::{NodeId, ShardId};

/// The log target of the Raft library.
pub const RAFT_LOG_TARGET: &str = "openraft";

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The result of a read through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLookup {
    /// The record; `None` when the name is absent.
    pub record: Option<Record>,
    /// The shard's position when it was read.
    pub basis: ShardPosition,
}

/// A record that an operator must resolve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndeterminateRecord {
    /// When it became indeterminate, in shard time.
    pub since: Timestamp,
    /// Its name.
    pub name: RecordName,
    /// The record, which is indeterminate.
    pub record: Record,
}

impl IndeterminateRecord {
    /// Returns `None` unless the record is indeterminate.
    fn new(name: RecordName, record: Record) -> Option<Self> {
        let since = record.indeterminate_since()?;
        Some(Self { since, name, record: record.without_request() })
    }
}

/// A leader's applied index, as of its last confirmation by a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuorumConfirmation {
    /// The leader's term.
    pub(crate) term: u64,
    /// An upper bound on the entries acknowledged before the confirmation.
    pub(crate) index: u64,
    /// The age of the confirmation.
    pub(crate) age: Duration,
}

/// A replica's dependencies.
pub(crate) struct ReplicaParts {
    pub(crate) node: NodeId,
    pub(crate) shard: ShardId,
    pub(crate) log: ShardLog,
    /// The engine on which the replica is started.
    pub(crate) engine: Engine,
    pub(crate) records: ShardRecords,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) guard: Arc<ClockGuard>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) slots: SnapshotSlots,
    pub(crate) windows: BulkWindows,
    pub(crate) integrity: Arc<Integrity>,
}

/// This node's replica of a shard. Clones share it.
#[derive(Clone)]
pub(crate) struct Replica {
    shard: ShardId,
    raft: Raft,
    log: ShardLog,
    records: ShardRecords,
    position: Arc<Position>,
    meta: Option<watch::Receiver<Arc<MetaState>>>,
    inbound: Arc<Inbound>,
    checkpoints: Checkpoints,
    catch_up: Arc<CatchUp>,
    announcer: Arc<Announcer>,
    /// The last term in which this replica led and asked another to take over; 0 before that.
    left_term: Arc<AtomicU64>,
    voters: Arc<MatchHints>,
    gate: Gate,
    /// Closed when the state machine is dropped.
    applies: watch::Receiver<()>,
}

/// A replica as its node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The Raft term.
    pub term: u64,
    /// Index of the last entry in the log.
    pub last_index: u64,
    /// Index of the last entry applied.
    pub applied_index: u64,
    /// The index of the last entry purged from the log. Its effects are in the record store.
    pub purged_index: u64,
}

impl Replica {
    /// Recovers the replica from its log and records and starts it. One that was never initialised
    /// waits.
    ///
    /// # Errors
    /// When the log or the records cannot be read or do not fit together.
    #[inline(never)]
    pub(crate) fn start(parts: ReplicaParts) -> BoxFuture<'static, Result<Self, StartError>> {
        // An `async fn` is compiled in the crate that polls it. Behind this box, openraft is
        // compiled only here, and not again in each crate that starts a node.
        Box::pin(Self::open(parts))
    }

    async fn open(parts: ReplicaParts) -> Result<Self, StartError> {
        let ReplicaParts { node, shard, log, records, transport, guard, checkpoints, .. } = parts;
        let gate = Gate::new(parts.integrity, shard);
        let failed =
            |error: &dyn std::fmt::Display| StartError::Engine(format!("shard {shard}: {error}"));
        let stored = records.clone();
        let machine = task::blocking(move || StateMachine::open(shard, stored)).await;
        let machine = machine.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        checkpoint::check_records_cover_purged_log(shard, &machine, &records, &log)?;
        let (position, meta) = (machine.position(), machine.meta_group());
        let applies = machine.applies();
        let archive = records.store_path().join(format!("log-archive-{}", shard.0));
        let archive = Arc::new(LogArchive::new(archive));
        let last_entry = LogStore::new(log.clone()).last_entry();
        let proposed =
            last_entry.filter(|last| last.leader_id.node_id == node.0 && shard != ShardId::META);
        let announcer = Arc::new(Announcer::new(shard, transport.clone(), gate.clone(), proposed));
        let mut store = LogStore::of_replica(log.clone(), archive.clone(), announcer.clone());
        let voters = Arc::new(MatchHints::new(store.clone()));
        let catch_up = Arc::new(CatchUp::new(parts.slots, log.clone(), archive));
        let network = Network {
            shard,
            transport,
            windows: parts.windows,
            elections: store.elections.clone(),
            catch_up: catch_up.clone(),
            voters: voters.clone(),
            gate: gate.clone(),
        };
        // It must not campaign until it regains the entries it dropped, even if it is a voter.
        let lacks = store.lacks_dropped().await.map_err(|error| failed(&error))?;
        let config = settings::config(!lacks)?;
        let raft = Raft::new(node.0, config, network, store.clone(), machine).await;
        let raft = raft.map_err(|error| failed(&error))?;
        if lacks {
            task::spawn(membership::elect_when_whole(shard, raft.clone(), store.clone()));
        }
        let follower = Follower::new(raft.clone(), gate.clone(), position.answers.clone());
        let inbound = Inbound::new(shard, follower, store, records.clone(), guard, parts.engine);
        let (inbound, left_term) = (Arc::new(inbound), Arc::default());
        Ok(Self {
            shard,
            raft,
            log,
            records,
            position,
            meta,
            inbound,
            checkpoints,
            catch_up,
            announcer,
            left_term,
            voters,
            gate,
            applies,
        })
    }

    /// Makes `members` the shard's first voters. Called on one node, once in the life of a cluster;
    /// repeating it is harmless.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub(crate) async fn initialize(&self, members: &[NodeId]) -> Result<(), StartError> {
        let failed = |error: String| StartError::Engine(format!("shard {}: {error}", self.shard));
        if self.raft.is_initialized().await.map_err(|error| failed(error.to_string()))? {
            return Ok(());
        }
        let members: BTreeMap<u64, ()> = members.iter().map(|id| (id.0, ())).collect();
        self.raft.initialize(members).await.map_err(|error| failed(error.to_string()))
    }

    /// The serving side for the other nodes.
    pub(crate) fn inbound(&self) -> &Arc<Inbound> {
        &self.inbound
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// How far this replica has applied the log.
    pub(crate) fn shard_position(&self) -> ShardPosition {
        self.position.shard_position()
    }

    /// The applied shard time, and the extension of the state that was applied with it.
    pub(crate) fn applied_time(&self) -> (TimeMark, Arc<ShardExtension>) {
        self.position.applied_time.get()
    }

    /// Whether the shard is closed for a restore.
    pub(crate) fn is_filling(&self) -> bool {
        self.position.is_filling()
    }

    /// The applied index, and when a quorum last confirmed that no other leader had committed
    /// anything newer. `None` unless this replica leads and has applied an entry of its own.
    pub(crate) fn confirmed(&self) -> Option<QuorumConfirmation> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let answered_for = self.announcer.lead_over(metrics.last_applied);
        if !self.leads_on(&metrics) || !has_applied_own_entry(&metrics) {
            return None;
        }
        // Measured first, so that a pause between the two clock reads errs on the safe side.
        let hint_age = self.voters.last_used();
        let age = quorum::silence(&metrics)?;
        if hint_age.is_some_and(|hint_age| hint_age <= age) {
            // The acknowledgement may have come from a match hint.
            return None;
        }
        // Read last, so that it covers everything acknowledged before the confirmation.
        Some(QuorumConfirmation {
            term: metrics.current_term,
            index: self.position.shard_position().index,
            // The index covers nothing that a follower has answered for since.
            age: age.max(answered_for),
        })
    }

    /// A tenant's live record count and bytes in this replica.
    pub(crate) fn used_by(&self, tenant: &str) -> (u64, u64) {
        let tally = record_store::tenant_tally_in(&self.records, tenant);
        (tally.records, tally.bytes)
    }

    /// Proposes an encoded log entry. `reply` gets the decisions once
    /// the entry is applied here, or why there are none; it is dropped uncalled when Raft stops.
    /// The holders of `tickets` learn where their commands are, so that they can answer sooner.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub(crate) async fn propose(
        &self,
        bytes: Bytes,
        tickets: Vec<(Ticket, u32)>,
        reply: impl FnOnce(Result<Vec<CommandOutput>, SubmitError>) + Send + 'static,
    ) -> Result<(), Stopped> {
        let responder =
            FanOut::new(move |result: openraft::raft::ClientWriteResult<TypeConfig>| {
                reply(match result.map(|response| response.data) {
                    Ok(Applied::Decided(decided)) => Ok(decided),
                    Ok(Applied::Nothing | Applied::Changed(_)) => Err(SubmitError::Lost),
                    Err(error) => Err(unapplied(&error)),
                });
            });
        let batch = EncodedBatch { bytes, tickets: (!tickets.is_empty()).then(|| tickets.into()) };
        let proposed = self.raft.client_write_ff(batch, Some(responder)).await;
        proposed.map_err(|_| Stopped)
    }

    /// Whether `node` votes in this shard.
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().any(|id| id == node.0)
    }

    /// Waits until `look` returns a value for the metrics. Returns `false` if Raft stops.
    async fn until(&self, look: impl Fn(&RaftMetrics<TypeConfig>) -> Option<bool>) -> bool {
        let mut metrics = self.raft.metrics();
        loop {
            if let Some(found) = look(&metrics.borrow_watched()) {
                return found;
            }
            if metrics.changed().await.is_err() {
                return false;
            }
        }
    }

    /// The replica as its node sees it.
    pub(crate) fn status(&self) -> ReplicaStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        ReplicaStatus {
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
            purged_index: self.log.purged().map_or(0, |(index, _)| index),
        }
    }

    /// Raft's fatal error, if any. Polled, because a waiter would wake on every metrics update.
    pub(crate) fn failure(&self) -> Option<String> {
        let mut metrics = self.raft.metrics();
        if let Err(fatal) = &metrics.borrow_watched().running_state {
            return Some(fatal.to_string());
        }
        // A panic reports no error; it only drops the sender.
        loop {
            match metrics.changed().now_or_never()? {
                Ok(()) => {}
                Err(_gone) => {
                    return Some(format!("shard {}: internal error in Raft", self.shard));
                }
            }
        }
    }

    /// Shuts down Raft.
    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = self.shard.0, %error, "raft did not stop cleanly");
        }
    }

    /// Waits until a stopped replica has finished applying entries.
    pub(crate) async fn ended(&self) {
        let mut applies = self.applies.clone();
        while applies.changed().await.is_ok() {}
    }
}

/// Classifies a failed proposal. Raft returns `ForwardToLeader` only for proposals that never
/// entered the log, so that error is definite.
fn unapplied(error: &openraft::errors::ClientWriteError<TypeConfig>) -> SubmitError {
    match error {
        openraft::errors::ClientWriteError::ForwardToLeader(_) => SubmitError::NoLeader,
        _ => SubmitError::Lost,
    }
}

/// Raft has stopped on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stopped;
