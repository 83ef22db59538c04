//! Refuses new keys while this process could not store their responses in time.
//!
//! A claim is small, and a promise to store a response that may be large. Over a full link, claims
//! would still pass and make the API produce ever more responses. So each *path*, the way from this
//! process to a majority of some shards, counts the bytes that it has promised to store. Once a
//! link or a disk keeps a standing queue, `window` limits them, and `shares` divides that limit.
//!
//! Only distant and slow paths are watched. Within a healthy region, a command reads one flag.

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
