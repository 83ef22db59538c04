//! openraft's log storage over the node's write-ahead log.
//!
//! A shard's votes and entries reach the disk in call order. A vote is durable before the call
//! returns. An append is readable on return and acknowledged once durable. Truncation and purge are
//! ordered with the surrounding appends, so they need not wait for a sync.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, entry::RaftEntry};
use tokio::sync::oneshot;

use super::announcer::{Announcer, Tickets};
use super::elections::Elections;
use super::types::{Entry, LeaderId, LogId, TypeConfig, Vote};
use super::wire::{self, Promise};
use crate::clock;
use crate::codec::{self, CodecError};
use crate::runtime::{failpoint, task};
use crate::storage::log_archive::LogArchive;
use crate::storage::wal::ShardLog;

/// The size limit of an append. A larger entry is sent alone.
const APPEND_BYTES_MAX: usize = 1 << 20;

/// The log of one shard on this node. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: ShardLog,
    /// Entries that `log` has purged and Raft has not. Only replication reads entries that old.
    archive: Option<Arc<LogArchive>>,
    announcer: Option<Arc<Announcer>>,
    pub(super) elections: Arc<Elections>,
    /// The last candidate for which this handle has synced a vote.
    synced_vote: Option<LeaderId>,
}

impl LogStore {
    pub(super) fn shard_log(&self) -> &ShardLog {
        &self.log
    }

    pub(crate) fn new(log: ShardLog) -> Self {
        Self { log, archive: None, announcer: None, elections: Arc::default(), synced_vote: None }
    }

    /// The store of a running replica.
    pub(super) fn of_replica(
        log: ShardLog,
        archive: Arc<LogArchive>,
        announcer: Arc<Announcer>,
    ) -> Self {
        Self { archive: Some(archive), announcer: Some(announcer), ..Self::new(log) }
    }

    /// What to do once entries with `tickets` are durable.
    fn announcement(&self, tickets: Vec<(LogId, Tickets)>) -> impl FnOnce() + use<> {
        let announcer = self.announcer.as_ref().filter(|_| !tickets.is_empty()).cloned();
        move || {
            let Some(announcer) = announcer else { return };
            tickets.iter().for_each(|(log_id, tickets)| announcer.announce(*log_id, tickets));
        }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let entries = self.log.read(from, to, bytes_max);
        entries.into_iter().map(|(_, bytes)| wire::decode_entry(bytes).map_err(damaged)).collect()
    }

    /// Whether the log has this entry, and so all that its proposer had before it.
    pub(super) fn has(&self, log_id: LogId) -> bool {
        let found = self.read(log_id.index, log_id.index + 1, usize::MAX);
        found.is_ok_and(|found| found.first().is_some_and(|entry| entry.log_id() == log_id))
    }

    /// The last entry that is not purged. `None` also if it is unreadable, which Raft reports.
    pub(super) fn last_entry(&self) -> Option<LogId> {
        Some(wire::decode_entry(self.log.ends().1?).ok()?.log_id)
    }

    fn promise(&self) -> Result<Promise, io::Error> {
        let Some(bytes) = self.log.vote() else { return Ok(Promise::default()) };
        codec::decode(codec::PROMISE, &bytes).map_err(damaged)
    }

    async fn keep(&self, promise: &Promise) -> Result<(), io::Error> {
        let (sender, synced) = oneshot::channel();
        // A receiver that is gone means that Raft is shutting down and no longer waits for the
        // vote.
        let reported = Box::new(move |result| drop(sender.send(result)));
        self.log.save_vote(codec::encode(codec::PROMISE, promise).into(), reported);
        #[cfg(feature = "testing")]
        if failpoint::is_planted(failpoint::Bug::VoteNotSynced) {
            return Ok(());
        }
        synced.await.map_err(|_| io::Error::other("log closed before the vote was durable"))?
    }

    /// Durably drops a removed replica's log. Its vote and last log id are kept: if it rejoins, it
    /// must not vote for a candidate that lacks entries it acknowledged.
    pub(super) async fn drop_log(&mut self) -> Result<(), io::Error> {
        let Some(last) = self.get_log_state().await?.last_log_id else { return Ok(()) };
        let promise = self.promise()?;
        let dropped = promise.dropped.map(LogId::from).max(Some(last)).map(Into::into);
        self.keep(&Promise { dropped, ..promise }).await?;
        let (sender, synced) = oneshot::channel();
        self.log.forget(Box::new(move |result| drop(sender.send(result))));
        synced.await.map_err(|_| io::Error::other("log closed before it was dropped"))?
    }

    /// Whether the log is still behind the one that this replica dropped.
    pub(super) async fn lacks_dropped(&mut self) -> Result<bool, io::Error> {
        let end = self.get_log_state().await?.last_log_id;
        self.has_dropped_beyond(end)
    }

    /// Whether this replica has dropped entries that a log with this end lacks.
    pub(super) fn has_dropped_beyond(&self, end: Option<LogId>) -> Result<bool, io::Error> {
        #[cfg(feature = "testing")]
        if failpoint::is_planted(failpoint::Bug::DroppedLogForgotten) {
            return Ok(false);
        }
        Ok(self.dropped()? > end)
    }

    /// The end of the log that this replica dropped when it last left its group.
    pub(super) fn dropped(&self) -> Result<Option<LogId>, io::Error> {
        Ok(self.promise()?.dropped.map(LogId::from))
    }

    /// Whether this replica has seen a later leader or candidate than the one with `vote`.
    pub(super) fn supersedes(&self, vote: &Vote) -> Result<bool, io::Error> {
        Ok(self.promise()?.vote > Some(vote.into()))
    }

    /// Whether the log has an entry with the same id as `entry` and different content.
    pub(super) fn has_other_content(&self, entry: &Entry) -> bool {
        let found = self.read(entry.index(), entry.index().saturating_add(1), usize::MAX);
        let differs = |own: &Entry| own.log_id == entry.log_id && own.payload != entry.payload;
        found.is_ok_and(|found| found.iter().any(differs))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.read(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        // The log is read first, because an entry is archived before it is purged.
        let entries = self.log.read(start, end, APPEND_BYTES_MAX);
        let is_purged = entries.first().is_none_or(|(index, _)| *index != start);
        let entries = match self.archive.as_ref().filter(|it| is_purged && it.has(start)).cloned() {
            Some(it) => task::blocking(move || it.read(start, end, APPEND_BYTES_MAX)).await??,
            None => entries.into_iter().map(|(_, bytes)| bytes).collect(),
        };
        entries.into_iter().map(|bytes| wire::decode_entry(bytes).map_err(damaged)).collect()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.promise()?.vote.map(Into::into))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (purged, last) = self.log.ends();
        let last_purged_log_id =
            purged.map(|mark| wire::decode_log_id(&mark)).transpose().map_err(damaged)?;
        let last = last.map(wire::decode_entry).transpose().map_err(damaged)?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let promise = Promise { vote: Some(vote.into()), ..self.promise()? };
        if !vote.committed {
            let began = clock::now();
            self.keep(&promise).await?;
            self.elections.voted(clock::now().saturating_duration_since(began));
            self.synced_vote = Some(vote.leader_id);
            return Ok(());
        }

        self.elections.leader_elected();
        if self.synced_vote != Some(vote.leader_id) {
            return self.keep(&promise).await;
        }

        // That the candidate has won promises nothing new: the durable vote for it already rejects
        // every earlier leader, and a restarted leader never resumes its term. Waiting would use up
        // the new leader's lease on a slow disk. A failed sync stops the node.
        self.log.save_vote(codec::encode(codec::PROMISE, &promise).into(), Box::new(drop));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(log_id) = committed {
            self.log.save_committed(wire::encode_log_id(&log_id));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.log.committed().map(|bytes| wire::decode_log_id(&bytes)).transpose().map_err(damaged)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut tickets = Vec::new();
        let encode = |entry: Entry| {
            if let EntryPayload::Normal(batch) = &entry.payload {
                tickets.extend(batch.tickets.clone().map(|tickets| (entry.log_id, tickets)));
            }
            (entry.index(), wire::encode_entry(&entry))
        };
        let entries = Vec::from_iter(entries.into_iter().map(encode));

        self.log.wait_for_capacity().await;
        failpoint::defect("defect-in-consensus");
        #[cfg(feature = "testing")]
        if failpoint::is_planted(failpoint::Bug::AppendNotSynced) {
            self.log.append(entries, Box::new(|_| ()));
            callback.io_completed(Ok(()));
            return Ok(());
        }
        #[cfg(feature = "testing")]
        if failpoint::is_planted(failpoint::Bug::AnnouncedBeforeSync) {
            self.announcement(std::mem::take(&mut tickets))();
        }

        let announce = self.announcement(tickets);
        let synced = move |result: io::Result<()>| {
            if result.is_ok() {
                announce();
            }
            callback.io_completed(result);
        };
        self.log.append(entries, Box::new(synced));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last_log_id.map(|log_id| log_id.index));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(log_id.index, wire::encode_log_id(&log_id));
        if let Some(file) = self.archive.as_ref().and_then(|archive| archive.purge(log_id.index)) {
            task::spawn(task::blocking(move || drop(file)));
        }
        Ok(())
    }
}

fn damaged(error: CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
