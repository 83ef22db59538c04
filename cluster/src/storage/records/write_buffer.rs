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
    /// Records by name; `None` marks a deletion.
    records: HashMap<Bytes, Option<Bytes>, RandomState>,
    entries: BTreeMap<(Index, u64, Bytes), IndexChange>,
    /// Usage by group; `None` marks a deletion.
    tallies: HashMap<Bytes, Option<Tally>, RandomState>,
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

/// One change.
pub(super) enum Change {
    Record(Bytes, Option<Bytes>),
    Entry(Index, u64, Bytes, bool),
    Tally(Bytes, Option<Tally>),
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

    /// The buffered change to the record of `name`, if any.
    pub(super) fn record(&self, name: &[u8]) -> Option<Option<Bytes>> {
        self.newest_first().find_map(|changes| changes.records.get(name).cloned())
    }

    pub(super) fn meta(&self) -> Option<Bytes> {
        self.newest_first().find_map(|changes| changes.meta.clone())
    }

    /// The buffered index changes from `from` through `until_ms`.
    pub(super) fn entries(
        &self,
        index: Index,
        from: (u64, &[u8]),
        until_ms: u64,
    ) -> BTreeMap<(u64, Bytes), bool> {
        let start = (index, from.0, Bytes::copy_from_slice(from.1));
        let within = |(of, time_ms, _): &(Index, u64, Bytes)| *of == index && *time_ms <= until_ms;
        let mut found = BTreeMap::new();
        let oldest_first = self.flushing.as_deref().into_iter().chain([&self.filling]);
        for changes in oldest_first {
            let entries = changes.entries.range(&start..).take_while(|(entry, _)| within(entry));
            found.extend(
                entries.map(|((_, time_ms, name), there)| {
                    ((*time_ms, name.clone()), there.is_present())
                }),
            );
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
            Change::Record(name, record) => {
                let bytes = |record: &Option<Bytes>| record.as_ref().map_or(0, Bytes::len);
                self.bytes += bytes(&record);
                let name_bytes = name.len() + CHANGE_OVERHEAD;
                match self.records.insert(name, record) {
                    Some(former) => self.bytes -= bytes(&former),
                    None => self.bytes += name_bytes,
                }
            }
            Change::Entry(index, time_ms, name, there) => {
                let bytes = name.len() + CHANGE_OVERHEAD;
                match (self.entries.entry((index, time_ms, name)), there) {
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
        for ((index, time_ms, name), there) in &self.entries {
            let key = keys::index(*index, *time_ms, name);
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
        records.sort_unstable_by_key(|(name, _)| *name);
        for (name, record) in records {
            let key = keys::record(name);
            match record {
                Some(record) => batch.insert(key, &record[..]),
                None => batch.remove(key),
            }
        }
    }
}
