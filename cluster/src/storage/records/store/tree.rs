//! One LSM tree on disk: reads, writes and memtable flushes.
//!
//! The engine retains no history. An iterator keeps the files and memtables that it
//! started with, and nothing else, so a slow backup does not pin what is written while it runs.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE};
use lsm_tree::{AbstractTree, AnyTree, Guard, SeqNo, SequenceNumberCounter};

use super::engine::DiskEngine;
use super::evacuation::Evacuator;
use super::resident::Resident;
use super::tuning::{L0_EXTRA_RUNS_MAX, L0_RUNS_MAX, Thresholds};
use super::{Batch, Items, KeyValueTree, Probe, Slice, TreeId, directory};
use crate::storage::records::RecordsError;

/// The garbage-collection watermark that retains only the latest values and manifest.
pub(super) const NO_HISTORY: SeqNo = SeqNo::MAX;

/// The sequence number of a tree's first batch. The engine reads from the newest manifest whose
/// number is below the reader's. Manifests count from zero, so that is always the latest one.
const FIRST_SEQNO: SeqNo = 1 << 40;

/// One generation of a shard's data on disk.
pub(in crate::storage::records) struct DiskTree {
    engine: Arc<DiskEngine>,
    id: TreeId,
    /// Unset until the first commit creates the files.
    pub(in crate::storage::records) lsm: OnceLock<AnyTree>,
    /// Counts manifest changes.
    pub(super) versions: SequenceNumberCounter,
    /// The sequence number of the next batch.
    next_seqno: AtomicU64,
    /// Held to write a batch or seal the memtable, so that no batch spans two memtables.
    writer: Mutex<()>,
    /// Held by a sync from before it waits for back-pressure.
    syncing: Mutex<()>,
    state: Mutex<TreeState>,
    resident: Resident,
    pub(super) evacuator: Arc<Evacuator>,
    wiped: Mutex<Wiped>,
}

/// The result of the last compaction that served a wipe.
#[derive(Default)]
pub(super) struct Wiped {
    /// [`TreeState::wipes_requested`] when it began.
    pub(super) request: u64,
    /// The files that may have replaced values. Each exists until its last reader has finished.
    pub(super) remains: BTreeSet<PathBuf>,
}

/// The inputs of compaction scheduling, cached because the engine's locks are held across fsyncs.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::storage::records) struct TreeState {
    pub(super) disk_bytes: u64,
    pub(super) memtable_bytes: u64,
    pub(super) level0_runs: usize,
    pub(super) level0_bytes: u64,
    pub(super) thresholds: Thresholds,
    pub(super) flushing_since: Option<Instant>,
    /// The owner's estimate of the live data; `None` while the tree is being loaded.
    pub(super) live_bytes: Option<u64>,
    /// Disk use above `live_bytes` that the last full compaction could not free.
    pub(super) overhead_bytes: u64,
    /// The live data at that time.
    pub(super) overhead_of: u64,
    /// See [`DiskTree::allow_backlog`].
    pub(super) extra_runs: usize,
    /// A wipe is due while these differ.
    pub(super) wipes_requested: u64,
    pub(super) wipes_done: u64,
    /// The last leveled compaction did some work, so there may be more.
    pub(super) more_work: bool,
    /// Leveled compaction found no way to drain level 0.
    pub(super) stuck: bool,
    /// A compaction is running, or the tree is deleted.
    pub(in crate::storage::records) busy: bool,
}

impl TreeState {
    pub(super) fn wants_wipe(&self) -> bool {
        self.wipes_requested > self.wipes_done
    }

    /// The overhead of `live` bytes. It leaves with its records, or it would hide their garbage.
    pub(super) fn overhead_at(&self, live: u64) -> u64 {
        if live >= self.overhead_of {
            return self.overhead_bytes;
        }
        (self.overhead_bytes as f64 * live as f64 / self.overhead_of as f64) as u64
    }
}

impl DiskTree {
    pub(super) fn new(engine: Arc<DiskEngine>, id: TreeId) -> Self {
        Self {
            engine,
            id,
            lsm: OnceLock::new(),
            versions: SequenceNumberCounter::default(),
            next_seqno: AtomicU64::new(FIRST_SEQNO),
            writer: Mutex::default(),
            syncing: Mutex::default(),
            state: Mutex::default(),
            resident: Resident::default(),
            evacuator: Arc::default(),
            wiped: Mutex::default(),
        }
    }

    /// Opens the tree's existing files.
    pub(super) fn open(&self) -> Result<&AnyTree, RecordsError> {
        let path = self.engine.directory.tree_path(self.id);
        // The engine would treat the absence of either as the absence of data.
        for required in [CURRENT_VERSION_FILE, BLOBS_FOLDER].map(|name| path.join(name)) {
            if !required.try_exists()? {
                return Err(RecordsError::Failed(format!("{} is missing", required.display())));
            }
        }
        let lsm = self.engine.open_lsm(&path, self.versions.clone(), self.evacuator.clone())?;
        self.next_seqno.fetch_max(lsm.get_highest_seqno().unwrap_or(0) + 1, Ordering::AcqRel);
        self.resident.add_memtable(lsm.active_memtable());
        self.refresh(&lsm, &lsm.get_flush_lock());
        if lsm.l0_run_count() >= L0_RUNS_MAX {
            // The last process may have ended during a full compaction.
            self.allow_backlog();
        }
        Ok(self.lsm.get_or_init(|| lsm))
    }

    fn create(&self) -> Result<&AnyTree, RecordsError> {
        let engine = &self.engine;
        engine.wait_for(|| engine.has_space(0).then_some(()))?;
        engine.directory.create_tree(self.id, |path| {
            engine.open_lsm(path, SequenceNumberCounter::default(), Arc::default()).map(drop)
        })?;
        self.open()
    }

    pub(in crate::storage::records) fn state(&self) -> MutexGuard<'_, TreeState> {
        self.state.lock().expect("no holder panics")
    }

    pub(super) fn wiped(&self) -> MutexGuard<'_, Wiped> {
        self.wiped.lock().expect("no holder panics")
    }

    /// Raises the limit of level 0 until leveled compaction has caught up. Nothing can drain that
    /// level during a full compaction, whose duration grows with the tree. A fixed limit would
    /// therefore stop the flushes of a large tree, and with them the writes of all shards.
    pub(super) fn allow_backlog(&self) {
        let mut state = self.state();
        let runs = state.disk_bytes / self.engine.tuning.memtable_bytes;
        state.extra_runs = state.extra_runs.max(runs.min(L0_EXTRA_RUNS_MAX) as usize);
    }

    /// Updates the cached state after the manifest changed. The engine's flush lock orders updates.
    pub(super) fn refresh(&self, lsm: &AnyTree, _flush_lock: &MutexGuard<'_, ()>) {
        self.resident.refresh(lsm);
        let sizes = (lsm.disk_space(), lsm.l0_run_count(), lsm.current_version().l0().size());
        let mut state = self.state();
        (state.disk_bytes, state.level0_runs, state.level0_bytes) = sizes;
        drop(state);
        self.engine.notify();
    }

    /// Writes the memtable to a level-0 run, regardless of back-pressure.
    pub(super) fn flush(&self, lsm: &AnyTree) -> Result<(), RecordsError> {
        let flush_lock = lsm.get_flush_lock();
        self.engine.check()?;
        {
            let _writer = self.writer.lock().expect("no holder panics");
            self.state().memtable_bytes = 0;
            if lsm.rotate_memtable().is_none() {
                return Ok(());
            }
            self.resident.add_memtable(lsm.active_memtable());
        }
        let result = lsm.flush(&flush_lock, NO_HISTORY).and_then(|_| sync_blob_names(lsm));
        if let Err(error) = &result {
            self.engine.fail(format!("flush of shard {} failed: {error}", self.id.shard));
        }
        self.refresh(lsm, &flush_lock);
        Ok(result?)
    }

    /// Back-pressure: a flush waits for level 0 to drain and for disk space. The compactor works on
    /// both whether or not anything is written.
    fn can_flush(&self) -> bool {
        let state = *self.state();
        let has_room = state.level0_runs < L0_RUNS_MAX + state.extra_runs;
        state.memtable_bytes == 0 || (has_room && self.engine.has_space(state.memtable_bytes))
    }
}

/// The engine syncs new blob files but not their directory. On ext4, XFS and Btrfs that suffices;
/// elsewhere a power loss before this call can leave a tree that refuses to open.
pub(super) fn sync_blob_names(lsm: &AnyTree) -> lsm_tree::Result<()> {
    Ok(directory::sync(&lsm.tree_config().path.join(BLOBS_FOLDER))?)
}

impl KeyValueTree for DiskTree {
    fn id(&self) -> TreeId {
        self.id
    }

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, RecordsError> {
        debug_assert!(!crate::runtime::engine::is_current(), "disk read on an engine thread");
        self.engine.read(self.id, || {
            #[cfg(feature = "testing")]
            crate::runtime::failpoint::hang_reads(self.engine.directory.path());
            match self.resident.read(key)? {
                Probe::Known(value) => Ok(value),
                Probe::NeedsDisk => {
                    self.lsm.get().map_or(Ok(None), |lsm| Ok(lsm.get(key, SeqNo::MAX)?))
                }
            }
        })
    }

    fn probe(&self, key: &[u8]) -> Probe<Slice> {
        self.resident.probe(key)
    }

    fn range(&self, range: Range<Vec<u8>>) -> Items {
        debug_assert!(!crate::runtime::engine::is_current(), "disk read on an engine thread");
        let Some(lsm) = self.lsm.get() else { return Box::new(std::iter::empty()) };
        #[cfg(feature = "testing")]
        crate::runtime::failpoint::hang_reads(self.engine.directory.path());
        // Without the lock, a newer batch could be flushed before the iterator pins its files, and
        // discard values that the iterator must see.
        let _writer = self.writer.lock().expect("no holder panics");
        let mut items = lsm.range(range, self.next_seqno.load(Ordering::Acquire), None);
        let (engine, id) = (Arc::clone(&self.engine), self.id);
        Box::new(std::iter::from_fn(move || {
            engine.read(id, || Ok(items.next().map(Guard::into_inner).transpose()?)).transpose()
        }))
    }

    fn commit(&self, batch: Batch) -> Result<(), RecordsError> {
        self.engine.check()?;
        let writer = self.writer.lock().expect("no holder panics");
        let lsm = self.lsm.get().map_or_else(|| self.create(), Ok)?;
        let seqno = self.next_seqno.fetch_add(1, Ordering::AcqRel);
        let memtable = self.resident.active();
        for (key, value) in batch.changes {
            memtable.add_key(&key);
            match value {
                Some(value) => lsm.insert(key, value, seqno),
                None => lsm.remove(key, seqno),
            };
        }
        let memtable_bytes = lsm.active_memtable().size();
        self.state().memtable_bytes = memtable_bytes;
        drop(writer);
        if memtable_bytes >= self.engine.tuning.memtable_bytes { self.sync() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), RecordsError> {
        let Some(lsm) = self.lsm.get() else { return self.engine.check() };
        let _one_at_a_time = self.syncing.lock().expect("no holder panics");
        self.state().flushing_since = Some(Instant::now());
        let admitted = self.engine.wait_for(|| self.can_flush().then_some(()));
        let result = admitted.and_then(|()| self.flush(lsm));
        self.state().flushing_since = None;
        result
    }

    fn set_live_bytes(&self, bytes: u64) {
        self.state().live_bytes = Some(bytes);
    }

    fn begin_wipe(&self) {
        if self.lsm.get().is_some() {
            self.state().wipes_requested += 1;
            self.engine.notify();
        }
    }

    fn is_wiped(&self) -> bool {
        let requested = self.state().wipes_requested;
        let mut wiped = self.wiped();
        wiped.remains.retain(|file| file.try_exists().unwrap_or(true));
        wiped.request == requested
            && wiped.remains.is_empty()
            && matches!(self.engine.directory.has_other_generations(self.id), Ok(false))
    }

    fn delete(&self) -> Result<(), RecordsError> {
        let Some(lsm) = self.lsm.get() else { return Ok(()) };
        self.engine
            .wait_for(|| (!std::mem::replace(&mut self.state().busy, true)).then_some(()))?;
        // A deleted file keeps its space for as long as its descriptor is cached.
        let (version, open_files) = (lsm.current_version(), &self.engine.open_files);
        for table in version.iter_tables() {
            open_files.remove_for_table(&(lsm.id(), table.id()).into());
        }
        for blob_file in version.blob_files.iter() {
            open_files.remove_for_blob_file(&(lsm.id(), blob_file.id()).into());
        }
        Ok(self.engine.directory.delete_tree(self.id)?)
    }
}
