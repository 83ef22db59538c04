//! Notices a retry that has run again because its credential had changed.
//!
//! Where each credential has its own keys, such a retry gets a new record, and the cluster cannot
//! tell it from another caller's request. So each process remembers its recent executions, as
//! salted hashes. It misses a retry that comes much later, or through another gateway.

use std::hash::BuildHasher;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::quality::RandomState;

const SLOTS: usize = 4096;

/// Each has half a hash of a request, and then half a hash of its record's name.
static RECENT: [AtomicU64; SLOTS] = [const { AtomicU64::new(0) }; SLOTS];

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// Remembers an execution, and says whether its key and fingerprint have run under another record.
pub(super) fn has_run_elsewhere(key: &[u8], fingerprint: &[u8], record: &[u8]) -> bool {
    let request = HASHER.hash_one((key, fingerprint));
    let entry = (request & !u64::from(u32::MAX)) | (HASHER.hash_one(record) >> 32);
    let earlier = RECENT[request as usize % SLOTS].swap(entry, Ordering::Relaxed);
    earlier >> 32 == entry >> 32 && earlier != entry
}
