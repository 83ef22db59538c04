//! Refuses new keys while this process could not store their responses in time.
//!
//! Suppose that the link to a shard's leader carries 1 MB a second, and the API produces 2 MB of
//! responses a second. The obvious answer is to refuse commands once their queue is full. But
//! claims are small, and keep getting through, so ever more requests run. It is their responses
//! that wait, until the leases end, and the keys are blocked although their requests have
//! succeeded.
//!
//! The only safe time to refuse a request is before its claim, when its response does not exist
//! yet. So each claim counts as a promise to store a response of the usual size, from the claim
//! until the completion. The promises are added up for each *path*, which is the way from this
//! process to a majority of the shards that have the same leader and replicas.
//!
//! While a link or a disk of a path keeps a standing queue, those bytes have a limit, the *window*.
//! A new key that does not fit is refused. Completions are never refused here, and
//! `router::admission` also lets through resends, and the retries whose records it finds.
//!
//! Only distant and slow paths are watched. Within a healthy region, a command reads one flag.
//!
//! # Modules
//!
//! - `path` follows each request from its claim to its completion, and `sizes` estimates its
//!   response.
//! - `conditions` says how fast a path is without a queue, and which link or disk has one.
//! - `window` sets the limit, and `stall` keeps a short pause from closing it.
//! - `shares` decides whose keys a full window refuses, and `demand` tells a flood from its
//!   victims.

mod conditions;
mod demand;
mod path;
mod shares;
mod sizes;
mod stall;
mod window;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use self::conditions::Conditions;
pub(crate) use self::conditions::Way;
pub(crate) use self::path::{Path, Submission, WindowUse};
pub use self::shares::Claimant;
use crate::links::{Bottleneck, Matrix};
use crate::types::{NodeId, ShardId};

/// The watched paths of one process.
#[derive(Default)]
pub(crate) struct Flow {
    has_paths: AtomicBool,
    /// Shards that have the same leader and replicas share a path.
    paths: Mutex<BTreeMap<ShardId, Arc<Path>>>,
}

impl Flow {
    /// Whether any path is watched.
    pub(crate) fn has_paths(&self) -> bool {
        self.has_paths.load(Ordering::Relaxed)
    }

    /// The path of a shard, if it is watched.
    pub(crate) fn path(&self, shard: ShardId) -> Option<Arc<Path>> {
        if !self.has_paths() {
            return None;
        }
        self.lock().get(&shard).cloned()
    }

    /// Takes the way of each shard that has a leader. A new leader starts with a new path, so the
    /// delay of an election is never taken for a queue.
    pub(crate) fn observe(&self, own: NodeId, matrix: &Matrix, ways: BTreeMap<Way, Vec<ShardId>>) {
        let earlier = self.lock().clone();
        let mut paths = BTreeMap::new();

        for (way, shards) in ways {
            let conditions = Conditions::of(own, &way, matrix);
            let known = earlier.values().find(|path| path.way.ends_like(&way)).cloned();
            if !conditions.are_notable() && known.as_ref().is_none_or(|path| path.is_at_rest()) {
                continue;
            }

            let path = known.unwrap_or_else(|| Arc::new(Path::new(way)));
            path.observe(conditions);
            paths.extend(shards.into_iter().map(|shard| (shard, path.clone())));
        }

        self.has_paths.store(!paths.is_empty(), Ordering::Relaxed);
        *self.lock() = paths;
    }

    /// Why this process has recently refused new keys, on any path.
    pub(crate) fn refuses_for(&self) -> Option<Bottleneck> {
        self.lock().values().find_map(|path| path.refuses_for())
    }

    /// The window of each path that has a limit.
    pub(crate) fn windows(&self) -> Vec<WindowUse> {
        let mut paths = Vec::from_iter(self.lock().values().cloned());
        paths.sort_by(|left, right| left.way.cmp(&right.way));
        paths.dedup_by(|left, right| Arc::ptr_eq(left, right));
        paths.iter().filter_map(|path| path.window()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, Arc<Path>>> {
        self.paths.lock().expect("no holder panics")
    }
}
