//! Serves peers' Raft requests for one replica.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt, poll};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::{EntryPayload, LogIdOptionExt};
use tokio::sync::mpsc;
use tokio::task::JoinError;

use super::answers::Follower;
use super::bulk::Pieces;
use super::integrity::{Gate, contradicts};
use super::log_store::LogStore;
use super::snapshot::{ChunkHead, ReceiveError, SnapshotData, SnapshotReceiver};
use super::types::{Entry, LogId, Snapshot, TypeConfig, Vote};
use super::{Raft, log_entry, wire};
use crate::clock::ClockGuard;
use crate::codec::{self, CodecError};
use crate::runtime::engine::Engine;
#[cfg(feature = "testing")]
use crate::runtime::failpoint::{Bug, is_planted};
use crate::runtime::memory::{self, MemoryShare};
use crate::runtime::task;
use crate::storage::records::ShardRecords;
use crate::transport::rpc::Opcode;
use crate::transport::{Caller, Reply};
use crate::types::{NodeId, ShardId};

/// The append queue limit per connection. It exceeds the sender's window.
const LANE_MAX: usize = 64;

/// A follower with this many committed bytes still to apply refuses further entries, so that a slow
/// record store slows replication down instead of filling memory.
const APPLY_BACKLOG_MAX: u64 = 16 << 20;

/// The serving side of one replica.
pub(crate) struct Inbound {
    shard: ShardId,
    raft: Raft,
    follower: Follower,
    log: LogStore,
    records: ShardRecords,
    guard: Arc<ClockGuard>,
    gate: Gate,
    engine: Engine,
    lanes: Mutex<HashMap<u64, mpsc::Sender<Append>>>,
    pieces: Pieces,
    receiving: Arc<tokio::sync::Mutex<SnapshotReceiver>>,
}

struct Append {
    request: AppendEntriesRequest<TypeConfig>,
    reply: Reply,
}

/// Why a request was not served; the caller learns only that it was refused.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("an entry is stamped {ahead_ms} ms ahead of this node's clock")]
    TooFarAhead { ahead_ms: u64 },
    #[error("the candidate lacks entries that this replica had and dropped")]
    Dropped,
    #[error("the entries would leave a gap in the log")]
    Gap,
    #[error("the record store is behind the log")]
    ApplyBacklog,
    #[error("the replica is sidelined, or the peer has not verified it yet")]
    Sidelined,
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error("raft: {0}")]
    Raft(String),
    #[error("{0:?} is not a Raft request")]
    NotRaft(Opcode),
    #[error("write task failed: {0}")]
    GivenUp(#[from] JoinError),
}

impl Inbound {
    pub(super) fn new(
        shard: ShardId,
        follower: Follower,
        log: LogStore,
        records: ShardRecords,
        guard: Arc<ClockGuard>,
        engine: Engine,
    ) -> Self {
        let (lanes, pieces, receiving) = Default::default();
        let (raft, gate) = (follower.raft.clone(), follower.gate.clone());
        Self { shard, raft, follower, log, records, guard, gate, engine, lanes, pieces, receiving }
    }

    /// Accepts requests in arrival order and responds asynchronously.
    pub(crate) fn serve(
        self: &Arc<Self>,
        caller: Caller,
        opcode: Opcode,
        body: Bytes,
        reply: Reply,
    ) {
        if opcode == Opcode::Piece {
            return match self.pieces.add(caller.connection, body) {
                Ok(Some((opcode, joined))) => self.serve(caller, opcode, joined, reply),
                Ok(None) => reply.send(Bytes::new()),
                Err(_) => reply.refuse(),
            };
        }
        if opcode == Opcode::StreamAppend {
            self.queue_append(caller, body, reply);
            return;
        }
        let inbound = self.clone();
        self.engine.spawn(async move {
            match inbound.respond(caller, opcode, body).await {
                Ok(response) => reply.send(response),
                Err(ServeError::Sidelined) => reply.refuse(),
                Err(error) => {
                    let (shard, node) = (inbound.shard.0, caller.node.0);
                    let opcode = opcode as u8;
                    tracing::warn!(shard, node, opcode, %error, "peer request refused");
                    reply.refuse();
                }
            }
        });
    }

    /// Releases a closed connection's state.
    pub(crate) fn closed(&self, caller: Caller) {
        self.lanes.lock().expect("no holder panics").remove(&caller.connection);
        self.pieces.discard(caller.connection);
    }

    async fn respond(
        &self,
        caller: Caller,
        opcode: Opcode,
        body: Bytes,
    ) -> Result<Bytes, ServeError> {
        if opcode == Opcode::Vote {
            self.gate.verified(caller.node).await;
        }
        match opcode {
            Opcode::Vote | Opcode::PreVote | Opcode::TimeoutNow
                if !self.gate.may_participate(caller.node) =>
            {
                Err(ServeError::Sidelined)
            }
            Opcode::Append => {
                let request = self.decode_append(body)?;
                let reply = self.follower.append(request).await.map_err(raft_error)?;
                Ok(wire::encode_append_reply(&reply))
            }
            Opcode::Synced => {
                self.follower.note_synced(caller.node, codec::decode(codec::SYNCED, &body)?);
                Ok(Bytes::new())
            }
            Opcode::Vote => {
                let request = self.decode_vote_request(&body)?;
                let reply = self.raft.vote(request).await.map_err(raft_error)?;
                #[cfg(feature = "testing")]
                if reply.vote_granted {
                    self.promise(&reply.vote);
                }
                Ok(wire::encode_vote_reply(&reply))
            }
            Opcode::PreVote => {
                let request = self.decode_vote_request(&body)?;
                let reply = self.raft.pre_vote(request).await.map_err(raft_error)?;
                Ok(wire::encode_vote_reply(&reply))
            }
            Opcode::TimeoutNow => {
                let request = wire::decode_transfer(&body)?;
                let reply = self.raft.handle_transfer_leader(request).await.map_err(raft_error)?;
                Ok(wire::encode_transfer_reply(&reply))
            }
            Opcode::SnapshotChunk => {
                let head: ChunkHead =
                    codec::decode_prefix(codec::SNAPSHOT_CHUNK, &mut body.clone())?;
                self.check_leader(&head.vote.into(), None, &[])?;
                let mut receiving = self
                    .receiving
                    .clone()
                    .try_lock_owned()
                    .map_err(|_| ReceiveError::Installing)?;
                let records = self.records.clone();
                task::blocking(move || receiving.chunk(caller.node.0, &records, body)).await??;
                Ok(Bytes::new())
            }
            Opcode::SnapshotFinish => self.install(caller, &body).await,
            other => Err(ServeError::NotRaft(other)),
        }
    }

    /// Decodes a vote request and checks it against lost entries, which Raft cannot see.
    fn decode_vote_request(&self, body: &[u8]) -> Result<VoteRequest<TypeConfig>, ServeError> {
        let own = self.raft.metrics().borrow_watched().vote;
        let request = wire::decode_vote_request(body, own)?;
        if !self.gate.may_elect(request.last_log_id) {
            return Err(ServeError::Sidelined);
        }

        let dropped = self.log.has_dropped_beyond(request.last_log_id);
        match dropped.map_err(raft_error)? {
            true => Err(ServeError::Dropped),
            false => Ok(request),
        }
    }

    /// Records a granted vote for the simulation's checks.
    #[cfg(feature = "testing")]
    fn promise(&self, vote: &super::types::Vote) {
        if let Some(machine) = crate::testing::simulation::Machine::current() {
            machine.promise(self.shard, vote.leader_id.term);
        }
    }

    async fn install(&self, caller: Caller, body: &[u8]) -> Result<Bytes, ServeError> {
        let (vote, meta, received) = self.receiving.lock().await.finish(caller.node.0, body)?;
        self.check_leader(&vote, meta.last_log_id, &[])?;
        let snapshot =
            Snapshot::<SnapshotData> { meta, snapshot: SnapshotData::Received(received) };
        let reply = self.raft.install_full_snapshot(vote, snapshot).await.map_err(raft_error)?;
        Ok(wire::encode_vote(&reply.vote))
    }

    /// Refuses a leader's log that this replica may not follow, and stops the replica if that log,
    /// which holds `previous` and `entries`, contradicts its own history. Raft does not compare
    /// entries below the commit index, and would join the two histories.
    fn check_leader(
        &self,
        vote: &Vote,
        previous: Option<LogId>,
        entries: &[Entry],
    ) -> Result<(), ServeError> {
        if !self.gate.may_follow(vote) {
            return Err(ServeError::Sidelined);
        }
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let mut ids = previous.into_iter().chain(entries.iter().map(|entry| entry.log_id));
        let forked = applied.is_some_and(|applied| ids.any(|id| contradicts(id, applied)))
            || entries.iter().any(|entry| self.log.has_other_content(entry));
        // A deposed leader may hold entries that were never committed. Raft rejects it.
        if forked && !self.log.supersedes(vote).map_err(raft_error)? {
            self.gate.diverge(NodeId(vote.leader_id.node_id));
            return Err(ServeError::Sidelined);
        }
        Ok(())
    }

    fn queue_append(self: &Arc<Self>, caller: Caller, body: Bytes, reply: Reply) {
        let request = match self.decode_append(body) {
            Ok(request) => request,
            Err(ServeError::Sidelined) => return reply.refuse(),
            Err(error) => {
                tracing::warn!(node = caller.node.0, %error, "append refused");
                return reply.refuse();
            }
        };
        let mut lanes = self.lanes.lock().expect("no holder panics");
        let lane = lanes.entry(caller.connection).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(LANE_MAX);
            self.engine.spawn(run_lane(self.follower.clone(), receiver));
            sender
        });
        if let Err(error) = lane.try_send(Append { request, reply }) {
            error.into_inner().reply.refuse();
        }
    }

    pub(crate) fn discard_abandoned_snapshot(&self) {
        if let Ok(mut receiver) = self.receiving.try_lock() {
            receiver.discard_abandoned();
        }
    }

    fn has_apply_backlog(&self) -> bool {
        let log = self.log.shard_log();
        let backlog_max = MemoryShare::APPLY_BACKLOG.cap(APPLY_BACKLOG_MAX);
        log.bytes() > backlog_max && {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let backlog = metrics.last_applied.next_index()..metrics.local_committed.next_index();
            log.bytes_in(backlog) > backlog_max
        }
    }

    /// Decodes and validates an append, including the timestamps of its uncommitted entries.
    fn decode_append(&self, body: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, ServeError> {
        let request = wire::decode_append(body)?;
        if has_gap(&request) {
            return Err(ServeError::Gap);
        }
        self.check_leader(&request.vote, request.prev_log_id, &request.entries)?;
        if self.shard == ShardId::META {
            // The meta group does not depend on timestamps.
            return Ok(request);
        }
        if !request.entries.is_empty() && self.has_apply_backlog() {
            return Err(ServeError::ApplyBacklog);
        }
        let committed = request.leader_commit.map_or(0, |log_id| log_id.index);
        #[cfg(feature = "testing")]
        let committed = committed.max(self.follower.unchecked_index());
        for entry in request.entries.iter().filter(|entry| entry.log_id.index > committed) {
            if let EntryPayload::Normal(batch) = &entry.payload {
                let is_inherited = *entry.log_id.committed_leader_id() != request.vote.leader_id;
                self.check_timestamp(&batch.bytes, is_inherited)?;
            }
        }
        Ok(request)
    }

    /// Refuses an entry that is stamped far ahead of the local clock, so that a jump of a leader's
    /// clocks cannot expire records.
    fn check_timestamp(&self, entry: &Bytes, is_inherited: bool) -> Result<(), ServeError> {
        let Some(ahead) = self.guard.too_far_ahead(log_entry::timestamp(entry)?) else {
            return Ok(());
        };

        // Cluster time may have been set back since another era, and an earlier leader's era may
        // be forgotten. A leader cannot withdraw its entry, so a refusal could last for days.
        let may_precede_step = (is_inherited && log_entry::has_directives(entry))
            || log_entry::era(entry).is_some_and(|era| self.guard.is_other_era(era));

        // A jump causes an election and a new era too, but it is short enough to wait out.
        let may_be_jump = ahead <= ClockGuard::UNNOTICED_JUMP_MAX;
        #[cfg(feature = "testing")]
        let may_be_jump = may_be_jump && !is_planted(Bug::JumpTakenForStep);

        if may_precede_step && !may_be_jump {
            return Ok(());
        }
        Err(ServeError::TooFarAhead { ahead_ms: ahead.get() })
    }
}

/// Whether the entries do not follow `prev_log_id` one by one. A follower that acknowledged them
/// would vouch for entries that it lacks.
pub(super) fn has_gap(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    let mut previous = request.prev_log_id.index();
    request.entries.iter().any(|entry| {
        let index = entry.log_id.index;
        previous.replace(index) != index.checked_sub(1)
    })
}

/// Feeds the appends of one connection to Raft in the order of arrival, several at a time. Replies
/// leave in the same order, each after its entries are durable.
async fn run_lane(follower: Follower, mut appends: mpsc::Receiver<Append>) {
    let mut in_flight = FuturesOrdered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            append = appends.recv(), if in_flight.len() < LANE_MAX => {
                let Some(append) = append else { return };
                if memory::is_store_behind() {
                    // The earlier appends must not wait for their replies meanwhile.
                    while in_flight.next().await.is_some() {}
                    let batches = append.request.entries.iter().map(wire::batch_of);
                    let bytes = batches.map(|batch| batch.len()).sum();
                    memory::wait_for_store(bytes).await;
                }

                let mut response = handle_append(&follower, append).boxed();
                // The first poll puts the append into Raft's queue, behind those that came before.
                if poll!(&mut response).is_pending() {
                    in_flight.push_back(response);
                }
            }
        }
    }
}

async fn handle_append(follower: &Follower, append: Append) {
    match follower.append(append.request).await {
        Ok(reply) => append.reply.send(wire::encode_append_reply(&reply)),
        Err(error) => {
            tracing::warn!(%error, "append refused by raft");
            append.reply.refuse();
        }
    }
}

fn raft_error(error: impl std::fmt::Display) -> ServeError {
    ServeError::Raft(error.to_string())
}
