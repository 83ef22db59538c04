//! Watches free disk space, so that new claims are refused before writes fail.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::types::ShardId;

/// The fixed part of the free-space reserve, which lets requests in flight finish. The record store
/// adds what its flushes and compactions need.
pub(crate) const FREE_MIN: u64 = 64 << 20;

/// Claims resume this far above the reserve, so that the state does not flap.
const HYSTERESIS: u64 = 64 << 20;

/// Whether the disk was nearly full at the last check.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    low: AtomicBool,
    spare_bytes: AtomicU64,
    without_quorum: Mutex<BTreeSet<ShardId>>,
}

impl DiskWatch {
    /// Updates the state from the free space and whether the WAL could prepare its next segment.
    pub(crate) fn observe(&self, free: u64, reserve: u64, log_has_capacity: bool) {
        let limit = if self.is_low() { reserve + HYSTERESIS } else { reserve };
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
