//! openraft's network over the node's transport: one peer's replica of one shard, as its leader or
//! candidate sees it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::bulk::{BulkWindow, BulkWindows};
use super::catch_up::CatchUp;
use super::elections::Elections;
use super::integrity::Gate;
use super::match_hints::MatchHints;
use super::snapshot::{CHUNK_BYTES, ChunkHead, Finish, INSTALL_TIMEOUT, SnapshotData};
use super::types::{LogId, Snapshot, TypeConfig, Vote};
use super::wire::WireAppendReply;
use super::{pipeline, snapshot, wire};
use crate::runtime::random;
use crate::runtime::task;
use crate::storage::records::RecordsView;
use crate::timings::{APPEND_SILENCE_MAX, ELECTION_MAX};
use crate::transport::rpc::Opcode;
use crate::transport::{CallError, Request, Transport};
use crate::types::{NodeId, ShardId};

/// The timeout of a request with entries or records. A connection that stops delivering fails it
/// within seconds, and sending it again over a working one would only double the data.
pub(super) const DATA_TIMEOUT: Duration = Duration::from_secs(60);

/// A vote waits for the voter's disk, and counts for as long as its election lasts.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// A pre-vote needs no disk, and a much later one could depose a leader that has returned.
const PRE_VOTE_TIMEOUT: Duration = ELECTION_MAX;

/// The timeout of a heartbeat and of other small requests.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes the clients of one shard.
pub(crate) struct Network {
    pub(super) shard: ShardId,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) windows: BulkWindows,
    pub(super) catch_up: Arc<CatchUp>,
    pub(super) voters: Arc<MatchHints>,
    pub(super) elections: Arc<Elections>,
    pub(super) gate: Gate,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerReplica;

    async fn new_client(&mut self, target: u64, (): &()) -> PeerReplica {
        PeerReplica {
            shard: self.shard,
            peer: NodeId(target),
            transport: self.transport.clone(),
            window: self.windows.to(NodeId(target)),
            catch_up: self.catch_up.clone(),
            voters: self.voters.clone(),
            elections: self.elections.clone(),
            gate: self.gate.clone(),
            sends_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, (): &()) -> PeerReplica {
        PeerReplica { sends_heartbeats: true, ..self.new_client(target, &()).await }
    }
}

/// A peer's replica of a shard.
#[derive(Clone)]
pub(crate) struct PeerReplica {
    shard: ShardId,
    peer: NodeId,
    transport: Arc<dyn Transport>,
    pub(super) window: Arc<BulkWindow>,
    catch_up: Arc<CatchUp>,
    voters: Arc<MatchHints>,
    elections: Arc<Elections>,
    gate: Gate,
    /// Whether its appends are heartbeats, which pass queued entries.
    sends_heartbeats: bool,
}

impl PeerReplica {
    /// Queues a request on the transport immediately; the future only waits for the reply.
    pub(super) fn call(
        &self,
        opcode: Opcode,
        body: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, RPCError<TypeConfig>>> + Send + use<> {
        self.call_as(opcode, opcode, body, timeout)
    }

    /// Like [`Self::call`], for a request of `opcode` that travels as `kind`.
    pub(super) fn call_as(
        &self,
        opcode: Opcode,
        kind: Opcode,
        body: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, RPCError<TypeConfig>>> + Send + use<> {
        let extends_lease = matches!(opcode, Opcode::Append | Opcode::StreamAppend);
        let silent = extends_lease && self.is_silent();
        let copies_records = matches!(opcode, Opcode::SnapshotChunk | Opcode::SnapshotFinish);
        let withheld = copies_records && !self.gate.may_send_snapshot();
        let reply = if silent || withheld || !self.gate.may_participate(self.peer) {
            std::future::ready(Err(CallError::NotSent)).boxed()
        } else {
            let request = Request { kind: kind.into(), shard: self.shard, body };
            self.transport.call(self.peer, request, timeout)
        };
        let (peer, action) = (self.peer, rpc_type(opcode));
        async move {
            reply.await.map_err(|error| match error {
                CallError::TimedOut => {
                    RPCError::Timeout(Timeout { action, id: 0, target: peer.0, timeout })
                }
                error => RPCError::Unreachable(Unreachable::from_string(error.to_string())),
            })
        }
    }

    /// Whether appends fail at once, because the peer has stopped responding.
    pub(super) fn is_silent(&self) -> bool {
        self.transport.silence(self.peer) > APPEND_SILENCE_MAX
    }

    /// Sends one append outside the pipeline.
    fn append(&self, request: &pipeline::Request) -> impl Future<Output = pipeline::Reply> + use<> {
        let reply = self.call(Opcode::Append, wire::encode_append(request), APPEND_TIMEOUT);
        let range = AppendRange::of(request);
        async move { range.result(&reply.await?) }
    }

    /// The last entry of `request` that the follower is known to have, if any.
    pub(super) fn has(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        self.voters.has(self.peer, request)
    }

    /// Whether `request` carries entries that are overdue for a purge.
    pub(super) fn is_cut_off(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let previous = request.prev_log_id.map_or(0, |log_id| log_id.index);
        !request.entries.is_empty() && self.catch_up.is_cut_off(previous)
    }

    /// Notes that the peer lacks the entry at `index`.
    pub(super) fn note_conflict(&self, index: u64) {
        self.voters.note_conflict(self.peer, index);
    }

    async fn send_view(
        &self,
        vote: &Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Snapshot::<SnapshotData> { meta, snapshot } = snapshot;
        let SnapshotData::View(view) = snapshot else {
            return Err(unreadable("a received snapshot is installed, never sent on"));
        };
        let index = meta.last_log_id.map_or(0, |log_id| log_id.index);
        // A snapshot of one chunk is sent too quickly to need a slot or a retained log.
        let slot = if view.live_bytes() > CHUNK_BYTES as u64 {
            Some(self.catch_up.begin(self.peer, index).await.ok_or_else(outdated)?)
        } else {
            None
        };
        let transfer = random::draw();
        let chunks = self.send_chunks(vote, transfer, &view, index).await?;
        let shard_meta = view.meta().unwrap_or_default();
        let body = Finish::encode(transfer, chunks, vote, &meta, shard_meta);
        let reply = self.call(Opcode::SnapshotFinish, body, INSTALL_TIMEOUT).await?;
        let vote = wire::decode_vote(&reply).map_err(unreadable)?;
        if let Some(slot) = slot {
            slot.installed();
        }
        Ok(SnapshotResponse::new(vote))
    }

    /// Sends every record of the view, one chunk after the other; returns how many chunks there
    /// were.
    async fn send_chunks(
        &self,
        vote: &Vote,
        transfer: u64,
        view: &RecordsView,
        index: u64,
    ) -> Result<u64, RPCError<TypeConfig>> {
        let (mut cursor, mut sequence) = (None, 0);
        loop {
            let view = view.clone();
            let chunk = task::blocking(move || view.chunk(cursor.as_ref(), CHUNK_BYTES)).await;
            let chunk = chunk.map_err(unreadable)?.map_err(unreadable)?;
            #[cfg(feature = "testing")]
            let chunk = super::injected_bugs::thinned(chunk);
            let body =
                snapshot::encode_chunk(ChunkHead { vote: vote.into(), transfer, sequence }, &chunk);
            let response = self.send_paced(Opcode::SnapshotChunk, body).await;
            response.await?;
            sequence += 1;
            cursor = chunk.next;
            if cursor.is_none() {
                return Ok(sequence);
            }
            if self.catch_up.is_outdated(index) {
                return Err(outdated());
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerReplica {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append(&request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let replies: BoxStream<'s, _> = match self.sends_heartbeats {
            true => Box::pin(input.then(|heartbeat| self.append(&without_inherited(heartbeat)))),
            false => Box::pin(pipeline::replies(self.clone(), input)),
        };
        Box::pin(async move { Ok(replies) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = wire::encode_vote_request(&request);
        self.gate.verified(self.peer).await;
        self.gate.check_candidacy(request.last_log_id)?;
        let reply = self.call(Opcode::Vote, body, VOTE_TIMEOUT).await?;
        let reply = wire::decode_vote_reply(&reply).map_err(unreadable)?;
        self.voters.observe(self.peer, &request, &reply);
        Ok(reply)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.elections.is_undecided() {
            return Err(Unreachable::from_string("the last election may still succeed").into());
        }
        let body = wire::encode_vote_request(&request);
        self.gate.check_candidacy(request.last_log_id)?;
        let reply = self.call(Opcode::PreVote, body, PRE_VOTE_TIMEOUT).await?;
        wire::decode_vote_reply(&reply).map_err(unreadable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            sent = self.send_view(&vote, snapshot) => sent.map_err(Into::into),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = wire::encode_transfer(&request);
        let timeout = option.hard_ttl().max(APPEND_TIMEOUT);
        let reply = self.call(Opcode::TimeoutNow, body, timeout).await?;
        wire::decode_transfer_reply(&reply).map_err(unreadable)
    }
}

/// The positions of an append, which its reply does not repeat.
pub(super) struct AppendRange {
    pub(super) previous: Option<LogId>,
    pub(super) last: Option<LogId>,
}

impl AppendRange {
    pub(super) fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let previous = request.prev_log_id;
        Self { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }

    /// Decodes the follower's reply to this append.
    pub(super) fn result(
        &self,
        reply: &[u8],
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(match wire::decode_append_reply(reply).map_err(unreadable)? {
            WireAppendReply::Success => Ok(self.last),
            WireAppendReply::PartialSuccess(log_id) => Ok(log_id.map(Into::into)),
            WireAppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
            WireAppendReply::Conflict => {
                let log_id = self.previous.ok_or_else(|| unreadable("a conflict with no entry"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
        })
    }
}

/// Drops a heartbeat's reference to an earlier leader's entry. The follower would answer it only
/// after it has synced this leader's first entry, which on a slow disk outlasts the lease.
fn without_inherited(mut heartbeat: pipeline::Request) -> pipeline::Request {
    heartbeat.prev_log_id.take_if(|previous| previous.leader_id != heartbeat.vote.leader_id);
    heartbeat
}

fn outdated() -> RPCError<TypeConfig> {
    Unreachable::from_string("the log after the snapshot has been purged").into()
}

fn rpc_type(opcode: Opcode) -> RPCTypes {
    match opcode {
        Opcode::Vote | Opcode::PreVote => RPCTypes::Vote,
        Opcode::SnapshotChunk | Opcode::SnapshotFinish => RPCTypes::InstallSnapshot,
        Opcode::TimeoutNow => RPCTypes::TransferLeader,
        _ => RPCTypes::AppendEntries,
    }
}

fn unreadable(error: impl std::fmt::Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(format!("unreadable: {error}")))
}
