//! Creates segments and recycles their files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::disk::{Disk, DiskFile};
use super::failure::Failure;
use super::segment::{self, Header, Segment};
use crate::clock;

/// The maximum number of files kept for reuse. A checkpoint frees several segments at once, but
/// they are reused one at a time, so more would only take space from the record store.
pub(super) const SPARES_MAX: usize = 2;

/// New segments are not zero-filled while two last less than this. Zero-filling doubles the bytes
/// written, and at that rate disk bandwidth matters more than the cost of each sync.
const FAST_TURNOVER: Duration = Duration::from_secs(4);

/// When the last two segments were prepared, oldest first. It takes two to measure a rate, because
/// startup prepares two at once.
#[derive(Default)]
struct Turnover([Option<Instant>; 2]);

impl Turnover {
    /// Records a new segment and returns whether segments are filling fast.
    fn observe(&mut self, now: Instant) -> bool {
        let [oldest, last] = self.0;
        self.0 = [last, Some(now)];
        oldest.is_some_and(|oldest| now.saturating_duration_since(oldest) < FAST_TURNOVER)
    }
}

/// Manages the files in the WAL directory. Used by a single thread.
pub(super) struct Preparer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: u64,
    segment_bytes: u64,
    spares: Vec<u64>,
    next_spare: u64,
    turnover: Turnover,
}

impl Preparer {
    /// `spares` holds the numbers of the existing spare files.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        log: u64,
        segment_bytes: u64,
        spares: Vec<u64>,
    ) -> Self {
        let next_spare = spares.iter().max().map_or(0, |last| last + 1);
        Self { disk, dir, log, segment_bytes, spares, next_spare, turnover: Turnover::default() }
    }

    /// Returns a preallocated segment whose header and name are durable.
    pub(super) fn prepare(&mut self, sequence: u64, bytes: u64) -> Result<Segment, PrepareError> {
        let kept = self.spares.pop();
        let spare = segment::spare_path(&self.dir, kept.unwrap_or(self.next_spare));
        if kept.is_none() {
            self.next_spare += 1;
        }
        let path = segment::path(&self.dir, sequence);
        let header = Header { sequence, log: self.log };
        let built = self.build(&spare, kept.is_some(), header, bytes.max(self.segment_bytes));
        let named = built.and_then(|built| match self.disk.rename(&spare, &path) {
            Ok(()) => Ok(built),
            Err(error) => Err(Failure::new("rename", &spare, &error)),
        });
        let (file, capacity) = named.map_err(|failure| {
            // Do not reuse the failed file. If removal fails, it becomes a spare at the next start.
            drop(self.disk.remove(&spare));
            PrepareError::of(failure)
        })?;
        let synced = self.disk.sync_dir(&self.dir);
        synced.map_err(|error| {
            PrepareError::Broken(Failure::new("sync directory", &self.dir, &error))
        })?;
        Ok(Segment { sequence, capacity, path, file })
    }

    fn build(
        &mut self,
        spare: &Path,
        exists: bool,
        header: Header,
        bytes: u64,
    ) -> Result<(Box<dyn DiskFile>, u64), Failure> {
        let failed = |action, error| Failure::new(action, spare, &error);
        let opened = if exists { self.disk.open(spare) } else { self.disk.create(spare) };
        let file = opened.map_err(|error| failed("create", error))?;
        let is_fast = self.turnover.observe(clock::now());
        let allocated = if is_fast { file.allocate(bytes) } else { file.zero_fill(bytes) };
        allocated.map_err(|error| failed("allocate", error))?;
        file.write_at(&header.encode(), 0).map_err(|error| failed("write", error))?;
        file.sync_all().map_err(|error| failed("sync", error))?;
        let capacity = file.bytes().map_err(|error| failed("get length", error))?;
        Ok((file, capacity))
    }

    pub(super) fn delete_spares(&mut self) -> Result<(), Failure> {
        // The directory may also have a file that a failed `prepare` could not remove.
        let names = self.disk.list(&self.dir);
        let names = names.map_err(|error| Failure::new("list", &self.dir, &error))?;
        self.spares.clear();
        for number in names.iter().filter_map(|name| segment::spare_of(name)) {
            let path = segment::spare_path(&self.dir, number);
            self.disk.remove(&path).map_err(|error| Failure::new("remove", &path, &error))?;
        }
        let synced = self.disk.sync_dir(&self.dir);
        synced.map_err(|error| Failure::new("sync directory", &self.dir, &error))
    }

    /// Turns a retired segment into a spare file, or deletes it.
    pub(super) fn recycle(&mut self, sequence: u64, may_reuse: bool) -> Result<(), Failure> {
        let path = segment::path(&self.dir, sequence);
        let failed = |action, error| Failure::new(action, &path, &error);
        let file = self.disk.open(&path).map_err(|error| failed("open", error))?;
        let bytes = file.bytes().map_err(|error| failed("get length", error))?;
        // Do not keep oversized segments.
        if may_reuse && self.spares.len() < SPARES_MAX && bytes <= self.segment_bytes {
            let spare = segment::spare_path(&self.dir, self.next_spare);
            self.disk.rename(&path, &spare).map_err(|error| failed("rename", error))?;
            self.spares.push(self.next_spare);
            self.next_spare += 1;
        } else {
            self.disk.remove(&path).map_err(|error| failed("remove", error))?;
        }
        // Sync now. Otherwise a crash could reorder two removals and leave a gap in the sequence,
        // or restore a reused file under its old name.
        self.disk.sync_dir(&self.dir).map_err(|error| failed("sync directory", error))
    }
}

/// A segment could not be prepared.
pub(super) enum PrepareError {
    /// The disk is full. Safe to retry.
    Full(Failure),
    /// An I/O error that must not be retried.
    Broken(Failure),
}

impl PrepareError {
    pub(super) fn of(failure: Failure) -> Self {
        if failure.is_disk_full() { Self::Full(failure) } else { Self::Broken(failure) }
    }
}

impl From<PrepareError> for super::WalError {
    fn from(trouble: PrepareError) -> Self {
        match trouble {
            PrepareError::Full(failure) | PrepareError::Broken(failure) => failure.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turnover_is_fast_during_a_burst_but_not_at_startup() {
        let (mut turnover, start) = (Turnover::default(), Instant::now());
        let observe = |second| turnover.observe(start + Duration::from_secs(second));
        let is_fast = [0, 0, 60, 61, 62, 63, 120].map(observe);
        assert_eq!(is_fast, [false, false, false, false, true, true, false]);
    }
}
