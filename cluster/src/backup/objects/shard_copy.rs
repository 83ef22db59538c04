//! One round of work on the parts of one shard.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::{Millis, Timestamp};

use super::ObjectStore;
use super::index::{Checkpoint, Part, ShardLog, Sweep};
use super::journal::bytes_of;
use crate::backup::{BackupError, of};
use crate::client::Client;
use crate::clock;
use crate::control::queries::{Answer, BackupAnswer, ProvenQuery, Query};
use crate::error::SubmitError;
use crate::raft::{ChangeCursor, ChangePage, Entries, EntryDigest};
use crate::types::ShardId;

pub(super) const CONCURRENT_SHARDS: usize = 8;

/// Covers an election.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a round reads changes, and then how long it sweeps.
const PHASE_MAX: Duration = Duration::from_millis(1500);

/// A part is closed at this size. Small parts are merged up to half of it.
pub(super) const PART_BYTES: u64 = 8 << 20;
const MERGE_PARTS: usize = 8;

/// A tail of this size is worth a part of its own.
const TAIL_BYTES_MAX: u64 = 2 << 20;

/// The memory of a tail's entry beside its bytes: its slots in the writer's list and in a round's
/// copy, and its reference counts. The removal of an expired key consists mostly of this.
const ENTRY_OVERHEAD: u64 = 256;

/// Expired records leave the backup after at most this long.
const SWEEP_INTERVAL_MAX: Millis = Millis::from_secs(24 * 3600);

/// Sweeps for erased responses take at most one part in this many of the time.
const ERASE_SWEEP_PAUSE: u64 = 10;

/// Overridden records may take this much space, besides the size of the shard.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;

/// Whether rounds go on indefinitely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Cleanup is spread over later rounds.
    Continuous,
    /// The writer ends once the backup is up to date, so it must also finish the cleanup.
    Single,
}

/// What the shards of a round share.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) client: &'a Client,
    pub(super) store: &'a dyn ObjectStore,
    pub(super) mode: Mode,
    /// The number of the index that the round starts from.
    pub(super) base: u64,
    /// The restore epoch that shards must have.
    pub(super) epoch: u8,
    /// What a sweep may read of each shard.
    pub(super) sweep_bytes: u64,
    /// [`PART_BYTES`], as far as the memory limit allows.
    pub(super) part_bytes: u64,
    /// The memory that each tail may keep between rounds.
    pub(super) tail_memory_max: u64,
}

/// A shard's log while it is extended. After an error it must be discarded.
pub(super) struct ShardCopy<'a> {
    round: Round<'a>,
    pub(super) shard: ShardId,
    pub(super) log: ShardLog,
    /// That of the entry at the log's cursor.
    pub(super) cursor_digest: Option<EntryDigest>,
    /// Whether this writer has yet to read the shard's changes.
    pub(super) is_inherited: bool,
    /// Whether the shard lacks grants of the log, which was therefore left alone.
    pub(super) is_behind: bool,
    /// The entries of the next part. Unless a part was stored, they start with the earlier tail.
    pub(super) tail: Entries,
    tail_bytes: u64,
    read_bytes: u64,
    /// Every part that was stored, even if it was merged since.
    pub(super) stored: Vec<Part>,
    pub(super) records: u64,
    /// Whether `log.complete`, and the sweep's, were set by this round's changes.
    pub(super) is_current: bool,
    pub(super) is_sweep_current: bool,
    /// Whether a sweep has ended.
    pub(super) has_swept: bool,
}

impl<'a> ShardCopy<'a> {
    pub(super) fn new(round: Round<'a>, shard: ShardId, log: ShardLog, tail: Entries) -> Self {
        Self {
            round,
            shard,
            log,
            cursor_digest: None,
            is_inherited: false,
            is_behind: false,
            tail_bytes: bytes_of(&tail),
            tail,
            read_bytes: 0,
            stored: Vec::new(),
            records: 0,
            is_current: false,
            is_sweep_current: false,
            has_swept: false,
        }
    }

    /// Adds the shard's changes, and continues its sweep.
    pub(super) async fn update(mut self) -> Result<Self, BackupError> {
        if let Some((checkpoint, live_bytes)) = self.add_changes().await? {
            self.reach(checkpoint, live_bytes).await?;
        }
        if self.is_behind {
            return Ok(self);
        }
        self.sweep().await?;

        let memory = self.tail_bytes + self.tail.len() as u64 * ENTRY_OVERHEAD;
        let is_small = self.tail_bytes < TAIL_BYTES_MAX && memory < self.round.tail_memory_max;
        if self.round.mode == Mode::Continuous && is_small {
            return Ok(self);
        }
        self.store_tail().await
    }

    /// Moves the tail into a part. This works even while the shard is unavailable.
    pub(super) async fn store_tail(mut self) -> Result<Self, BackupError> {
        self.flush().await?;
        self.merge().await?;
        Ok(self)
    }

    /// Returns the shard's state and size, unless it is behind or the time ran out first.
    async fn add_changes(&mut self) -> Result<Option<(Checkpoint, u64)>, BackupError> {
        let end = clock::now() + PHASE_MAX;
        loop {
            let at = self.round.client.cluster_time().earliest();
            let Round { client, epoch, .. } = self.round;
            let read = read_changes(client, self.shard, self.log.cursor, self.cursor_digest);
            let (page, digest) = read.await.map_err(of(self.shard))?;
            if page.state.as_ref().is_some_and(|(state, _)| self.log.is_ahead_of(*state, epoch)) {
                self.is_behind = true;
                return Ok(None);
            }

            if page.has_gap {
                self.note_gap();
            }
            self.log.cursor = Some(page.cursor);
            self.cursor_digest = digest;
            self.is_inherited = false;
            self.log.has_erased |= page.erases;
            self.add(page.entries).await?;
            let Some((state, extension)) = page.state else {
                if clock::now() < end {
                    continue;
                }
                return Ok(None);
            };
            // The metadata announces a restore before the shards are closed for it.
            let is_early = self.shard != ShardId::META && state.position.epoch < epoch;
            if state.is_filling || is_early {
                return Err(BackupError::Filling(self.shard));
            }
            return Ok(Some((Checkpoint { state, extension, at }, page.live_bytes)));
        }
    }

    /// Makes a sweep replace what was missed.
    fn note_gap(&mut self) {
        self.log.has_gap = true;

        // An earlier writer may have read its part of the sweep in another history. This writer's
        // own sweep goes on, or that of a busy shard without a change log would never end.
        if self.is_inherited {
            self.log.sweep = None;
        }
        if self.is_inherited && self.log.complete.is_some() && self.shard != ShardId::META {
            tracing::info!(
                shard = self.shard.0,
                "copying the shard to the backup again, as after a restart, because it cannot \
                 prove the backup's position; after a rollback, this drops the lost keys"
            );
        }
        self.log.sweep.iter_mut().for_each(|sweep| sweep.has_gap = true);
    }

    /// Notes that every change up to `checkpoint` has been read, and starts a sweep if one is due.
    async fn reach(&mut self, checkpoint: Checkpoint, live_bytes: u64) -> Result<(), BackupError> {
        if !self.log.has_gap {
            (self.log.complete, self.is_current) = (Some(checkpoint.clone()), true);
        }
        let is_due = self.log.is_sweep_due(checkpoint.at, live_bytes, self.shard)
            || (self.log.has_erased && self.round.mode == Mode::Single);
        match &mut self.log.sweep {
            Some(sweep) if sweep.has_gap => return Ok(()),
            Some(sweep) => sweep.complete = checkpoint,
            None if is_due => {
                // Entries read so far may predate an erasure, and must go with the old parts.
                self.flush().await?;
                self.log.has_erased = false;
                self.log.sweep = Some(Sweep {
                    started_at: checkpoint.at,
                    first_part: self.log.parts.len(),
                    after: None,
                    complete: checkpoint,
                    has_gap: false,
                });
            }
            None => return Ok(()),
        }
        self.is_sweep_current = true;
        Ok(())
    }

    async fn sweep(&mut self) -> Result<(), BackupError> {
        let Some(mut sweep) = self.log.sweep.take() else { return Ok(()) };
        // A sweep that only frees space is slow, but outpaces the changes.
        let changed = self.read_bytes;
        let mut budget = match self.log.has_gap || self.round.mode == Mode::Single {
            true => self.round.sweep_bytes,
            false => (self.round.sweep_bytes / 8).max(2 * changed),
        };
        let (end, applied) = (clock::now() + PHASE_MAX, self.log.cursor.map_or(0, |it| it.index));
        loop {
            let (client, after) = (self.round.client, sweep.after.take());
            let bytes_max = usize::try_from(budget).unwrap_or(usize::MAX);
            let page = client.records_after(self.shard, after, applied, bytes_max, soon()).await;
            let page = page.map_err(of(self.shard))?;
            sweep.after = page.entries.last().map(|(name, _)| name.clone());
            let entries = page.entries.into_iter().map(|(name, record)| (name, Some(record)));
            budget = budget.saturating_sub(self.add(entries.collect()).await?);
            if page.is_last {
                break;
            }
            if budget == 0 || clock::now() >= end {
                self.log.sweep = Some(sweep);
                return Ok(());
            }
        }
        self.flush().await?;
        self.log.parts.drain(..sweep.first_part.min(self.log.parts.len()));
        let ended_at = self.round.client.cluster_time().earliest();
        self.log.last_sweep = (sweep.started_at, ended_at, self.log.parts.len());
        (self.log.complete, self.log.has_gap) = (Some(sweep.complete), sweep.has_gap);
        self.has_swept = true;
        Ok(())
    }

    /// Returns the size of the entries.
    async fn add(&mut self, entries: Entries) -> Result<u64, BackupError> {
        let bytes = bytes_of(&entries);
        self.read_bytes += bytes;
        self.tail_bytes += bytes;
        self.records += entries.len() as u64;
        self.tail.extend(entries);
        if self.tail_bytes >= self.round.part_bytes {
            self.flush().await?;
        }
        Ok(bytes)
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        if !self.tail.is_empty() {
            let encoded = Part::encode(&std::mem::take(&mut self.tail));
            let part = Part::put(self.round.store, self.round.base, encoded).await?;
            self.tail_bytes = 0;
            self.stored.push(part);
            self.log.parts.push(part);
        }
        Ok(())
    }

    /// Merges the newest parts if they are small, so that their number grows with their size and
    /// not with time.
    async fn merge(&mut self) -> Result<(), BackupError> {
        let first = self.log.sweep.as_ref().map_or(self.log.last_sweep.2, |it| it.first_part);
        let count =
            mergeable(self.log.parts.get(first..).unwrap_or_default(), self.round.part_bytes);
        let mut merged = BTreeMap::new();
        for part in self.log.parts.split_off(self.log.parts.len() - count) {
            match part.entries(self.round.store).await {
                Ok(entries) => merged.extend(entries),
                // The part is lost or damaged, and only a sweep can replace it.
                Err(error) if super::download::is_damage(&error) => {
                    tracing::warn!(%error, "copying the shard to the backup again");
                    (self.log, self.is_current, self.has_swept) =
                        (ShardLog::default(), false, false);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        self.tail.extend(merged);
        self.flush().await
    }
}

impl ShardLog {
    fn is_sweep_due(&self, now: Timestamp, live_bytes: u64, shard: ShardId) -> bool {
        let (started, ended, parts) = self.last_sweep;
        // After a clock step back, the last sweep seems to be in the future.
        let pause = if now < started { SWEEP_INTERVAL_MAX } else { now.since(ended) };
        let bytes: u64 = self.parts.iter().map(|part| part.bytes).sum();
        // The size of the audit log is not counted.
        let is_wasteful = shard != ShardId::META && bytes > 2 * live_bytes + GARBAGE_BYTES_MIN;
        self.has_gap
            || (self.has_erased && pause >= ended.since(started).times(ERASE_SWEEP_PAUSE))
            || (self.parts.len() > parts && (is_wasteful || pause >= SWEEP_INTERVAL_MAX))
    }
}

/// The changes after `cursor`, and the digest for the next page. A cursor whose
/// `digest` is missing or not the shard's gets a gap.
pub(super) async fn read_changes(
    client: &Client,
    shard: ShardId,
    cursor: Option<ChangeCursor>,
    digest: Option<EntryDigest>,
) -> Result<(ChangePage, Option<EntryDigest>), SubmitError> {
    let query = Query::ProvenChanges(ProvenQuery { after: cursor.zip(digest) });
    match client.control().queries.ask(shard, &query, soon()).await? {
        Answer::Backup(BackupAnswer::ProvenChanges(page, digest)) => Ok((page, digest)),
        _ => Err(SubmitError::Lost),
    }
}

/// How many of the newest parts to merge. None may outweigh the later ones, so a byte is rewritten
/// only when its part at least doubles.
fn mergeable(parts: &[Part], part_bytes: u64) -> usize {
    let (mut later, mut count) = (0, 0);
    for (position, part) in parts.iter().rev().enumerate() {
        if later + part.bytes > part_bytes / 2 {
            break;
        }
        if position + 1 >= MERGE_PARTS && part.bytes <= later {
            count = position + 1;
        }
        later += part.bytes;
    }
    count
}

fn soon() -> Instant {
    clock::now() + PAGE_TIMEOUT
}
