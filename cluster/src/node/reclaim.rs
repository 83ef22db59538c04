//! Gives back the space of the log and of garbage while the disk is short of it.
//!
//! Checkpoints, purges and compactions usually wait until enough has been written to make them
//! worthwhile. A node that refuses claims writes nothing, so it would wait for ever.

use std::collections::BTreeMap;

use super::Inner;
use crate::types::ShardId;

/// With less than this above the reserve, the WAL keeps as few files as it can. It is what an idle
/// group may otherwise pin.
const TIGHT_BYTES: u64 = 256 << 20;

/// With less than this, logs are purged and trees are compacted early too.
const SHORT_BYTES: u64 = 64 << 20;

/// The log that all groups together may then keep. It fits in a quarter of a segment.
const LOG_BYTES: u64 = 4 << 20;

/// The early purges in progress, each with its last entry. That entry is fixed, so that checkpoints
/// and followers can reach it while the shard takes writes.
#[derive(Default)]
pub(super) struct Reclaimer(BTreeMap<ShardId, u64>);

impl Reclaimer {
    /// Call this after each check of the disk.
    pub(super) async fn step(&mut self, inner: &Inner) {
        let spare_bytes = if inner.disk.is_low() { 0 } else { inner.disk.spare_bytes() };
        let is_short = spare_bytes < SHORT_BYTES;
        inner.wal.set_tight(spare_bytes < TIGHT_BYTES);
        inner.records.set_short(is_short);

        let unfinished = std::mem::take(&mut self.0);
        if !is_short {
            return;
        }
        let replicas = inner.replicas();
        let share = LOG_BYTES / replicas.len() as u64;
        for replica in replicas.iter().filter(|replica| replica.log_bytes() > share) {
            let applied = replica.shard_position().index;
            let last = unfinished.get(&replica.shard()).map_or(applied, |last| applied.min(*last));
            if !replica.purge_through(last).await {
                self.0.insert(replica.shard(), last);
            }
        }
    }
}
