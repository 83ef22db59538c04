//! Point lookups in the parts of a tree that are always in memory: memtables and Bloom filters.
//!
//! The storage engine's own lookup may read a table, and takes a lock that is held across manifest
//! syncs. This one does neither. It decides nearly all lookups of new and recently written keys.
//! Of the others, only those that find a blob need that lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, Memtable, SeqNo, Table, ValueType};

use super::{Probe, Slice};

/// The size of a memtable's filter: about ten bits per key at a checkpoint.
const FILTER_WORDS: usize = 4096;

const UNPOISONED: &str = "no holder panics";

/// Covers every key of a tree: a memtable stays until the filters of its tables are added.
#[derive(Default)]
pub(super) struct Resident(RwLock<Parts>);

#[derive(Default)]
struct Parts {
    /// Newest first.
    memtables: Vec<Arc<FilteredMemtable>>,
    /// Runs of disjoint tables in key order. After a compaction, they stay readable until the next
    /// refresh. The newest run is first.
    runs: Vec<Vec<Table>>,
}

/// A memtable with a blocked Bloom filter, which spares absent keys a skip list search.
pub(super) struct FilteredMemtable {
    memtable: Arc<Memtable>,
    words: Box<[AtomicU64]>,
}

impl Resident {
    pub(super) fn probe(&self, key: &[u8]) -> Probe<Slice> {
        let (parts, hash) = (self.0.read().expect(UNPOISONED), Builder::get_hash(key));
        match parts.in_memtables(key, hash) {
            Some(item) => value_of(item),
            None if parts.candidates(key, hash).next().is_some() => Probe::NeedsDisk,
            None => Probe::Known(None),
        }
    }

    /// Like [`Self::probe`], but also reads tables, so that only a blob is left to the caller.
    pub(super) fn read(&self, key: &[u8]) -> lsm_tree::Result<Probe<Slice>> {
        let (parts, hash) = (self.0.read().expect(UNPOISONED), Builder::get_hash(key));
        if let Some(item) = parts.in_memtables(key, hash) {
            return Ok(value_of(item));
        }
        let tables = Vec::from_iter(parts.candidates(key, hash).cloned());
        drop(parts);
        let found = tables.iter().find_map(|table| table.get(key, SeqNo::MAX, hash).transpose());
        Ok(found.transpose()?.map_or(Probe::Known(None), value_of))
    }

    /// The memtable that receives writes.
    pub(super) fn active(&self) -> Arc<FilteredMemtable> {
        Arc::clone(self.0.read().expect(UNPOISONED).memtables.first().expect("the tree is open"))
    }

    /// Adds the tree's new, empty memtable.
    pub(super) fn add_memtable(&self, memtable: Arc<Memtable>) {
        let words = (0..FILTER_WORDS).map(|_| AtomicU64::new(0)).collect();
        let filtered = Arc::new(FilteredMemtable { memtable, words });
        self.0.write().expect(UNPOISONED).memtables.insert(0, filtered);
    }

    /// Takes the tree's current tables and drops flushed memtables. Requires its flush lock.
    pub(super) fn refresh(&self, lsm: &AnyTree) {
        let (version, unflushed) = (lsm.current_version(), 1 + lsm.sealed_memtable_count());
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let runs = runs.map(|run| run.iter().cloned().collect()).collect();
        let mut parts = self.0.write().expect(UNPOISONED);
        let memtables = parts.memtables.iter().take(unflushed).cloned().collect();
        let previous = std::mem::replace(&mut *parts, Parts { memtables, runs });
        // Freeing a memtable or deleting a table takes milliseconds, so unlock first.
        drop(parts);
        drop(previous);
    }
}

impl Parts {
    fn in_memtables(&self, key: &[u8], hash: u64) -> Option<InternalValue> {
        let mut memtables = self.memtables.iter().filter(|it| it.may_contain(hash));
        memtables.find_map(|it| it.memtable.get(key, SeqNo::MAX))
    }

    /// The tables that may contain `key`, newest first.
    fn candidates(&self, key: &[u8], hash: u64) -> impl Iterator<Item = &Table> {
        let ends_before = move |table: &Table| &table.metadata.key_range.max()[..] < key;
        let tables = self.runs.iter().filter_map(move |it| it.get(it.partition_point(ends_before)));
        tables.filter(move |table| {
            let filter = table.pinned_filter_block.as_ref();
            filter.is_none_or(|filter| filter.maybe_contains_hash(hash).unwrap_or(true))
                && table.metadata.key_range.contains_key(key)
        })
    }
}

fn value_of(item: InternalValue) -> Probe<Slice> {
    match item.key.value_type {
        ValueType::Indirection => Probe::NeedsDisk,
        _ => Probe::Known((!item.is_tombstone()).then_some(item.value)),
    }
}

impl FilteredMemtable {
    /// Must be called for every key that is written or deleted.
    pub(super) fn add_key(&self, key: &[u8]) {
        let (word, bits) = self.bits(Builder::get_hash(key));
        word.fetch_or(bits, Ordering::Release);
    }

    fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = self.bits(hash);
        word.load(Ordering::Acquire) & bits == bits
    }

    fn bits(&self, hash: u64) -> (&AtomicU64, u64) {
        let bit = |shift: u32| 1 << ((hash >> shift) % 64);
        (&self.words[hash as usize % FILTER_WORDS], bit(32) | bit(40) | bit(48))
    }
}
