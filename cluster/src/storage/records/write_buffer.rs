//! Committed changes that have not yet reached the shard's tree.
//!
//! Most claims complete quickly. Buffering merges a claim and its completion into one write, stores
//! the log position once per flush, and moves the tree's write stalls to the flusher thread.
//! Durability is unaffected: the memtable is also volatile, and the Raft log holds every change
//! since the last checkpoint.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use lsm_tree::Slice;

use super::keys::{self, Index};
use super::store::Batch;
use super::usage::Tally;

/// The approximate memory overhead of a change, excluding its key and value.
const CHANGE_OVERHEAD: usize = 128;

/// The changes awaiting the next flush, and those of the flush in progress.
#[derive(Default)]
pub(super) struct WriteBuffer {
    filling: Changes,
    flushing: Option<Arc<Changes>>,
    /// A flush has failed, so commits are rejected.
    failed: bool,
}

/// The last change of each key.
#[derive(Default)]
pub(super) struct Changes {
    /// Records by key; `None` marks a deletion.
    records: HashMap<Slice, Option<Slice>, RandomState>,
    entries: BTreeMap<(Index, u64, Slice), IndexChange>,
    /// Usage by group; `None` marks a deletion.
    tallies: HashMap<Slice, Option<Tally>, RandomState>,
    /// The owner's metadata.
    meta: Option<Bytes>,
    bytes: usize,
}

/// The net change of an index entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexChange {
    /// Added, and not in the tree. Removing it again needs no tombstone, which spares the tree one
    /// for almost every lease.
    Added,
    /// Removed and added again.
    Restored,
    Removed,
}

impl IndexChange {
    fn is_present(self) -> bool {
        self != Self::Removed
    }
}

/// One change. Records and index entries have their whole key in the tree.
pub(super) enum Change {
    Record(Slice, Option<Slice>),
    Entry(Index, u64, Slice, bool),
    Tally(Slice, Option<Tally>),
    Meta(Bytes),
}

impl WriteBuffer {
    /// Buffers changes in order.
    pub(super) fn add(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.filling.add(change));
    }

    /// The size of the changes awaiting the next flush.
    pub(super) fn bytes(&self) -> usize {
        self.filling.bytes
    }

    pub(super) fn failed(&self) -> bool {
        self.failed
    }

    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    /// The buffered change to the record with `key`, if any.
    pub(super) fn record(&self, key: &[u8]) -> Option<Option<Slice>> {
        self.newest_first().find_map(|changes| changes.records.get(key).cloned())
    }

    pub(super) fn meta(&self) -> Option<Bytes> {
        self.newest_first().find_map(|changes| changes.meta.clone())
    }

    /// The buffered index changes from `from` through `until_ms`, by key.
    pub(super) fn entries(
        &self,
        index: Index,
        from: (u64, &[u8]),
        until_ms: u64,
    ) -> BTreeMap<Slice, bool> {
        let start = (index, from.0, keys::index(index, from.0, from.1));
        let within = |(of, time_ms, _): &(Index, u64, Slice)| *of == index && *time_ms <= until_ms;
        let mut found = BTreeMap::new();
        let oldest_first = self.flushing.as_deref().into_iter().chain([&self.filling]);
        for changes in oldest_first {
            let entries = changes.entries.range(&start..).take_while(|(entry, _)| within(entry));
            found.extend(entries.map(|((_, _, key), there)| (key.clone(), there.is_present())));
        }
        found
    }

    /// A lower bound on the times of buffered additions to the due index.
    pub(super) fn earliest_due(&self) -> Option<u64> {
        let added = self.newest_first().filter_map(|changes| {
            let mut entries = changes.entries.iter();
            entries.find_map(|((index, time_ms, _), there)| {
                (*index == Index::Due && there.is_present()).then_some(*time_ms)
            })
        });
        added.min()
    }

    /// Returns the changes to flush, if any. They stay readable until [`WriteBuffer::end_flush`].
    pub(super) fn begin_flush(&mut self) -> Option<Arc<Changes>> {
        debug_assert!(self.flushing.is_none(), "the previous flush has not finished");
        if !self.filling.is_empty() {
            let changes = std::mem::take(&mut self.filling);
            self.filling.records.reserve(changes.records.len());
            self.flushing = Some(Arc::new(changes));
        }
        self.flushing.clone()
    }

    /// Drops the flushed changes, which are now readable from the tree.
    pub(super) fn end_flush(&mut self) {
        self.flushing = None;
    }

    /// Discards all changes after a snapshot replaces the tree.
    pub(super) fn clear(&mut self) {
        self.filling = Changes::default();
        self.flushing = None;
    }

    fn newest_first(&self) -> impl Iterator<Item = &Changes> {
        [&self.filling].into_iter().chain(self.flushing.as_deref())
    }
}

impl Changes {
    fn is_empty(&self) -> bool {
        let Self { records, entries, tallies, meta, bytes: _ } = self;
        records.is_empty() && entries.is_empty() && tallies.is_empty() && meta.is_none()
    }

    fn add(&mut self, change: Change) {
        match change {
            Change::Record(key, record) => {
                let bytes = |record: &Option<Slice>| record.as_deref().map_or(0, <[u8]>::len);
                self.bytes += bytes(&record);
                let key_bytes = key.len() + CHANGE_OVERHEAD;
                match self.records.insert(key, record) {
                    Some(former) => self.bytes -= bytes(&former),
                    None => self.bytes += key_bytes,
                }
            }
            Change::Entry(index, time_ms, key, there) => {
                let bytes = key.len() + CHANGE_OVERHEAD;
                match (self.entries.entry((index, time_ms, key)), there) {
                    (Entry::Vacant(entry), _) => {
                        entry.insert(if there { IndexChange::Added } else { IndexChange::Removed });
                        self.bytes += bytes;
                    }
                    (Entry::Occupied(entry), false) if *entry.get() == IndexChange::Added => {
                        entry.remove();
                        self.bytes -= bytes;
                    }
                    (Entry::Occupied(entry), false) => *entry.into_mut() = IndexChange::Removed,
                    (Entry::Occupied(entry), true) => *entry.into_mut() = IndexChange::Restored,
                }
            }
            Change::Tally(group, tally) => {
                let bytes = group.len() + CHANGE_OVERHEAD;
                if self.tallies.insert(group, tally).is_none() {
                    self.bytes += bytes;
                }
            }
            Change::Meta(meta) => self.meta = Some(meta),
        }
    }

    /// Appends the changes to `batch`, mostly in key order, which makes insertion cheapest.
    pub(super) fn write(&self, batch: &mut Batch) {
        for ((_, _, key), there) in &self.entries {
            let key = key.clone();
            match there.is_present() {
                true => batch.insert(key, []),
                false => batch.remove(key),
            }
        }
        for (group, tally) in &self.tallies {
            let key = keys::tally(group);
            match tally {
                Some(tally) => batch.insert(key, tally.encode()),
                None => batch.remove(key),
            }
        }
        if let Some(meta) = &self.meta {
            batch.insert(keys::META, &meta[..]);
        }
        let mut records: Vec<_> = self.records.iter().collect();
        records.sort_unstable_by_key(|(key, _)| *key);
        for (key, record) in records {
            let key = key.clone();
            match record {
                Some(record) => batch.insert(key, record.clone()),
                None => batch.remove(key),
            }
        }
    }
}
