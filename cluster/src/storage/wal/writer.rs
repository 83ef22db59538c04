//! The writer thread, which has exclusive access to the active segment.

use std::sync::Arc;
use std::time::Instant;

use super::super::frame;
use super::change::{Change, END_BYTES};
use super::failure::{Alarm, Failure};
use super::ledger::Ledger;
use super::queue::{Batch, Queue};
use super::segment::{HEADER_BYTES, Header, Segment};
use super::segment_pool::{SegmentPool, Upkeep};
use super::shard_log::Shards;
use crate::runtime::metric_names::WAL_FSYNC;
use crate::types::ShardId;

/// The rewrite budget per group, which limits the added commit latency.
const REWRITE_BYTES: usize = 1 << 20;

pub(super) struct Writer {
    pub(super) queue: Arc<Queue>,
    pub(super) pool: Arc<SegmentPool>,
    pub(super) shards: Arc<Shards>,
    pub(super) alarm: Arc<Alarm>,
    pub(super) ledger: Ledger,
    /// The WAL's ID; see [`Header`].
    pub(super) log: u64,
    /// The active segment. Its next group starts at `offset`.
    pub(super) active: Segment,
    pub(super) offset: u64,
    /// Number of the next group.
    pub(super) group: u64,
    /// Whether the last group is the clean-shutdown marker.
    pub(super) ended: bool,
    pub(super) segment_bytes: u64,
    /// The segment count above which [`Writer::rewrite`] runs.
    pub(super) segments_held: usize,
}

impl Writer {
    /// Runs until the queue is closed and empty.
    pub(super) fn run(mut self) {
        let mut batch = Batch::default();
        let queue = Arc::clone(&self.queue);
        while queue.drain(&mut batch) {
            queue.timed(|| {
                #[cfg(feature = "testing")]
                crate::runtime::failpoint::hang_log(&self.active.path);
                self.settle(&mut batch);
            });
        }
        self.end();
    }

    /// Commits a batch and runs its callbacks.
    pub(super) fn settle(&mut self, batch: &mut Batch) {
        let committed = self.commit(&mut batch.frames, END_BYTES);
        for synced in batch.synced.drain(..) {
            synced(committed.as_ref().copied().map_err(Failure::to_io));
        }

        let upkeep = self.pool.upkeep();
        if committed.and_then(|()| self.leave_condemned(&upkeep)).is_ok() {
            self.release();
            if self.should_rewrite(&upkeep) {
                self.rewrite();
            }
        }
    }

    /// Rolls over early if the active segment is to be deleted.
    fn leave_condemned(&mut self, upkeep: &Upkeep) -> Result<(), Failure> {
        // A segment must begin with a group, and only the shards' state can make one here.
        let can_roll = upkeep.has_next && self.ledger.shards().next().is_some();
        if self.active.sequence > upkeep.condemned || !can_roll {
            return Ok(());
        }
        let mut frames = Vec::new();
        let written = self.roll(&mut frames).and_then(|()| self.write(&mut frames));
        written.inspect_err(|failure| self.alarm.raise(failure.clone()))
    }

    /// Writes the clean-shutdown marker.
    pub(super) fn end(&mut self) {
        if !self.ended {
            let mut end = Vec::new();
            Change::End.push(&mut end, ShardId(0));
            // A failure raises the alarm, and there are no callbacks to notify.
            self.ended = self.commit(&mut end, 0).is_ok();
        }
    }

    /// Writes and syncs one group, leaving at least `reserve` bytes free in the segment. After a
    /// failure, all later commits fail.
    fn commit(&mut self, frames: &mut Vec<u8>, reserve: u64) -> Result<(), Failure> {
        if let Some(failure) = self.alarm.raised() {
            return Err(failure);
        }
        if frames.is_empty() {
            return Ok(());
        }
        let full = self.offset + frames.len() as u64 + reserve > self.active.capacity;
        let ready = if full { self.roll(frames) } else { Ok(()) };
        let written = ready.and_then(|()| self.write(frames));
        written.inspect_err(|failure| self.alarm.raise(failure.clone()))
    }

    fn write(&mut self, frames: &mut [u8]) -> Result<(), Failure> {
        let salt = Header { sequence: self.active.sequence, log: self.log }.salt();
        frame::seal(frames, self.group, salt);
        let failed = |action, error| Failure::new(action, &self.active.path, &error);
        self.active.file.write_at(frames, self.offset).map_err(|error| failed("write", error))?;
        let started = Instant::now();
        self.active.file.sync_data().map_err(|error| failed("sync", error))?;
        metrics::histogram!(WAL_FSYNC).record(started.elapsed());
        for frame in frame::walk(frames) {
            let change = Change::of(&frame).expect("the frame was made from a change");
            let noted = self.ledger.note(frame.shard, &change);
            noted.expect("a shard's log keeps its changes in order");
        }
        self.offset += frames.len() as u64;
        self.group += 1;
        self.ended = false;
        Ok(())
    }

    /// Switches to the next segment and prepends every shard's on-disk state to `frames`.
    fn roll(&mut self, frames: &mut Vec<u8>) -> Result<(), Failure> {
        let mut whole = Vec::with_capacity(frames.len());
        self.ledger.push_state(&mut whole);
        whole.append(frames);
        *frames = whole;
        let needed = HEADER_BYTES + frames.len() as u64 + END_BYTES;
        self.active = self.pool.take(needed)?;
        self.offset = HEADER_BYTES;
        self.ledger.begin(self.active.sequence);
        Ok(())
    }

    fn release(&mut self) {
        while let Some(sequence) = self.ledger.release() {
            self.pool.retire(sequence);
        }
    }

    /// Whether the oldest segment is condemned, or there are too many segments and less than half
    /// of their space is live. This stops an idle shard from pinning the whole WAL. A full pass
    /// frees at least as much as it writes, so rewriting terminates.
    fn should_rewrite(&self, upkeep: &Upkeep) -> bool {
        if (self.ledger.oldest()..self.active.sequence).contains(&upkeep.condemned) {
            return true;
        }
        let segments = match self.ledger.held() {
            held if held > self.segments_held => held,
            // The active segment may be empty, which matters when there are so few.
            held if held > 1 && upkeep.is_tight => held - 1,
            _ => return false,
        };
        self.shards.bytes() * 2 <= segments as u64 * self.segment_bytes
    }

    /// Queues some of the oldest segment's live entries for the active one.
    fn rewrite(&self) {
        let mut budget = REWRITE_BYTES;
        for (shard, range) in self.ledger.pinning() {
            self.shards.get(shard).rewrite(range, &mut budget);
            if budget == 0 {
                break;
            }
        }
    }
}
