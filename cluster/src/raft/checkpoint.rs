//! Checkpoints, and how much of the log they leave.
//!
//! The retained log is held in memory, so every rule here has a bound in bytes. What a follower
//! needs beyond that bound moves to the [archive](crate::storage::log_archive) on disk.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, RaftMetrics};

use super::catch_up::TRANSFER_LOG_BYTES;
use super::state_machine::StateMachine;
use super::types::TypeConfig;
use super::{Replica, wire};
use crate::error::StartError;
use crate::runtime::memory::MemoryShare;
use crate::runtime::task;
use crate::storage::records::ShardRecords;
use crate::storage::wal::ShardLog;
use crate::types::ShardId;

/// Up to this size of the log, a purge waits for a follower that is still receiving the entries.
const STREAMING_LOG_BYTES: u64 = 32 << 20;

/// The snapshot of a shard below this size is cheap, so an early purge gives a silent follower only
/// this long.
const SMALL_SHARD_BYTES: u64 = 64 << 20;
const SMALL_SHARD_SILENCE: Duration = Duration::from_secs(2);

/// When a checkpoint is made, and how much log every replica keeps behind it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpoints {
    /// A checkpoint is due after this many bytes or entries were applied. Bytes bound memory;
    /// entries bound the time to restart.
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    /// The log kept behind a checkpoint is within both limits. It lets a new leader serve a
    /// slightly lagging follower without a snapshot.
    pub(crate) keep_bytes: u64,
    pub(crate) keep_entries: u64,
    /// How long the log is archived for a follower that does not respond. It covers a restart.
    pub(crate) archive_for: Duration,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Self {
            bytes: 4 << 20,
            entries: 20_000,
            keep_bytes: 2 << 20,
            keep_entries: 256,
            archive_for: Duration::from_secs(60),
        }
    }
}

/// How much log one shard may keep for followers that are down or behind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerLog {
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
    /// How many replicas share the memory of the node.
    pub(crate) replicas: usize,
}

/// The last index that can leave memory, and the last that no follower is to be sent.
struct Targets {
    archive: u64,
    purge: u64,
}

/// As much of `bytes` as the memory limit allows to retain for followers.
fn for_followers(bytes: u64) -> u64 {
    MemoryShare::FOLLOWER_LOG.cap(bytes)
}

/// Checks that the records include every purged entry. Otherwise a checkpoint has been lost.
pub(super) fn check_records_cover_purged_log(
    shard: ShardId,
    machine: &StateMachine,
    records: &ShardRecords,
    log: &ShardLog,
) -> Result<(), StartError> {
    let applied = machine.shard_position().index;
    match log.purged() {
        Some((purged, _)) if applied < purged || !machine.has_applied() => {
            let what = format!(
                "the records of shard {shard} end at log entry {applied}, but were saved up to \
                 entry {purged}; its directory is missing or is an older copy"
            );
            Err(StartError::Damaged { file: records.store_path().to_path_buf(), offset: 0, what })
        }
        _ => Ok(()),
    }
}

impl Replica {
    /// How many times the log since the last checkpoint has reached a limit of [`Checkpoints`].
    /// The node's memory is shared by `replicas`.
    pub(crate) fn checkpoints_due(&self, replicas: usize) -> u64 {
        let bytes = MemoryShare::RECENT_LOG.among(replicas).cap(self.checkpoints.bytes);
        let (durable, applied) = (self.position.durable(), self.position.shard_position().index);
        let by_bytes = self.unsaved_bytes() / bytes;
        by_bytes.max(applied.saturating_sub(durable) / self.checkpoints.entries)
    }

    /// The log that has been applied since the last checkpoint.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.log.bytes_in(self.position.durable() + 1..self.position.shard_position().index + 1)
    }

    /// The whole log in memory.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// See [`ShardRecords::generation`].
    pub(crate) fn generation(&self) -> u32 {
        self.records.generation()
    }

    /// Starts a checkpoint, unless one is running.
    pub(crate) async fn start_checkpoint(&self) {
        // A trigger fails only if Raft has stopped, which the node notices by itself.
        let _ = self.raft.trigger().snapshot().await;
    }

    /// Purges the log that checkpoints have made obsolete.
    /// A leader keeps up to `budget` of log for followers that are down or behind.
    pub(crate) async fn compact_log(&self, budget: FollowerLog) {
        self.purge_archived();
        let durable = self.position.durable();
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(Targets { archive, purge }) = self.targets(&metrics, durable, budget) else {
            return;
        };
        if archive > purge {
            self.start_archiving(archive);
        }
        if purge > metrics.purged.map_or(0, |log_id| log_id.index) {
            let _ = self.raft.trigger().purge_log(purge).await;
            if self.log.bytes() > for_followers(STREAMING_LOG_BYTES).max(budget.memory_bytes) {
                self.catch_up.cut_off_before(purge);
            }
        }
    }

    /// Takes a step towards purging the log through the applied entry `last`, whatever its size.
    /// Returns whether that is done. It waits for followers that need the entries and respond.
    pub(crate) async fn purge_through(&self, last: u64) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let purged = self.log.purged().map_or(0, |(index, _)| index);
        let archive = &self.catch_up.archive;
        // The archive is deleted only as a whole.
        let is_archived = archive.first_index().is_some_and(|first| first <= last);
        let last = archive.last_index().filter(|_| is_archived).map_or(last, |end| end.max(last));
        if purged.min(metrics.purged.map_or(0, |log_id| log_id.index)) >= last {
            // A copy that overlapped the purge may have brought the archive back.
            if is_archived && let Some(file) = archive.purge(last) {
                drop(task::blocking(move || drop(file)).await);
            }
            return true;
        }

        let checkpoint = metrics.snapshot.map_or(0, |log_id| log_id.index);
        if checkpoint.min(self.position.durable()) < last {
            self.start_checkpoint().await;
        } else if !self.is_awaited(&metrics, last) {
            let _ = self.raft.trigger().purge_log(last).await;
        }
        false
    }

    /// Whether a follower that has responded recently lacks the entry at `index`.
    fn is_awaited(&self, metrics: &RaftMetrics<TypeConfig>, index: u64) -> bool {
        let is_small = self.records.live_bytes() < SMALL_SHARD_BYTES;
        let silence_max = if is_small { SMALL_SHARD_SILENCE } else { self.checkpoints.archive_for };
        metrics.replication.iter().flatten().any(|(follower, matched)| {
            matched.is_none_or(|log_id| log_id.index < index)
                && self.silence_of(metrics, *follower) < silence_max
        })
    }

    /// How long `follower` has not responded to this leader.
    fn silence_of(&self, metrics: &RaftMetrics<TypeConfig>, follower: u64) -> Duration {
        let led_for = self.catch_up.led_for(metrics.current_term);
        let responded = metrics.heartbeat.as_ref().and_then(|all| *all.get(&follower)?);
        responded.map_or(led_for, |at| at.elapsed())
    }

    /// How much of the log can go; `None` before the first checkpoint.
    fn targets(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        durable: u64,
        budget: FollowerLog,
    ) -> Option<Targets> {
        let purged = metrics.purged.map_or(0, |log_id| log_id.index);
        let archived = self.log.purged().map_or(0, |(index, _)| index);
        let checkpoint = durable.min(metrics.snapshot?.index);
        let by_entries = checkpoint.saturating_sub(self.checkpoints.keep_entries);
        let kept = MemoryShare::KEPT_LOG.among(budget.replicas).cap(self.checkpoints.keep_bytes);
        let by_bytes = self.log.start_of_tail(checkpoint + 1, kept);
        let obsolete = by_entries.max(by_bytes.saturating_sub(1));
        let mut targets = Targets { archive: obsolete, purge: obsolete };
        // For a small shard, a snapshot is cheaper than a long log.
        let follower_bytes = budget.memory_bytes.min(self.records.live_bytes() / 2);
        for (follower, matched) in metrics.replication.iter().flatten() {
            // After an election, a follower that is down has no known position.
            let matched = matched.map_or(purged, |log_id| log_id.index);
            if matched >= checkpoint {
                self.catch_up.release(*follower);
            }
            let (needed, memory_bytes) = match self.catch_up.snapshot_index(*follower) {
                Some(snapshot) => (matched.max(snapshot), for_followers(TRANSFER_LOG_BYTES)),
                None => (matched, follower_bytes),
            };
            let may_archive = self.may_archive(metrics, *follower, budget);
            if !(purged..obsolete).contains(&needed) {
                continue;
            }
            if needed >= archived && self.log.bytes_in(needed + 1..u64::MAX) <= memory_bytes {
                targets.archive = targets.archive.min(needed);
            } else if !may_archive {
                continue;
            }
            targets.purge = targets.purge.min(needed);
        }
        Some(targets)
    }

    /// Whether `follower` responded recently, and the archive has room and keeps up with the log.
    fn may_archive(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        follower: u64,
        budget: FollowerLog,
    ) -> bool {
        let in_memory = self.log.bytes();
        let in_transit = for_followers(TRANSFER_LOG_BYTES) + for_followers(STREAMING_LOG_BYTES);
        self.silence_of(metrics, follower) < self.checkpoints.archive_for
            && in_memory <= budget.memory_bytes + in_transit
            && self.catch_up.archive.has_room(in_memory, budget.disk_bytes)
    }

    /// Copies the entries through `last` to the archive in the background, one copy at a time.
    fn start_archiving(&self, last: u64) {
        let Ok(permit) = self.catch_up.archiving.clone().try_acquire_owned() else { return };
        let (shard, archive) = (self.shard.0, self.catch_up.archive.clone());
        let from = archive.last_index().map_or(0, |index| index + 1);
        let entries = self.log.read(from, last + 1, usize::MAX);
        task::spawn(task::blocking(move || {
            if let Err(error) = archive.append(&entries) {
                tracing::warn!(shard, %error, "cannot keep the log for a follower that is behind");
            }
            drop(permit);
        }));
    }

    /// Removes the archived entries from the log, without Raft's knowledge.
    fn purge_archived(&self) {
        let Some(last) = self.catch_up.archive.last_index() else { return };
        if let Some((_, bytes)) = self.log.read(last, last + 1, usize::MAX).pop()
            && let Ok(entry) = wire::decode_entry(bytes)
        {
            self.log.purge(last, wire::encode_log_id(&entry.log_id));
        }
    }
}
