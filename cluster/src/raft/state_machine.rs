//! Applies a group's committed log entries to its records, as openraft's state machine.
//!
//! The decisions themselves are made by the `protocol` crate for a shard, and by `meta_store` for
//! the meta group. This file stores their results, so that a restart repeats or loses none of them.
//!
//! Suppose that a replica applies entry 90, which grants a key, and then loses power. The obvious
//! way to keep that grant is to sync the records after every entry. That would add a second sync to
//! each write, although the log already has the entry. But without it, the disk has the records as
//! of some earlier entry, and the replica must know exactly which. If it applied an entry twice, or
//! skipped one, its records and its fence counter would differ from those of its peers.
//!
//! So these rules hold:
//!
//! - The changed records are written in one atomic batch with the *head*, which has the last
//!   applied entry and the shard's counters. After a restart, Raft applies the log again from that
//!   head.
//! - The log is purged only up to a checkpoint, for which [`SnapshotBuilder`] syncs the records.
//!   [`Position`] notes how far they are durable.
//! - Callers get their results only after the batch is written, and the new [`Position`] is
//!   published. A read that follows a result therefore sees its effect.
//!
//! Several entries share one batch, up to [`WRITE_BYTES_MAX`]. Shards share their engine thread, so
//! an entry whose records may have to be read from disk is applied on the blocking pool, where it
//! delays only its own shard.
//!
//! After each entry, the replica also notes a checksum and a digest. With the checksum, `integrity`
//! finds replicas that disagree. With the digest, a backup proves that it continues the same
//! history.

mod content;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use protocol::machine::{ExtendedMachine, LogEntry};
use protocol::{ShardPosition, Timestamp};
use tokio::sync::watch;

use self::content::Content;
use super::answers::{Answers, Owed};
use super::applied_time::AppliedTime;
use super::change_log::ChangeLog;
use super::counters::SharedCounters;
use super::entry_digest::EntryDigest;
use super::indeterminate::Transitions;
use super::integrity::Checksums;
use super::meta_store;
use super::record_store::{ApplyError, PendingRecords};
use super::snapshot::SnapshotData;
use super::types::{Applied, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::meta::MetaState;
use crate::runtime::task;
use crate::storage::records::{RecordsError, RecordsView, ShardRecords};
use crate::types::ShardId;

/// Most bytes of records that are gathered before they are written: entries of one `apply` call
/// share a write, but a follower that catches up must not hold its whole backlog in memory.
const WRITE_BYTES_MAX: usize = 4 << 20;

/// One group's state on this node, as far as the log has been applied.
pub(crate) struct StateMachine {
    shard: ShardId,
    records: ShardRecords,
    content: Content,
    applied: Option<LogId>,
    membership: StoredMembership,
    position: Arc<Position>,
    /// Those of the entries whose changes are not written yet.
    digests: Vec<EntryDigest>,
    /// Closed when the state machine is dropped.
    applies: watch::Sender<()>,
}

/// A replica's applied position, readable without waiting for the state machine.
#[derive(Debug, Default)]
pub(crate) struct Position {
    index: AtomicU64,
    time: AtomicU64,
    epoch: AtomicU64,
    durable: AtomicU64,
    /// Whether the shard is closed for a restore.
    filling: AtomicBool,
    pub(super) applied_time: AppliedTime,
    pub(super) answers: Arc<Answers>,
    pub(super) counters: SharedCounters,
    pub(super) checksums: Checksums,
    pub(super) transitions: Mutex<Transitions>,
    /// `None` until the state is loaded.
    pub(super) changes: Mutex<Option<ChangeLog>>,
}

impl Position {
    /// The current position. Its fields are not read atomically.
    pub(crate) fn shard_position(&self) -> ShardPosition {
        ShardPosition {
            epoch: self.epoch.load(Ordering::Relaxed) as u8,
            // Acquire makes the records written before this index visible.
            index: self.index.load(Ordering::Acquire),
            time: Timestamp::from_millis(self.time.load(Ordering::Relaxed)),
        }
    }

    /// Whether the shard is closed for a restore.
    pub(crate) fn is_filling(&self) -> bool {
        self.filling.load(Ordering::Relaxed)
    }

    /// The index up to which the records are on disk, so that the log may be purged.
    pub(super) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    fn mark_durable(&self, applied: Option<LogId>) {
        self.durable.fetch_max(applied.map_or(0, |log_id| log_id.index), Ordering::AcqRel);
    }

    fn set(&self, position: ShardPosition) {
        self.epoch.store(u64::from(position.epoch), Ordering::Relaxed);
        self.time.store(position.time.as_millis(), Ordering::Relaxed);
        self.index.store(position.index, Ordering::Release);
    }
}

impl StateMachine {
    /// Loads a group's state machine from storage. Blocks.
    pub(crate) fn open(shard: ShardId, records: ShardRecords) -> Result<Self, ApplyError> {
        let content = Content::of(shard);
        let mut machine = Self {
            shard,
            records,
            content,
            applied: None,
            membership: StoredMembership::default(),
            position: Arc::default(),
            digests: Vec::new(),
            applies: watch::Sender::default(),
        };
        let position = machine.content.load(&machine.records)?;
        machine.resume_at(position);
        Ok(machine)
    }

    /// How far the log is applied, kept up to date.
    pub(crate) fn position(&self) -> Arc<Position> {
        self.position.clone()
    }

    /// Closed when the state machine is dropped.
    pub(super) fn applies(&self) -> watch::Receiver<()> {
        self.applies.subscribe()
    }

    /// Subscribes to the metadata; `None` for a data shard.
    pub(super) fn meta_group(&self) -> Option<watch::Receiver<Arc<MetaState>>> {
        match &self.content {
            Content::Shard(_) => None,
            Content::Meta(meta) => Some(meta.subscribe()),
        }
    }

    fn resume_at(&mut self, position: SnapshotMeta) {
        self.applied = position.last_log_id;
        self.membership = position.last_membership;
        self.position.mark_durable(self.applied);

        let digest = self.applied.map(|applied| self.content.digest(applied, &[]));
        let index = self.shard_position().index;
        let log = ChangeLog::new(index, digest.unwrap_or_default(), self.records.tracks_changes());
        *self.position.changes.lock().expect("no holder panics") = Some(log);

        self.record_checksum();
        self.show_position();
    }

    pub(super) fn shard_position(&self) -> ShardPosition {
        self.content.shard_position(self.applied)
    }

    fn record_checksum(&self) {
        let Some(applied) = self.applied else { return };
        let counters: &[u64] = match &self.content {
            Content::Shard(ExtendedMachine { machine: it, .. }) => {
                &[it.epoch.into(), it.grants, it.time.as_millis(), it.naming]
            }
            Content::Meta(meta) => &[meta.borrow().version],
        };
        self.position.checksums.record(applied, self.shard_position().time.as_millis(), counters);
    }

    fn note_digest(&mut self, applied: &Entry) {
        let body = match &applied.payload {
            EntryPayload::Normal(body) => &body.bytes[..],
            EntryPayload::Blank | EntryPayload::Membership(_) => &[],
        };
        self.digests.push(self.content.digest(applied.log_id, body));
    }

    fn show_position(&self) {
        if let Content::Shard(state) = &self.content {
            self.position.applied_time.set(state);
            self.position.counters.written(&state.machine);
        }
        self.position.filling.store(self.content.is_filling(), Ordering::Relaxed);
        self.position.set(self.shard_position());
    }

    /// Writes the changes of the entries applied so far.
    fn commit(&mut self, pending: PendingRecords) -> Result<(), ApplyError> {
        if let Content::Shard(state) = &self.content {
            self.position.counters.writing(&state.machine);
        }
        // First, so that the log covers every position that can be read from the records.
        let index = self.shard_position().index;
        if let Some(log) = &mut *self.position.changes.lock().expect("no holder panics") {
            log.push(index, self.digests.drain(..), pending.changed(), pending.erases);
        }
        Ok(pending.commit(self.meta())?)
    }

    /// Whether anything was applied.
    pub(super) fn has_applied(&self) -> bool {
        self.applied.is_some()
    }

    /// The encoded head.
    pub(super) fn meta(&self) -> Vec<u8> {
        self.content.encode(self.applied, &self.membership)
    }

    /// Like [`Self::apply_entry`], but moves to the blocking pool if a record may be on disk. That
    /// delays only this shard.
    async fn apply_without_blocking(
        &mut self,
        mut pending: PendingRecords,
        entry: &Entry,
    ) -> Result<(PendingRecords, Applied), ApplyError> {
        let (Content::Shard(machine), EntryPayload::Normal(body)) = (&self.content, &entry.payload)
        else {
            let applied = self.apply_entry(&mut pending, entry.log_id, &entry.payload)?;
            return Ok((pending, applied));
        };
        let (mut machine, decoded) = (machine.clone(), pending.begin_entry(&body.bytes)?);
        let (in_memory, index) = (pending.preload(&decoded.batch.commands), entry.log_id.index);
        let work = move || {
            decide(&mut machine, &mut pending, index, decoded).map(|it| (machine, pending, it))
        };
        let (machine, pending, applied) =
            if in_memory { work()? } else { task::blocking(work).await?? };
        self.content = Content::Shard(machine);
        self.applied = Some(entry.log_id);
        self.record_checksum();
        Ok((pending, applied))
    }

    /// Applies one entry to `pending`. A batch of commands may block on the disk.
    pub(super) fn apply_entry(
        &mut self,
        pending: &mut PendingRecords,
        log_id: LogId,
        payload: &EntryPayload<super::types::EncodedBatch, openraft::Membership<u64, ()>>,
    ) -> Result<Applied, ApplyError> {
        let applied = match payload {
            EntryPayload::Blank => Applied::Nothing,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership.clone());
                Applied::Nothing
            }
            EntryPayload::Normal(body) => match &mut self.content {
                Content::Shard(machine) => {
                    let entry = pending.begin_entry(&body.bytes)?;
                    decide(machine, pending, log_id.index, entry)?
                }
                Content::Meta(meta) => {
                    Applied::Changed(meta_store::apply(meta, pending, &body.bytes)?)
                }
            },
        };
        self.applied = Some(log_id);
        self.record_checksum();
        Ok(applied)
    }

    async fn builder(&self) -> SnapshotBuilder {
        let (records, viewed) = (self.records.clone(), self.records.clone());
        let view = task::blocking(move || viewed.view()).await;
        SnapshotBuilder {
            shard: self.shard,
            records,
            position: self.position.clone(),
            view: Some(view.unwrap_or(Err(RecordsError::Stopped))),
        }
    }
}

fn decide(
    machine: &mut ExtendedMachine,
    pending: &mut PendingRecords,
    index: u64,
    entry: LogEntry,
) -> Result<Applied, ApplyError> {
    #[cfg(not(feature = "testing"))]
    let outputs = machine.apply(pending, index, &entry);
    #[cfg(feature = "testing")]
    let outputs = super::injected_bugs::decided(machine, pending, index, entry);
    outputs.map(Applied::Decided)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let records = self.records.clone();
        records.wait_for_capacity().await;
        let mut pending = PendingRecords::new(&records);
        let mut owed = PendingResponses::default();
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied;
            (pending, applied) =
                self.apply_without_blocking(pending, &entry).await.map_err(io::Error::other)?;
            self.note_digest(&entry);
            // Only the proposer has a responder, so followers and log replays report nothing.
            let transitions = std::mem::take(&mut pending.transitions);
            if transitions.count > 0 && responder.is_some() {
                self.position.transitions.lock().expect("no holder panics").merge(transitions);
            }
            self.position.answers.take_owed(entry.log_id, &applied, &mut owed.forwarded);
            owed.push(responder, applied);
            if pending.bytes() >= WRITE_BYTES_MAX {
                self.commit(pending).map_err(io::Error::other)?;
                self.show_position();
                owed.pay();
                records.wait_for_capacity().await;
                pending = PendingRecords::new(&records);
            }
        }
        self.commit(pending).map_err(io::Error::other)?;
        self.show_position();
        owed.pay();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        if self.applied != meta.last_log_id {
            let (records, mut content) = (self.records.clone(), self.content.clone());
            self.position.counters.replacing();
            let install = task::blocking(move || {
                snapshot.into_received(&records)?.install()?;
                content.load(&records).map(|position| (content, position))
            });
            let (content, position) = install.await?.map_err(io::Error::other)?;
            self.content = content;
            self.resume_at(position);
        }
        if self.applied != meta.last_log_id {
            return Err(io::Error::other(
                "installed snapshot is not at the position it was sent with",
            ));
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SnapshotData>>, io::Error> {
        if self.applied.is_none() {
            return Ok(None);
        }
        // Not synced: this is called for every attempt to reach a follower, and purges nothing.
        self.builder().await.take_snapshot().map(Some)
    }
}

/// Responses held until their changes are written.
#[derive(Default)]
struct PendingResponses {
    proposed: Vec<(ApplyResponder<TypeConfig>, Applied)>,
    forwarded: Vec<Owed>,
}

impl PendingResponses {
    fn push(&mut self, responder: Option<ApplyResponder<TypeConfig>>, applied: Applied) {
        self.proposed.extend(responder.map(|responder| (responder, applied)));
    }

    fn pay(&mut self) {
        for (responder, applied) in self.proposed.drain(..) {
            responder.send(applied);
        }
        for (waiter, output) in self.forwarded.drain(..) {
            // The leader's answer may have come first.
            let _ = waiter.send(output);
        }
    }
}

/// Whether checkpoints sync the records: always, unless a test injects that bug.
fn makes_durable() -> bool {
    #[cfg(feature = "testing")]
    if crate::runtime::failpoint::is_planted(crate::runtime::failpoint::Bug::CheckpointNotSynced) {
        return false;
    }
    true
}

/// Builds a snapshot from the view captured when the builder was created.
pub(crate) struct SnapshotBuilder {
    shard: ShardId,
    records: ShardRecords,
    position: Arc<Position>,
    view: Option<Result<RecordsView, RecordsError>>,
}

impl SnapshotBuilder {
    fn take_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        let view =
            self.view.take().ok_or_else(|| io::Error::other("snapshot was built already"))?;
        let view = view.map_err(io::Error::other)?;
        let meta = Content::of(self.shard).position(view.meta()).map_err(io::Error::other)?;
        Ok(Snapshot::<SnapshotData> { meta, snapshot: SnapshotData::View(view) })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Syncs the records, because the log may then be purged up to this snapshot.
    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        let snapshot = self.take_snapshot()?;
        let records = self.records.clone();
        if makes_durable() {
            let synced = task::blocking(move || records.sync()).await;
            synced.map_err(io::Error::other)?.map_err(io::Error::other)?;
        }
        self.position.mark_durable(snapshot.meta.last_log_id);
        Ok(snapshot)
    }
}
