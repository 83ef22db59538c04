//! The record store: one LSM tree for each shard replica of a node.
//!
//! A committed batch goes to the shard's [`write_buffer`]. Within a second the [`flusher`] moves it
//! to the tree's memtable, and a checkpoint ([`ShardRecords::sync`]) writes the memtable to disk.
//! The store has no journal of its own: every batch carries its position in the Raft log, and the
//! log is purged only up to the last checkpoint.
//!
//! # Crash consistency
//!
//! A crash leaves each shard with a **prefix of its committed batches** that includes everything
//! before the last successful sync. Raft applies the log again from there, so a partial batch would
//! apply a command twice. The guarantee rests on these rules:
//!
//! - Records, indexes, usage counters and the log position of a shard share one tree.
//! - A batch is never split across memtables, and memtables are written in order.
//! - A tree changes on disk by atomic replacement of its manifest, after the new files are synced.
//! - A snapshot is received into a new tree, the shard's next *generation*. Its log position is
//!   written last, and the newest generation that has a position is the current one.
//! - After a failed write or sync the store refuses all writes and the node stops.
//!
//! # Damage
//!
//! Files are verified at startup, as they are read, and by a periodic scrub (`store::verify`).
//! Damage stops the node, and its next start leaves the shard out. A tree that is missing
//! altogether looks like a new shard here; its owner checks that the log still covers it.

mod backlog;
mod batch;
mod due;
mod flusher;
mod install;
mod keys;
mod shard;
mod shared_keyspace;
mod store;
mod usage;
mod view;
mod write_buffer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use nix::errno::Errno;
use thiserror::Error;

/// Shared bytes in the form that the trees keep, so that a flush copies nothing.
pub(crate) use lsm_tree::Slice;

pub(crate) use self::backlog::Backlog;
pub(crate) use self::batch::WriteBatch;
pub(crate) use self::install::{Derived, Installer};
pub(crate) use self::keys::{Index, joined};
pub(crate) use self::shard::ShardRecords;
#[cfg(feature = "testing")]
pub(crate) use self::store::MemoryEngine;
pub(crate) use self::store::{Probe, StoreStats};
pub(crate) use self::usage::{Share, Tally};
pub(crate) use self::view::{Chunk, Cursor, RecordsView};

use self::flusher::{FlushSignal, Flusher, Shards};
use self::shard::Shard;
use self::store::{Compactor, Directory, Format, Store, Tree, Tuning};
use crate::codec::CodecError;
use crate::error::StartError;
use crate::runtime::memory::MemoryShare;
use crate::storage::failed;
use crate::types::ShardId;

/// The records of all shards of a node. Clones share them; dropping the last closes the store.
#[derive(Clone)]
pub(crate) struct Records {
    store: Store,
    shards: Shards,
    signal: Arc<FlushSignal>,
    /// Dropped before the flusher, which must not wait for compaction once the store closes.
    _compactor: Option<Arc<Compactor>>,
    flusher: Arc<Flusher>,
}

/// A failed read or write. Except after `Chunk`, `Replaced` and `NoSpace`, the replica must stop.
#[derive(Debug, Error)]
pub(crate) enum RecordsError {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] lsm_tree::Error),
    /// A stored tree cannot be opened.
    #[error("{}: {source}", path.display())]
    Open { path: PathBuf, source: Box<Self> },
    /// A file fails verification.
    #[error("{0}")]
    Corrupt(&'static str),
    /// An earlier flush or compaction failed for this reason.
    #[error("{0}")]
    Failed(String),
    /// The store is closed, or could not write earlier changes.
    #[error("the record store no longer accepts writes")]
    Stopped,
    /// A stored value cannot be decoded.
    #[error("stored value: {0}")]
    Stored(#[source] CodecError),
    /// A snapshot chunk is corrupt or out of order.
    #[error("snapshot chunk: {0}")]
    Chunk(String),
    /// A snapshot was installed, or a newer one started, after this change began.
    #[error("the shard's records were replaced by a snapshot")]
    Replaced,
    /// A snapshot does not fit on the disk.
    #[error("not enough disk space for the snapshot; free up space or enlarge the volume")]
    NoSpace,
}

impl RecordsError {
    /// Whether stored data is lost or changed, as opposed to a shortage of memory, space or files.
    fn is_damage(&self) -> bool {
        match self {
            Self::Open { source, .. } => source.is_damage(),
            Self::Engine(lsm_tree::Error::Io(error)) => {
                is_missing_or_corrupt(error) || error.raw_os_error() == Some(Errno::EIO as i32)
            }
            other => matches!(other, Self::Engine(_) | Self::Corrupt(_)),
        }
    }
}

impl From<io::Error> for RecordsError {
    fn from(error: io::Error) -> Self {
        Self::Engine(error.into())
    }
}

impl Records {
    /// Opens the store in `dir`, creating or migrating it as needed. Blocks.
    ///
    /// # Errors
    /// `Damaged` for contents that no crash explains, `InUse`, `Io`.
    pub(crate) fn open(dir: &Path) -> Result<Self, StartError> {
        Self::open_with(dir, Tuning::default())
    }

    /// Like [`Records::open`], with a block cache of `cache_bytes` if that is set. A damaged shard
    /// looks empty, so the caller must check [`Records::take_damage`].
    pub(crate) fn open_for_node(dir: &Path, cache_bytes: Option<u64>) -> Result<Self, StartError> {
        let mut tuning = Tuning { skips_damaged_shards: true, ..Tuning::default() };
        tuning.cache_bytes =
            cache_bytes.unwrap_or(MemoryShare::BLOCK_CACHE.cap(tuning.cache_bytes));
        tuning.memtable_bytes = MemoryShare::MEMTABLE.cap(tuning.memtable_bytes);
        Self::open_with(dir, tuning)
    }

    fn open_with(dir: &Path, tuning: Tuning) -> Result<Self, StartError> {
        let (directory, format) = Directory::open(dir)?;
        let directory = Arc::new(directory);
        let (store, compactor) =
            Store::open(directory.clone(), tuning).map_err(failed("start compaction of", dir))?;
        let trees = match format {
            Format::Fjall => shared_keyspace::migrate(&directory, &store)?,
            Format::Trees => store.recover().map_err(|error| start_error(dir, error))?,
        };
        shared_keyspace::remove(dir).map_err(failed("remove the migrated files in", dir))?;
        Self::start(store, trees, Some(compactor), Flusher::start)
            .map_err(|error| start_error(dir, error))
    }

    /// Opens an in-memory store whose flusher is a task.
    #[cfg(feature = "testing")]
    pub(crate) fn simulated(engine: MemoryEngine) -> Result<Self, StartError> {
        let store = Store::in_memory(engine);
        let flusher = |shards, signal| Ok(Flusher::start_task(shards, signal));
        let records = store.recover().and_then(|trees| Self::start(store, trees, None, flusher));
        records.map_err(|error| start_error(Path::new("memory"), error))
    }

    fn start(
        store: Store,
        trees: Vec<Tree>,
        compactor: Option<Compactor>,
        start_flusher: impl FnOnce(Shards, Arc<FlushSignal>) -> io::Result<Flusher>,
    ) -> Result<Self, RecordsError> {
        let signal = Arc::default();
        let mut generations: BTreeMap<ShardId, Vec<Tree>> = BTreeMap::new();
        for tree in trees {
            generations.entry(tree.id().shard).or_default().push(tree);
        }
        let mut shards = BTreeMap::new();
        for (id, trees) in generations {
            shards.insert(id, Arc::new(Shard::recover(&store, id, &signal, trees)?));
        }
        let shards = Arc::new(Mutex::new(shards));
        let flusher = Arc::new(start_flusher(Arc::clone(&shards), Arc::clone(&signal))?);
        Ok(Self { store, shards, signal, _compactor: compactor.map(Arc::new), flusher })
    }

    /// The records of one shard.
    pub(crate) fn shard(&self, shard: ShardId) -> ShardRecords {
        let mut shards = self.shards.lock().expect("no holder panics");
        let new = || Arc::new(Shard::empty(&self.store, shard, &self.signal));
        ShardRecords::new(shards.entry(shard).or_insert_with(new).clone())
    }

    /// Sets [`ShardRecords::tracks_changes`]. Call before any replica starts.
    pub(crate) fn set_tracks_changes(&self, tracks: bool) {
        self.store.tracks_changes.store(tracks, Ordering::Relaxed);
    }

    /// The shards that were not opened because they are damaged. Each is reported once, and must
    /// not be written before [`Records::delete_damaged`].
    pub(crate) fn take_damage(&self) -> BTreeMap<ShardId, StartError> {
        self.store.disk().map(|engine| engine.take_damage()).unwrap_or_default()
    }

    /// Deletes the files of `shard` if it was not opened because they are damaged. Blocks.
    pub(crate) fn delete_damaged(&self, shard: ShardId) -> Result<(), StartError> {
        let deleted = self.store.disk().map_or(Ok(()), |engine| engine.delete_skipped(shard));
        deleted.map_err(failed("delete damaged records in", self.store.path()))
    }

    /// The usage of `group`, summed over the node's shards.
    pub(crate) fn tally(&self, group: &[u8]) -> Tally {
        self.store.sums.of(group)
    }

    /// The usage of all groups whose first byte `counts` selects, summed over the node's shards.
    pub(crate) fn tally_over(&self, counts: impl Fn(&[u8]) -> bool) -> Tally {
        self.store.sums.over(counts)
    }

    /// The usage of each group, summed over the node's shards, in no order.
    pub(crate) fn tallies(&self) -> impl Iterator<Item = (Slice, Tally)> {
        self.store.sums.all().into_iter()
    }

    /// Sets whether the disk is so short of space that even a little garbage is compacted.
    pub(crate) fn set_short(&self, is_short: bool) {
        if let Some(engine) = self.store.disk() {
            engine.set_short(is_short);
        }
    }

    /// Disk use and compaction backlog. Does not block.
    pub(crate) fn stats(&self) -> StoreStats {
        self.store.stats()
    }

    /// Resolves when the store can no longer write. The node must then stop.
    pub(crate) async fn failed(&self) -> Arc<RecordsError> {
        self.flusher.failed().await
    }

    /// Deletes one obsolete generation that has no readers. Returns whether there was one. Blocks.
    pub(crate) fn sweep(&self) -> Result<bool, RecordsError> {
        let shards: Vec<_> =
            self.shards.lock().expect("no holder panics").values().cloned().collect();
        for shard in shards {
            if shard.sweep()? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn start_error(dir: &Path, error: RecordsError) -> StartError {
    match error {
        RecordsError::Open { path, source } => start_error(&path, *source),
        RecordsError::Engine(lsm_tree::Error::Io(source)) if is_missing_or_corrupt(&source) => {
            damaged(dir, &format!("a file is missing, truncated or corrupt ({source})"))
        }
        RecordsError::Engine(lsm_tree::Error::Io(source)) => failed("access records", dir)(source),
        other => damaged(dir, &other),
    }
}

fn is_missing_or_corrupt(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};

    // `InvalidInput` is a failed seek to the trailer of a file that is too short.
    matches!(error.kind(), InvalidData | InvalidInput | NotFound | UnexpectedEof)
}

fn damaged(path: &Path, what: &dyn std::fmt::Display) -> StartError {
    StartError::Damaged { file: path.to_path_buf(), offset: 0, what: what.to_string() }
}

#[cfg(test)]
mod tests;
