//! The names of a replica's recently changed records, so that a backup reads only those.
//!
//! Every replica keeps one, and a new leader continues where its predecessor stopped. It is held in
//! memory and bounded: a backup that falls further behind copies the whole shard again.
//!
//! It also has a digest of each entry that it covers, which shows whether a cursor belongs to this
//! replica's history. Replicas batch entries differently, so a cursor can stand at any of them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry_digest::EntryDigest;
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
    /// Otherwise the log covers only the last entry, which still shows that nothing has changed.
    is_tracking: bool,
    /// The log has the changes of every entry after `from`, through `until`.
    from: u64,
    until: u64,
    batches: VecDeque<Batch>,
    /// The size of the batches.
    bytes: usize,
    /// Those of the entries from `from` through `until`.
    digests: VecDeque<EntryDigest>,
}

/// A change, and the position after it.
pub(super) struct Change {
    pub(super) name: Bytes,
    /// Whether its batch erased or forgot a response.
    pub(super) erases: bool,
    pub(super) cursor: ChangeCursor,
}

impl ChangeLog {
    /// An empty log of a replica that has applied the entry with this `index` and `digest`.
    pub(super) fn new(index: u64, digest: EntryDigest, is_tracking: bool) -> Self {
        LOGS.fetch_add(usize::from(is_tracking), Ordering::Relaxed);
        Self {
            id: if is_tracking { random::draw() } else { 0 },
            is_tracking,
            from: index,
            until: index,
            batches: VecDeque::new(),
            bytes: 0,
            digests: [digest].into(),
        }
    }

    /// Adds the changes and the digests of the entries through `index`.
    pub(super) fn push<'a>(
        &mut self,
        index: u64,
        digests: impl Iterator<Item = EntryDigest>,
        names: impl Iterator<Item = &'a [u8]> + Clone,
        erases: bool,
    ) {
        self.until = index;
        self.digests.extend(digests);
        if !self.is_tracking {
            return self.start_at(index);
        }

        let mut packed = Vec::with_capacity(names.clone().map(|name| 2 + name.len()).sum());
        for name in names {
            packed.extend_from_slice(&(name.len() as u16).to_le_bytes());
            packed.extend_from_slice(name);
        }
        if !packed.is_empty() {
            self.bytes += packed.len() + BATCH_OVERHEAD;
            self.batches.push_back(Batch { index, names: packed.into(), erases });
        }

        let total = MemoryShare::CHANGED_NAMES.cap(BYTES_MAX) as usize;
        self.truncate(total / LOGS.load(Ordering::Relaxed).max(1));
    }

    /// Drops one entry at a time, because entries that change no record have no batch.
    fn truncate(&mut self, bytes_max: usize) {
        while self.size() > bytes_max && self.from < self.until {
            self.start_at(self.from + 1);
        }
    }

    fn size(&self) -> usize {
        self.bytes + self.digests.len() * size_of::<EntryDigest>()
    }

    fn start_at(&mut self, from: u64) {
        self.from = from;
        while let Some(oldest) = self.batches.pop_front_if(|batch| batch.index <= from) {
            self.bytes -= oldest.names.len() + BATCH_OVERHEAD;
        }

        let kept = (self.until - from) as usize + 1;
        self.digests.drain(..self.digests.len().saturating_sub(kept));
    }

    /// The digest of the entry at `index`, if the log has the changes after it.
    pub(super) fn digest_at(&self, index: u64) -> Option<EntryDigest> {
        let later_entries = usize::try_from(self.until.checked_sub(index)?).ok()?;
        self.digests.iter().nth_back(later_entries).copied()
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
        LOGS.fetch_sub(usize::from(self.is_tracking), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::raft::types::{LeaderId, LogId};

    fn digest(index: u64) -> EntryDigest {
        EntryDigest::of_shard(LogId::new(LeaderId { term: 1, node_id: 1 }, index), 0, 0, 0)
    }

    /// Adds the entries through `index` as one batch.
    fn push(log: &mut ChangeLog, index: u64, names: &[&[u8]]) {
        log.push(index, (log.until + 1..=index).map(digest), names.iter().copied(), false);
    }

    /// A log of entries 1 to 40, each of which changes the records `index, 0` to `index, 2`.
    fn log(rng: &mut StdRng) -> ChangeLog {
        let mut log = ChangeLog::new(0, digest(0), true);
        let mut names = Vec::new();
        for index in 1..=40 {
            names.extend((0..3).map(|number| [index, number]));
            if index == 40 || rng.random_bool(0.3) {
                push(&mut log, index.into(), &Vec::from_iter(names.iter().map(|name| &name[..])));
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
        let mut log = ChangeLog::new(5, digest(5), true);
        for index in 6..=8 {
            push(&mut log, index, &[b"name"]);
        }
        let read = |log: &ChangeLog, from, to| Some(log.read(ChangeCursor::at(from), to, 9)?.len());
        assert_eq!([read(&log, 4, 8), read(&log, 5, 7), read(&log, 5, 9)], [None, Some(2), None]);
        log.truncate(BATCH_OVERHEAD + 6 + 2 * size_of::<EntryDigest>());
        assert_eq!([read(&log, 6, 8), read(&log, 7, 8)], [None, Some(1)]);
    }

    #[test]
    fn digests_reach_exactly_as_far_as_the_changes_and_share_their_bound() {
        let mut rng = StdRng::seed_from_u64(1);
        for is_tracking in [true, false] {
            let mut log = ChangeLog::new(3, digest(3), is_tracking);
            while log.until < 2000 {
                let names: &[&[u8]] = if rng.random_bool(0.1) { &[b"name"] } else { &[] };
                let until = log.until + rng.random_range(1..20);
                push(&mut log, until, names);
                log.truncate(1000);

                assert!(log.size() <= 1000);
                assert_eq!(log.from < until, is_tracking);
                for index in 0..=until {
                    let is_covered = log.read(ChangeCursor::at(index), until, 999).is_some();
                    assert_eq!(log.digest_at(index), is_covered.then(|| digest(index)));
                }
                assert_eq!(log.digest_at(until + 1), None);
            }
        }
    }
}
