//! The parts of the process's memory limit that the store and the backup may use.
//!
//! Each buffer has a size that suits a machine, and shrinks only where that is more than its share.
//! The shares leave most of the limit to requests.

use std::sync::atomic::{AtomicU64, Ordering};

static LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Below this size, a buffer would cost more in writes than it saves in memory.
const BYTES_MIN: u64 = 256 << 10;

/// Fits the buffers of the store and the backup to a process that may use `bytes`. Call it before
/// the node starts.
pub fn set_memory_limit(bytes: u64) {
    LIMIT.store(bytes, Ordering::Relaxed);
}

/// The memory of this process: its limit, or else that of the machine.
pub(crate) fn total() -> u64 {
    /// Assumed for a machine that does not tell.
    const MACHINE_BYTES: u64 = 8 << 30;

    #[cfg(target_os = "linux")]
    let machine = nix::sys::sysinfo::sysinfo().map_or(MACHINE_BYTES, |it| it.ram_total());
    #[cfg(not(target_os = "linux"))]
    let machine = MACHINE_BYTES;
    LIMIT.load(Ordering::Relaxed).min(machine)
}

/// One part in this many of the limit.
#[derive(Clone, Copy)]
pub(crate) struct MemoryShare(u64);

impl MemoryShare {
    pub(crate) const BLOCK_CACHE: Self = Self(64);
    /// The log since the last checkpoints. The memtables hold as much again.
    pub(crate) const RECENT_LOG: Self = Self(48);
    /// The log behind the last checkpoints.
    pub(crate) const KEPT_LOG: Self = Self(96);
    /// The log for followers that are behind. The rest moves to the disk.
    pub(crate) const FOLLOWER_LOG: Self = Self(24);
    pub(crate) const CHANGED_NAMES: Self = Self(64);
    pub(crate) const BACKUP_JOURNAL: Self = Self(32);
    /// The objects that a backup assembles at the same time. Encoding copies each.
    pub(crate) const BACKUP_OBJECTS: Self = Self(32);

    /// The share of each of `users`.
    pub(crate) fn among(self, users: usize) -> Self {
        Self(self.0 * users.max(1) as u64)
    }

    /// `bytes`, or this share if it is less.
    pub(crate) fn cap(self, bytes: u64) -> u64 {
        bytes.min((LIMIT.load(Ordering::Relaxed) / self.0).max(BYTES_MIN))
    }
}
