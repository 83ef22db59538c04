//! Sizes and thresholds of the LSM trees. None is stored, so they can change between releases.

use std::ops::RangeInclusive;
use std::time::Duration;

use lsm_tree::compaction::Leveled;
use lsm_tree::config::{
    BlockSizePolicy, BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy,
};
use lsm_tree::{Config, KvSeparationOptions};
use rand::RngExt;

use crate::runtime::random;

/// Files that a node keeps open for reads.
pub(super) const OPEN_FILES: usize = 200;

/// Level-0 runs at which a tree is compacted. A lookup probes the Bloom filter of every run.
const L0_RUNS_COMPACT: RangeInclusive<usize> = 6..=10;

/// Level-0 runs from which a compaction no longer gives way to requests.
pub(super) const L0_RUNS_URGENT: usize = 16;

/// Garbage, as a percentage of the live data, at which a tree is compacted in full. That rewrites
/// at most 2.5 bytes for each byte freed.
const GARBAGE_PERCENT: RangeInclusive<u64> = 40..=50;

/// The same while the disk is short of space. [`Tuning::garbage_bytes_min`] is then divided into
/// this many parts, because it adds up over all shards.
pub(super) const SHORT_GARBAGE_PERCENT: u64 = 20;
pub(super) const SHORT_GARBAGE_PARTS: u64 = 128;

/// Level-0 runs at which flushes wait for compaction.
pub(super) const L0_RUNS_MAX: usize = 48;

/// The most runs that a full compaction adds to that. The next compaction opens a file for each.
pub(super) const L0_EXTRA_RUNS_MAX: u64 = 152;

// lsm-tree's manifest truncates a level's number of runs to one byte, which would damage the tree.
// The margin is for the flush that begins each full compaction, and ignores the limit.
const _: () = assert!(L0_RUNS_MAX as u64 + L0_EXTRA_RUNS_MAX + 50 <= u8::MAX as u64);

/// Values of at least this size go to blob files, so that compaction moves only their keys. A blob
/// takes about 100 bytes more, which would be over a tenth of a smaller value.
const BLOB_BYTES_MIN: u32 = 1024;

/// A block's header and index entry take about 140 bytes, and a lookup reads the whole block.
const BLOCK_BYTES: u32 = 8 << 10;

/// A blob file is rewritten once this share of it is garbage.
const BLOB_GARBAGE_MAX: f32 = 0.25;

/// Tables in level 1. Few, because every compaction of level 0 rewrites all of them.
const L1_TABLES: u8 = 2;

/// The size ratio of adjacent levels.
const LEVEL_RATIO: f32 = 5.0;

/// What starts a tree's next compaction. Replicas hold the same data, so each draws its own
/// thresholds, and a majority is seldom compacting at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thresholds {
    pub(super) level0_runs: usize,
    pub(super) garbage_percent: u64,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            level0_runs: random::rng().random_range(L0_RUNS_COMPACT),
            garbage_percent: random::rng().random_range(GARBAGE_PERCENT),
        }
    }
}

/// The sizes that tests scale down to reach deep trees with little data.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage::records) struct Tuning {
    /// A memtable of this size is written to disk without waiting for a checkpoint.
    pub(in crate::storage::records) memtable_bytes: u64,
    /// The target size of a table.
    pub(in crate::storage::records) table_bytes: u64,
    /// Less garbage than this in a tree is not worth a full compaction.
    pub(in crate::storage::records) garbage_bytes_min: u64,
    /// The block cache of the node. The default is small because the page cache serves most reads.
    pub(in crate::storage::records) cache_bytes: u64,
    /// How much of the tables and blob files is verified at startup. It bounds the startup time.
    pub(in crate::storage::records) verify_bytes: u64,
    /// The delay before all files are first verified, which leaves the disk to the recovery.
    pub(in crate::storage::records) first_scrub_after: Duration,
    /// Whether the store opens without the shards whose files are damaged.
    pub(in crate::storage::records) skips_damaged_shards: bool,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            memtable_bytes: 8 << 20,
            table_bytes: 4 << 20,
            garbage_bytes_min: 8 << 20,
            cache_bytes: 16 << 20,
            verify_bytes: 256 << 20,
            first_scrub_after: Duration::from_secs(10),
            skips_damaged_shards: false,
        }
    }
}

impl Tuning {
    pub(super) fn strategy(&self) -> Leveled {
        // The engine sizes level 1 from its level-0 threshold.
        Leveled::default()
            .with_table_target_size(self.table_bytes)
            .with_l0_threshold(L1_TABLES)
            .with_level_ratio_policy(vec![LEVEL_RATIO])
    }
}

/// Applies the table format settings.
pub(super) fn configure(config: Config) -> Config {
    let blobs = KvSeparationOptions::default()
        .separation_threshold(BLOB_BYTES_MIN)
        .staleness_threshold(BLOB_GARBAGE_MAX)
        .age_cutoff(1.0);
    // Most claims look up an absent key. With every filter in memory, 99.8% of those probes read
    // nothing; the rest load one index partition rather than a table's whole index.
    let filter = FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(14.0));
    config
        .with_kv_separation(Some(blobs))
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        .filter_policy(FilterPolicy::all(filter))
        .filter_block_partitioning_policy(PinningPolicy::all(false))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
}
