//! Point lookups in the parts of a tree that are always in memory: memtables and Bloom filters.
//!
//! The storage engine's own lookup may read a table, and takes a lock that is held across manifest
//! syncs. This one does neither. It decides nearly all lookups of new and recently written keys.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, AnyTree, KeyRange, Memtable, SeqNo, Table};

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
    /// Runs of disjoint tables in key order. They pin no files, and stay valid after a compaction.
    runs: Vec<Vec<TableFilter>>,
}

struct TableFilter {
    keys: KeyRange,
    filter: Option<FilterBlock>,
}

/// A memtable with a blocked Bloom filter, which spares absent keys a skip list search.
pub(super) struct FilteredMemtable {
    memtable: Arc<Memtable>,
    words: Box<[AtomicU64]>,
}

impl Resident {
    pub(super) fn probe(&self, key: &[u8]) -> Probe<Slice> {
        let (parts, hash) = (self.0.read().expect(UNPOISONED), Builder::get_hash(key));
        let mut memtables = parts.memtables.iter().filter(|it| it.may_contain(hash));
        if let Some(item) = memtables.find_map(|it| it.memtable.get(key, SeqNo::MAX)) {
            return Probe::Known((!item.is_tombstone()).then_some(item.value));
        }
        let may_contain = |run: &Vec<TableFilter>| {
            let index = run.partition_point(|table| &table.keys.max()[..] < key);
            run.get(index).is_some_and(|table| table.may_contain(key, hash))
        };
        if parts.runs.iter().any(may_contain) { Probe::NeedsDisk } else { Probe::Known(None) }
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

    /// Takes the tree's current filters and drops flushed memtables. Requires its flush lock.
    pub(super) fn refresh(&self, lsm: &AnyTree) {
        let (version, unflushed) = (lsm.current_version(), 1 + lsm.sealed_memtable_count());
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let runs = runs.map(|run| run.iter().map(TableFilter::of).collect()).collect();
        let mut parts = self.0.write().expect(UNPOISONED);
        let memtables = parts.memtables.iter().take(unflushed).cloned().collect();
        let previous = std::mem::replace(&mut *parts, Parts { memtables, runs });
        // Freeing a memtable takes milliseconds, so unlock first.
        drop(parts);
        drop(previous);
    }
}

impl TableFilter {
    fn of(table: &Table) -> Self {
        Self { keys: table.metadata.key_range.clone(), filter: table.pinned_filter_block.clone() }
    }

    fn may_contain(&self, key: &[u8], hash: u64) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.maybe_contains_hash(hash).unwrap_or(true))
            && self.keys.contains_key(key)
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
