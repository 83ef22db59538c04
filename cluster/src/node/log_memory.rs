//! Keeps the log of a node under a memory limit small, while large entries arrive in a burst.
//!
//! An entry stays in memory until a checkpoint has saved its records and the log is purged. Both
//! usually wait for their rounds, in which larger nodes could send more than this one can hold.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Inner;
use crate::raft::FollowerLog;
use crate::runtime::memory::{self, MemoryShare};

/// The log that a node retains in memory and on disk, over all shards it leads, for followers that
/// are down or behind. A follower that misses more is sent snapshots.
const FOLLOWER_MEMORY_BYTES: u64 = 256 << 20;
const FOLLOWER_DISK_BYTES: u64 = 4 << 30;

/// A link of 1 Gbit/s delivers 3 MB in this time.
const INTERVAL: Duration = Duration::from_millis(25);

/// What each shard may keep for its followers.
pub(super) fn follower_budget(inner: &Inner) -> FollowerLog {
    let shards = inner.router.shards();
    let led = shards.iter().filter(|(_, shard)| shard.replica().leads()).count().max(1) as u64;
    FollowerLog {
        replicas: shards.len(),
        memory_bytes: MemoryShare::FOLLOWER_LOG.cap(FOLLOWER_MEMORY_BYTES) / led,
        disk_bytes: FOLLOWER_DISK_BYTES.min(inner.disk.spare_bytes() / 2) / led,
    }
}

pub(super) async fn run(inner: Arc<Inner>) {
    let unsaved_max = MemoryShare::UNSAVED_LOG.cap(u64::MAX);
    while memory::is_limited() {
        sleep(INTERVAL).await;
        let shards = inner.router.shards();
        let replicas = Vec::from_iter(shards.iter().map(|(_, shard)| shard.replica()));
        if replicas.iter().map(|replica| replica.log_bytes()).sum::<u64>() <= unsaved_max {
            memory::set_store_behind(false);
            continue;
        }

        // With many shards, each may hold its minimum although no checkpoint is due.
        let budget = follower_budget(&inner);
        let mut unsaved = 0;
        for replica in replicas {
            if replica.checkpoints_due(budget.replicas) > 0 {
                unsaved += replica.unsaved_bytes();
                replica.start_checkpoint().await;
            }
            replica.compact_log(budget).await;
        }
        memory::set_store_behind(unsaved > unsaved_max);
    }
}
