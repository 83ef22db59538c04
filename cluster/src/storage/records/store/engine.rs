//! State shared by the trees of a node: caches, back-pressure and failure.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use lsm_tree::{AnyTree, Cache, Config, DescriptorTable, SequenceNumberCounter};

use super::evacuation::Evacuator;
use super::tree::DiskTree;
use super::tuning::{self, OPEN_FILES};
use super::verify::{mark_suspect, verify_trees};
use super::{Directory, Tree, TreeId, Tuning};
use crate::error::StartError;
use crate::storage::records::{RecordsError, start_error};
use crate::types::ShardId;

/// How often a waiting thread rechecks conditions that send no notification, such as free space.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Free space required beyond the estimated size of a write, for manifests and concurrent writes.
const SPACE_MARGIN: u64 = 16 << 20;

/// Disk use and compaction backlog of the record store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreStats {
    /// The size of all tables and blob files.
    pub(crate) disk_bytes: u64,
    /// Free space needed to write all memtables while both compaction threads run.
    pub(crate) reserve_bytes: u64,
    /// The size of the trees that are being compacted, which bounds their unfinished copies.
    pub(crate) compacting_bytes: u64,
    /// The highest number of level-0 runs in any tree.
    pub(crate) level0_runs: usize,
    /// The size of all level-0 tables, which await compaction.
    pub(crate) level0_bytes: u64,
    /// The age of the oldest unfinished flush.
    pub(crate) stalled_for: Duration,
    /// The age of the oldest unfinished read.
    pub(crate) read_stalled_for: Duration,
}

/// The on-disk storage engine of a node.
pub(in crate::storage::records) struct DiskEngine {
    pub(super) directory: Arc<Directory>,
    pub(super) tuning: Tuning,
    pub(super) open_files: Arc<DescriptorTable>,
    cache: Arc<Cache>,
    trees: Mutex<Vec<Weak<DiskTree>>>,
    /// Counts notifications, so that a waiter misses none between its check and its wait.
    events: Mutex<u64>,
    notified: Condvar,
    closed: AtomicBool,
    /// Whether free space is worth more compaction than usual.
    short: AtomicBool,
    failure: OnceLock<String>,
    /// The shards that were found damaged at startup, and why, until their owner takes them.
    damage: Mutex<BTreeMap<ShardId, StartError>>,
    /// All trees of those shards. They are not open, and stay on disk until they are deleted.
    skipped: Mutex<Vec<TreeId>>,
    /// When each read in progress started.
    reads: Mutex<Vec<Instant>>,
    /// Overrides the free disk space.
    #[cfg(test)]
    pub(in crate::storage::records) free_bytes: Mutex<Option<u64>>,
}

impl DiskEngine {
    pub(super) fn new(directory: Arc<Directory>, tuning: Tuning) -> Self {
        Self {
            directory,
            tuning,
            open_files: Arc::new(DescriptorTable::new(OPEN_FILES)),
            cache: Arc::new(Cache::with_capacity_bytes(tuning.cache_bytes)),
            trees: Mutex::default(),
            events: Mutex::default(),
            notified: Condvar::new(),
            closed: AtomicBool::new(false),
            short: AtomicBool::new(false),
            failure: OnceLock::new(),
            damage: Mutex::default(),
            skipped: Mutex::default(),
            reads: Mutex::default(),
            #[cfg(test)]
            free_bytes: Mutex::default(),
        }
    }

    pub(super) fn recover(self: &Arc<Self>) -> Result<Vec<Tree>, RecordsError> {
        let open = |id| {
            let tree = self.new_tree(id);
            tree.open().map_err(|error| RecordsError::Open {
                path: self.directory.tree_path(id),
                source: Box::new(error),
            })?;
            Ok(tree as Tree)
        };
        let mut ids = self.directory.recover()?;
        loop {
            let paths: Vec<_> = ids.iter().map(|id| self.directory.tree_path(*id)).collect();
            let opened = verify_trees(&paths, self.tuning.verify_bytes)
                .and_then(|()| ids.iter().copied().map(open).collect());
            match opened {
                Ok(trees) => return Ok(trees),
                Err(error) => self.skip_damaged(&mut ids, error)?,
            }
        }
    }

    /// Removes the shard that `error` is about from `ids`, or returns the error if it is fatal.
    fn skip_damaged(&self, ids: &mut Vec<TreeId>, error: RecordsError) -> Result<(), RecordsError> {
        let RecordsError::Open { path, .. } = &error else { return Err(error) };
        let tree = ids.iter().find(|id| path.starts_with(self.directory.tree_path(**id)));
        // A node cannot run without the cluster metadata.
        let shard = tree.map(|id| id.shard).filter(|shard| *shard != ShardId::META);
        let Some(shard) = shard.filter(|_| self.tuning.skips_damaged_shards && error.is_damage())
        else {
            return Err(error);
        };
        let trees = ids.extract_if(.., |id| id.shard == shard);
        self.skipped.lock().expect("no holder panics").extend(trees);
        let error = start_error(self.directory.path(), error);
        self.damage.lock().expect("no holder panics").insert(shard, error);
        Ok(())
    }

    pub(in crate::storage::records) fn take_damage(&self) -> BTreeMap<ShardId, StartError> {
        std::mem::take(&mut self.damage.lock().expect("no holder panics"))
    }

    /// Deletes the trees of `shard` that were skipped at startup, if any.
    pub(in crate::storage::records) fn delete_skipped(&self, shard: ShardId) -> io::Result<()> {
        let mut skipped = self.skipped.lock().expect("no holder panics");
        skipped
            .extract_if(.., |id| id.shard == shard)
            .try_for_each(|id| self.directory.delete_tree(id))
    }

    /// Runs one read of a tree, and tracks its duration.
    pub(super) fn read<T>(
        &self,
        id: TreeId,
        read: impl FnOnce() -> Result<T, RecordsError>,
    ) -> Result<T, RecordsError> {
        let start = Instant::now();
        self.reads.lock().expect("no holder panics").push(start);
        let result = self.detect_damage(id, read);
        let mut reads = self.reads.lock().expect("no holder panics");
        if let Some(index) = reads.iter().position(|other| *other == start) {
            reads.swap_remove(index);
        }
        result
    }

    /// Runs `work` on a tree's files. If it meets damage, fails the store, and has the next start
    /// verify the whole tree so that it is not used again.
    pub(super) fn detect_damage<T>(
        &self,
        id: TreeId,
        work: impl FnOnce() -> Result<T, RecordsError>,
    ) -> Result<T, RecordsError> {
        // lsm-tree panics on some inconsistencies, such as a value whose blob file is not listed.
        let error = match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Err(error)) if error.is_damage() => error,
            Ok(result) => return result,
            Err(_) => RecordsError::Corrupt("the storage engine panicked"),
        };
        let path = self.directory.tree_path(id);
        if let Err(error) = mark_suspect(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot mark the records as suspect");
        }
        let reason = start_error(&path, error).to_string();
        self.fail(reason.clone());
        Err(RecordsError::Failed(reason))
    }

    pub(super) fn new_tree(self: &Arc<Self>, id: TreeId) -> Arc<DiskTree> {
        let tree = Arc::new(DiskTree::new(self.clone(), id));
        let mut trees = self.trees.lock().expect("no holder panics");
        trees.retain(|tree| tree.strong_count() > 0);
        trees.push(Arc::downgrade(&tree));
        tree
    }

    /// Opens or creates the LSM tree at `path`. `versions` counts the changes of its manifest.
    pub(super) fn open_lsm(
        &self,
        path: &Path,
        versions: SequenceNumberCounter,
        evacuator: Arc<Evacuator>,
    ) -> Result<AnyTree, RecordsError> {
        let config = Config::new(path, versions, SequenceNumberCounter::default())
            .with_compaction_filter_factory(Some(evacuator))
            .use_cache(self.cache.clone())
            .use_descriptor_table(Some(self.open_files.clone()));
        Ok(tuning::configure(config).open()?)
    }

    pub(in crate::storage::records) fn trees(&self) -> Vec<Arc<DiskTree>> {
        self.trees.lock().expect("no holder panics").iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn stats(&self) -> StoreStats {
        let (mut stats, mut sizes) = (StoreStats::default(), Vec::new());
        for tree in self.trees() {
            let state = *tree.state();
            let stalled_for = state.flushing_since.map(|since| since.elapsed());
            stats.disk_bytes += state.disk_bytes;
            stats.compacting_bytes += if state.busy { state.disk_bytes } else { 0 };
            stats.level0_bytes += state.level0_bytes;
            stats.reserve_bytes += state.memtable_bytes;
            stats.level0_runs = stats.level0_runs.max(state.level0_runs);
            stats.stalled_for = stats.stalled_for.max(stalled_for.unwrap_or_default());
            sizes.push(state.disk_bytes);
        }
        // Each of the two compaction threads rewrites at most one tree before it frees anything.
        sizes.sort_unstable();
        stats.reserve_bytes += sizes.iter().rev().take(2).sum::<u64>();
        let oldest_read = self.reads.lock().expect("no holder panics").iter().min().copied();
        stats.read_stalled_for = oldest_read.map(|start| start.elapsed()).unwrap_or_default();
        stats
    }

    pub(in crate::storage::records) fn set_short(&self, is_short: bool) {
        self.short.store(is_short, Ordering::Relaxed);
    }

    pub(super) fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Whether a write of `bytes` fits on the disk. If that is unknown, the write itself will tell.
    pub(super) fn has_space(&self, bytes: u64) -> bool {
        let free = self.directory.free_bytes().ok();
        #[cfg(test)]
        let free = self.free_bytes.lock().expect("no holder panics").or(free);
        free.is_none_or(|free| free >= bytes.saturating_add(SPACE_MARGIN))
    }

    /// Blocks until `poll` returns a value.
    ///
    /// # Errors
    /// If the store fails, or is closed while there is no value.
    pub(super) fn wait_for<T>(
        &self,
        mut poll: impl FnMut() -> Option<T>,
    ) -> Result<T, RecordsError> {
        loop {
            let seen = *self.events.lock().expect("no holder panics");
            self.check()?;
            if let Some(value) = poll() {
                return Ok(value);
            }
            if self.is_closed() {
                return Err(RecordsError::Stopped);
            }
            let events = self.events.lock().expect("no holder panics");
            drop(self.notified.wait_timeout_while(events, POLL_INTERVAL, |now| *now == seen));
        }
    }

    /// Wakes every thread in [`DiskEngine::wait_for`].
    pub(super) fn notify(&self) {
        *self.events.lock().expect("no holder panics") += 1;
        self.notified.notify_all();
    }

    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.notify();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Refuses all further writes, because the contents of the disk are damaged or unknown.
    pub(super) fn fail(&self, reason: String) {
        tracing::error!(%reason, "record store failed");
        self.failure.get_or_init(|| reason);
        self.notify();
    }

    pub(super) fn check(&self) -> Result<(), RecordsError> {
        self.failure.get().map_or(Ok(()), |reason| Err(RecordsError::Failed(reason.clone())))
    }
}
