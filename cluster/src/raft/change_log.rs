//! The names of a replica's recently changed records, so that a backup reads only those.
//!
//! Every replica keeps one, and a new leader continues where its predecessor stopped. It is held in
//! memory and bounded: a backup that falls further behind copies the whole shard again.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::runtime::memory::MemoryShare;
use crate::runtime::random;

/// The memory that the logs of a process share equally.
const BYTES_MAX: u64 = 64 << 20;
const BATCH_OVERHEAD: usize = 96;

static LOGS: AtomicUsize = AtomicUsize::new(0);

/// A position in the changes of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeCursor {
    /// The changes of every entry up to this index have been read.
    pub(crate) index: u64,
    /// The ID of a log, and the bytes read of its next batch. Replicas batch entries differently,
    /// so another log reads that batch from its start.
    partial: Option<(u64, usize)>,
}

impl ChangeCursor {
    pub(crate) const fn at(index: u64) -> Self {
        Self { index, partial: None }
    }
}

/// The changes that were written together.
#[derive(Clone, Debug)]
struct Batch {
    /// The index of the last entry.
    index: u64,
    /// Each name follows its length as a little-endian `u16`.
    names: Bytes,
    erases: bool,
}

#[derive(Debug)]
pub(super) struct ChangeLog {
    id: u64,
    /// The log has the changes of every entry after `from`, through `until`.
    from: u64,
    until: u64,
    batches: VecDeque<Batch>,
    bytes: usize,
}

/// A change, and the position after it.
pub(super) struct Change {
    pub(super) name: Bytes,
    /// Whether its batch erased or forgot a response.
    pub(super) erases: bool,
    pub(super) cursor: ChangeCursor,
}

impl ChangeLog {
    /// An empty log of a replica that has applied `index`.
    pub(super) fn new(index: u64) -> Self {
        LOGS.fetch_add(1, Ordering::Relaxed);
        Self { id: random::draw(), from: index, until: index, batches: VecDeque::new(), bytes: 0 }
    }

    /// Adds the changes of the entries through `index`.
    pub(super) fn push<'a>(
        &mut self,
        index: u64,
        names: impl Iterator<Item = &'a [u8]> + Clone,
        erases: bool,
    ) {
        self.until = index;
        let mut packed = Vec::with_capacity(names.clone().map(|name| 2 + name.len()).sum());
        for name in names {
            packed.extend_from_slice(&(name.len() as u16).to_le_bytes());
            packed.extend_from_slice(name);
        }
        if !packed.is_empty() {
            self.bytes += packed.len() + BATCH_OVERHEAD;
            self.batches.push_back(Batch { index, names: packed.into(), erases });
            let total = MemoryShare::CHANGED_NAMES.cap(BYTES_MAX) as usize;
            self.truncate(total / LOGS.load(Ordering::Relaxed).max(1));
        }
    }

    fn truncate(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.names.len() + BATCH_OVERHEAD;
            self.from = oldest.index;
        }
    }

    /// Up to `limit` changes after `cursor` and through `index`, or `None` if the log lacks any.
    pub(super) fn read(
        &self,
        cursor: ChangeCursor,
        index: u64,
        limit: usize,
    ) -> Option<Vec<Change>> {
        if cursor.index < self.from || index > self.until {
            return None;
        }
        let first = self.batches.partition_point(|batch| batch.index <= cursor.index);
        let mut offset = cursor.partial.filter(|(id, _)| *id == self.id).map_or(0, |it| it.1);
        let (mut changes, mut before) = (Vec::new(), cursor.index);
        for batch in self.batches.range(first..).take_while(|batch| batch.index <= index) {
            while let Some(length) = batch.names.get(offset..)?.first_chunk() {
                if changes.len() == limit {
                    return Some(changes);
                }
                let name = offset + 2..offset + 2 + usize::from(u16::from_le_bytes(*length));
                offset = name.end;
                let cursor = match offset == batch.names.len() {
                    true => ChangeCursor::at(batch.index),
                    false => ChangeCursor { index: before, partial: Some((self.id, offset)) },
                };
                let name = batch.names.slice_ref(batch.names.get(name)?);
                changes.push(Change { name, erases: batch.erases, cursor });
            }
            (offset, before) = (0, batch.index);
        }
        Some(changes)
    }
}

impl Drop for ChangeLog {
    fn drop(&mut self) {
        LOGS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// A log of entries 1 to 40, each of which changes the records `index, 0` to `index, 2`.
    fn log(rng: &mut StdRng) -> ChangeLog {
        let (mut log, mut names) = (ChangeLog::new(0), Vec::new());
        for index in 1..=40 {
            names.extend((0..3).map(|number| [index, number]));
            if index == 40 || rng.random_bool(0.3) {
                log.push(index.into(), names.iter().map(|name| &name[..]), false);
                names.clear();
            }
        }
        log
    }

    #[test]
    fn a_reader_that_switches_between_replicas_misses_no_change() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let logs = [log(&mut rng), log(&mut rng)];
            let (mut cursor, mut read, mut replica) = (ChangeCursor::at(0), BTreeSet::new(), 0);
            while cursor.index < 40 {
                replica ^= usize::from(rng.random_bool(0.2));
                let changes = logs[replica].read(cursor, 40, rng.random_range(1..20)).unwrap();
                cursor = changes.last().unwrap().cursor;
                read.extend(changes.into_iter().map(|change| change.name));
            }
            assert_eq!(read.len(), 120, "seed {seed}");
        }
    }

    #[test]
    fn a_range_that_the_log_does_not_cover_is_reported() {
        let mut log = ChangeLog::new(5);
        for index in 6..=8 {
            log.push(index, [&b"name"[..]].into_iter(), false);
        }
        let read = |log: &ChangeLog, from, to| Some(log.read(ChangeCursor::at(from), to, 9)?.len());
        assert_eq!([read(&log, 4, 8), read(&log, 5, 7), read(&log, 5, 9)], [None, Some(2), None]);
        log.truncate(BATCH_OVERHEAD + 6);
        assert_eq!([read(&log, 6, 8), read(&log, 7, 8)], [None, Some(1)]);
    }
}
