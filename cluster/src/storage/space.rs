//! Watches free disk space, so that new claims are refused before writes fail.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use super::records::StoreStats;
use crate::types::ShardId;

/// The fixed part of the free-space reserve, which lets requests in flight finish. The record store
/// adds what its flushes and compactions need.
pub(crate) const FREE_MIN: u64 = 64 << 20;

/// Claims resume this far above the reserve, so that the state does not flap.
const HYSTERESIS: u64 = 64 << 20;

/// They also resume after this many checks in a row above the reserve, which take 20 seconds. A
/// small volume may never have the margin, even when it is empty.
const STEADY_CHECKS: u32 = 40;

/// Whether the disk was nearly full at the last check.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    low: AtomicBool,
    /// The consecutive checks that found the reserve free, up to [`STEADY_CHECKS`].
    steady: AtomicU32,
    /// The size of the store plus the free space, at the last check.
    space: AtomicU64,
    spare_bytes: AtomicU64,
    without_quorum: Mutex<BTreeSet<ShardId>>,
}

impl DiskWatch {
    /// Adds to `free` what running compactions may have borrowed since they began. The reserve
    /// exists for them, so using it is no reason to refuse claims.
    pub(crate) fn with_borrowed(&self, free: u64, store: &StoreStats) -> u64 {
        let measured = free.saturating_add(store.disk_bytes);
        // Whatever took the fixed part, requests in flight need it.
        let borrowed_max = if free < FREE_MIN { 0 } else { store.compacting_bytes };
        let before = self.space.load(Ordering::Relaxed);
        let space = before.clamp(measured, measured.saturating_add(borrowed_max));
        self.space.store(space, Ordering::Relaxed);
        space - store.disk_bytes
    }

    /// Updates the state from the free space and whether the WAL could prepare its next segment.
    pub(crate) fn observe(&self, free: u64, reserve: u64, log_has_capacity: bool) {
        let steady = if free < reserve { 0 } else { self.steady.load(Ordering::Relaxed) + 1 };
        self.steady.store(steady.min(STEADY_CHECKS), Ordering::Relaxed);

        let needs_margin = self.is_low() && steady < STEADY_CHECKS;
        let limit = if needs_margin { reserve + HYSTERESIS } else { reserve };
        let low = free < limit || !log_has_capacity;
        if self.low.swap(low, Ordering::Relaxed) != low {
            match low {
                true => tracing::error!(free, reserve, "disk is nearly full; refusing new claims"),
                false => tracing::info!(free, "disk space recovered; accepting new claims"),
            }
        }
    }

    /// The free space above the reserve.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_spare_bytes(&self, bytes: u64) {
        self.spare_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether new claims must be refused.
    pub(crate) fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// Records the shards in which no majority has free space. A leader that kept accepting claims
    /// there would use up its followers' reserves, and then could commit nothing at all.
    pub(crate) fn set_without_quorum(&self, shards: BTreeSet<ShardId>) {
        *self.without_quorum.lock().expect("no holder panics") = shards;
    }

    /// Whether `shard` must refuse new claims.
    pub(crate) fn refuses_claims(&self, shard: ShardId) -> bool {
        self.is_low() || self.without_quorum.lock().expect("no holder panics").contains(&shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_resume_without_the_margin_once_the_reserve_stays_free() {
        let watch = DiskWatch::default();
        for _ in 0..2 {
            watch.observe(FREE_MIN - 1, FREE_MIN, true);
            (1..STEADY_CHECKS).for_each(|_| watch.observe(FREE_MIN, FREE_MIN, true));
            assert!(watch.is_low());
        }
        watch.observe(FREE_MIN, FREE_MIN, true);
        assert!(!watch.is_low());
    }

    #[test]
    fn only_a_running_compaction_may_borrow_space() {
        let watch = DiskWatch::default();
        let usable = |free: u64, compacting: u64| {
            let compacting_bytes = compacting << 20;
            let store = StoreStats { disk_bytes: 1 << 30, compacting_bytes, ..Default::default() };
            watch.with_borrowed(free << 20, &store) >> 20
        };
        assert_eq!([usable(900, 0), usable(700, 300), usable(500, 300)], [900, 900, 800]);
        assert_eq!([usable(500, 0), usable(10, 900)], [500, 10]);
    }

    #[test]
    fn claims_stop_below_the_limit_and_resume_well_above_it() {
        let (watch, reserve) = (DiskWatch::default(), FREE_MIN + (480 << 20));
        for (free, capacity, low) in [
            (reserve, true, false),
            (reserve - 1, true, true),
            (reserve + HYSTERESIS - 1, true, true),
            (reserve + HYSTERESIS, true, false),
            (u64::MAX, false, true),
            (u64::MAX, true, false),
        ] {
            watch.observe(free, reserve, capacity);
            assert_eq!(watch.is_low(), low, "{free} bytes free, room in the log: {capacity}");
        }
    }
}
