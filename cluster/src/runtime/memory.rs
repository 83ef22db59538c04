//! The parts of the process's memory limit that the store and the backup may use.
//!
//! Each buffer has a size that suits a machine, and shrinks only where that is more than its share.
//! The shares leave most of the limit to requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

static LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Whether the log that awaits a checkpoint exceeds its share.
static IS_STORE_BEHIND: AtomicBool = AtomicBool::new(false);

/// Smaller entries do not wait for the store. Claims and renewals take little memory.
const PACED_BYTES_MIN: usize = 32 << 10;

/// An entry waits for at most a quarter of a second, because a stalled store has other remedies.
const PACE_STEP: Duration = Duration::from_millis(5);
const PACE_STEPS_MAX: usize = 50;

/// Below this size, a buffer would cost more in writes than it saves in memory.
const BYTES_MIN: u64 = 256 << 10;

/// Fits the buffers of the store and the backup to a process that may use `bytes`. Call it before
/// the node starts.
pub fn set_memory_limit(bytes: u64) {
    LIMIT.store(bytes, Ordering::Relaxed);
}

/// The memory of this process: its limit, or else that of the machine.
pub fn total() -> u64 {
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
    /// The log that awaits checkpoints, beyond which new entries wait.
    pub(crate) const UNSAVED_LOG: Self = Self(20);
    /// The committed entries of one shard that are not applied yet.
    pub(crate) const APPLY_BACKLOG: Self = Self(48);
    pub(crate) const MEMTABLE: Self = Self(64);
    /// The frames that wait for the log's writer, which holds as much again.
    pub(crate) const LOG_QUEUE: Self = Self(128);
    /// The commands that this node's leaders have accepted.
    pub(crate) const COMMANDS: Self = Self(16);
    /// The requests of one peer connection, in each direction.
    pub(crate) const PEER_REQUESTS: Self = Self(24);
    pub(crate) const CHANGED_NAMES: Self = Self(64);
    pub(crate) const BACKUP_JOURNAL: Self = Self(32);
    /// The objects that a backup assembles at the same time. Encoding copies each.
    pub(crate) const BACKUP_OBJECTS: Self = Self(32);
    /// Each of the pages that a backup reads from several shards at once.
    pub(crate) const BACKUP_PAGE: Self = Self(512);

    /// The share of each of `users`.
    pub(crate) fn among(self, users: usize) -> Self {
        Self(self.0 * users.max(1) as u64)
    }

    /// `bytes`, or this share if it is less.
    pub(crate) fn cap(self, bytes: u64) -> u64 {
        bytes.min((LIMIT.load(Ordering::Relaxed) / self.0).max(BYTES_MIN))
    }
}

pub(crate) fn is_limited() -> bool {
    LIMIT.load(Ordering::Relaxed) < u64::MAX
}

pub(crate) fn set_store_behind(is_behind: bool) {
    IS_STORE_BEHIND.store(is_behind, Ordering::Relaxed);
}

pub(crate) fn is_store_behind() -> bool {
    IS_STORE_BEHIND.load(Ordering::Relaxed)
}

/// Lets the store catch up before the log grows by `bytes`.
pub(crate) async fn wait_for_store(bytes: usize) {
    for _ in 0..PACE_STEPS_MAX {
        if bytes < PACED_BYTES_MIN || !is_store_behind() {
            return;
        }
        tokio::time::sleep(PACE_STEP).await;
    }
}
