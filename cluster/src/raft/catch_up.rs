//! Lets a follower catch up by snapshot while the shard keeps taking writes.
//!
//! A snapshot is useless if the log that follows it is purged before it is installed: the follower
//! would need another, and under steady load it would never finish. The leader therefore retains
//! that log. To keep it short, a node sends each peer only one large snapshot at a time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::clock;
use crate::storage::log_archive::LogArchive;
use crate::storage::wal::ShardLog;
use crate::types::NodeId;

/// The most log that a shard retains in memory for a snapshot transfer.
pub(super) const TRANSFER_LOG_BYTES: u64 = 256 << 20;

/// How long a follower has, after installing a snapshot, to replicate the log retained for it.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(300);

/// One permit per peer for sending a large snapshot, shared by the shards of a node.
#[derive(Clone, Default)]
pub(crate) struct SnapshotSlots(Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>);

/// The snapshot transfers of one replica.
pub(super) struct CatchUp {
    slots: SnapshotSlots,
    log: ShardLog,
    pub(super) archive: Arc<LogArchive>,
    /// Held while the archive is written.
    pub(super) archiving: Arc<Semaphore>,
    /// The last term that this replica was seen to lead, and since when.
    leading: Mutex<(u64, Instant)>,
    holds: Mutex<BTreeMap<u64, Hold>>,
    cut_off: AtomicU64,
}

#[derive(Clone, Copy)]
struct Hold {
    snapshot_index: u64,
    installed_at: Option<Instant>,
}

/// A running transfer. Dropping it frees the slot, and the log unless the snapshot was installed.
pub(super) struct Transfer<'a> {
    catch_up: &'a CatchUp,
    peer: NodeId,
    installed: bool,
    _slot: OwnedSemaphorePermit,
}

impl CatchUp {
    pub(super) fn new(slots: SnapshotSlots, log: ShardLog, archive: Arc<LogArchive>) -> Self {
        let (archiving, leading) = (Arc::new(Semaphore::new(1)), Mutex::new((0, clock::now())));
        let (holds, cut_off) = (Mutex::default(), AtomicU64::new(0));
        Self { slots, log, archive, archiving, leading, holds, cut_off }
    }

    /// The time since this was first called for `term`.
    pub(super) fn led_for(&self, term: u64) -> Duration {
        let (mut leading, now) = (self.leading.lock().expect("no holder panics"), clock::now());
        if leading.0 != term {
            *leading = (term, now);
        }
        now.saturating_duration_since(leading.1)
    }

    /// Waits for the slot of `peer`. Returns `None` if the log after the snapshot was purged in the
    /// meantime, so that a newer snapshot is needed.
    pub(super) async fn begin(&self, peer: NodeId, snapshot_index: u64) -> Option<Transfer<'_>> {
        let slot = {
            let mut slots = self.slots.0.lock().expect("no holder panics");
            slots.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        let slot = slot.acquire_owned().await.ok()?;
        if self.is_outdated(snapshot_index) {
            return None;
        }
        let hold = Hold { snapshot_index, installed_at: None };
        self.holds.lock().expect("no holder panics").insert(peer.0, hold);
        Some(Transfer { catch_up: self, peer, installed: false, _slot: slot })
    }

    /// The position of the snapshot that `peer` is receiving or has just installed.
    pub(super) fn snapshot_index(&self, peer: u64) -> Option<u64> {
        let hold = *self.holds.lock().expect("no holder panics").get(&peer)?;
        let active = hold.installed_at.is_none_or(|at| clock::now() < at + REPLAY_TIMEOUT);
        active.then_some(hold.snapshot_index)
    }

    /// Whether the log that follows a snapshot has been purged.
    pub(super) fn is_outdated(&self, snapshot_index: u64) -> bool {
        self.log.purged().is_some_and(|(purged, _)| purged > snapshot_index)
            && !self.archive.has(snapshot_index + 1)
    }

    /// Stops retaining the log for a peer that has caught up.
    pub(super) fn release(&self, peer: u64) {
        let mut holds = self.holds.lock().expect("no holder panics");
        holds.retain(|id, hold| *id != peer || hold.installed_at.is_none());
    }

    /// Stops log replication to followers that are before `index`. openraft postpones a purge for
    /// as long as it streams the entries, so a slow follower could grow the log without bound.
    pub(super) fn cut_off_before(&self, index: u64) {
        self.cut_off.store(index, Ordering::Relaxed);
    }

    /// Whether a follower at `index` must switch to a snapshot.
    pub(super) fn is_cut_off(&self, index: u64) -> bool {
        index < self.cut_off.load(Ordering::Relaxed)
    }
}

impl Transfer<'_> {
    pub(super) fn installed(mut self) {
        self.installed = true;
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut holds = self.catch_up.holds.lock().expect("no holder panics");
        if let Some(hold) = holds.remove(&self.peer.0).filter(|_| self.installed) {
            holds.insert(self.peer.0, Hold { installed_at: Some(clock::now()), ..hold });
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::storage::disk::OsDisk;
    use crate::storage::wal::{Wal, WalOptions};
    use crate::types::ShardId;

    #[tokio::test(start_paused = true)]
    async fn transfers_to_a_peer_take_turns_and_hold_the_log_until_it_is_replayed() {
        let folder = tempfile::tempdir().unwrap();
        let options = WalOptions::new(folder.path().join("wal"), true);
        let (wal, slots) =
            (Wal::open(Arc::new(OsDisk), options).unwrap(), SnapshotSlots::default());
        let archive = || Arc::new(LogArchive::new(folder.path().join("archive")));
        let [one, two] =
            [1, 2].map(|id| CatchUp::new(slots.clone(), wal.shard(ShardId(id)), archive()));

        let transfer = one.begin(NodeId(7), 40).await.unwrap();
        assert!(two.begin(NodeId(7), 5).now_or_never().is_none(), "the peer's slot is taken");
        drop(two.begin(NodeId(8), 5).await.unwrap());
        assert_eq!(two.snapshot_index(8), None, "a failed transfer holds nothing");
        tokio::time::advance(2 * REPLAY_TIMEOUT).await;
        assert_eq!(one.snapshot_index(7), Some(40));
        transfer.installed();
        assert_eq!(one.snapshot_index(7), Some(40));
        tokio::time::advance(REPLAY_TIMEOUT).await;
        assert_eq!(one.snapshot_index(7), None);

        wal.shard(ShardId(2)).purge(6, Bytes::from("mark"));
        assert!(two.begin(NodeId(7), 5).await.is_none(), "the snapshot is outdated");
        assert!(two.begin(NodeId(7), 6).await.is_some());
        two.archive.append(&[(6, Bytes::from("entry"))]).unwrap();
        assert!(two.begin(NodeId(7), 5).await.is_some(), "the archive has what follows it");
        wal.close();
    }
}
