//! Ordered key-value trees, on disk or, for simulation, in memory.

mod compactor;
mod directory;
mod engine;
mod evacuation;
mod full_compaction;
#[cfg(feature = "testing")]
mod memory;
mod resident;
mod scrubber;
mod tree;
mod tuning;
mod verify;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub(super) use lsm_tree::Slice;

pub(super) use self::compactor::Compactor;
pub(super) use self::directory::{Directory, Format};
pub(crate) use self::engine::StoreStats;
#[cfg(feature = "testing")]
pub(crate) use self::memory::MemoryEngine;
pub(super) use self::tuning::Tuning;
pub(super) use self::verify::verify_trees;

use self::engine::DiskEngine;
use super::RecordsError;
use super::usage::Sums;
use crate::runtime::batcher::Batcher;
use crate::types::ShardId;

/// Keys and values in key order.
pub(super) type Items = Box<dyn Iterator<Item = Result<(Slice, Slice), RecordsError>> + Send>;

/// A shared handle to a tree.
pub(super) type Tree = Arc<dyn KeyValueTree>;

/// Identifies a tree. A shard starts at generation 0, and each received snapshot gets a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TreeId {
    pub(super) shard: ShardId,
    pub(super) generation: u32,
}

/// The result of a lookup that uses only memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Probe<T> {
    /// The latest value, or `None` if the key is certainly absent.
    Known(Option<T>),
    NeedsDisk,
}

/// One generation of a shard's data. Any method but `id`, `probe`, `lacks` and `set_live_bytes` may
/// block.
pub(super) trait KeyValueTree: Send + Sync {
    fn id(&self) -> TreeId;

    /// The latest value of `key`, possibly from a batch that is still being committed.
    fn get(&self, key: &[u8]) -> Result<Option<Slice>, RecordsError>;

    /// Like `get`, without disk I/O.
    fn probe(&self, key: &[u8]) -> Probe<Slice>;

    /// Whether `key` is certainly absent, without disk I/O. This holds for nearly every new key.
    fn lacks(&self, key: &[u8]) -> bool {
        matches!(self.probe(key), Probe::Known(None))
    }

    /// The contents of `range` after the last committed batch. Later batches are not visible.
    fn range(&self, range: Range<Vec<u8>>) -> Items;

    /// Applies a batch atomically. It is durable after the next sync at the latest.
    fn commit(&self, batch: Batch) -> Result<(), RecordsError>;

    /// Makes every committed batch durable.
    fn sync(&self) -> Result<(), RecordsError>;

    /// Reports the approximate size of the live data, from which the tree estimates its garbage.
    fn set_live_bytes(&self, bytes: u64);

    /// Starts to remove from the files every value that has been replaced or deleted by now.
    fn begin_wipe(&self) {}

    /// Whether that has finished, and the shard has no files besides this tree's.
    fn is_wiped(&self) -> bool {
        true
    }

    /// Deletes the tree. The caller must hold the only handle.
    fn delete(&self) -> Result<(), RecordsError>;
}

/// The trees of a node. Clones share them.
#[derive(Clone)]
pub(super) struct Store {
    engine: Engine,
    /// Usage summed over all shards.
    pub(super) sums: Sums,
    /// Point reads for async callers.
    pub(super) reads: Arc<Batcher<Result<Option<Slice>, RecordsError>>>,
    /// Whether the owners of the shards keep a log of their changes.
    pub(super) tracks_changes: Arc<AtomicBool>,
}

#[derive(Clone)]
enum Engine {
    Disk(Arc<DiskEngine>),
    #[cfg(feature = "testing")]
    Memory(MemoryEngine),
}

/// Changes to one tree that are committed together. Each key appears at most once.
#[derive(Clone, Default)]
pub(super) struct Batch {
    changes: Vec<(Slice, Option<Slice>)>,
}

impl Batch {
    pub(super) fn insert(&mut self, key: impl Into<Slice>, value: impl Into<Slice>) {
        self.changes.push((key.into(), Some(value.into())));
    }

    pub(super) fn remove(&mut self, key: impl Into<Slice>) {
        self.changes.push((key.into(), None));
    }
}

impl Store {
    fn new(engine: Engine) -> Self {
        Self {
            engine,
            sums: Sums::default(),
            reads: Arc::default(),
            tracks_changes: Arc::default(),
        }
    }

    /// Creates a store on `directory` and starts its background threads.
    pub(super) fn open(directory: Arc<Directory>, tuning: Tuning) -> io::Result<(Self, Compactor)> {
        let engine = Arc::new(DiskEngine::new(directory, tuning));
        let compactor = Compactor::start(&engine)?;
        Ok((Self::new(Engine::Disk(engine)), compactor))
    }

    #[cfg(feature = "testing")]
    pub(super) fn in_memory(engine: MemoryEngine) -> Self {
        Self::new(Engine::Memory(engine))
    }

    /// Opens all stored trees. Called once, at startup.
    pub(super) fn recover(&self) -> Result<Vec<Tree>, RecordsError> {
        match &self.engine {
            Engine::Disk(engine) => engine.recover(),
            #[cfg(feature = "testing")]
            Engine::Memory(engine) => Ok(engine.trees()),
        }
    }

    /// Returns an empty tree under an unused id. Nothing is written before its first commit.
    pub(super) fn new_tree(&self, id: TreeId) -> Tree {
        match &self.engine {
            Engine::Disk(engine) => engine.new_tree(id),
            #[cfg(feature = "testing")]
            Engine::Memory(engine) => engine.tree(id),
        }
    }

    /// Fails if a flush or compaction has failed, or damage was found.
    pub(super) fn check(&self) -> Result<(), RecordsError> {
        self.disk().map_or(Ok(()), DiskEngine::check)
    }

    /// Whether a write of `bytes` fits on the disk.
    pub(super) fn has_space(&self, bytes: u64) -> bool {
        self.disk().is_none_or(|engine| engine.has_space(bytes))
    }

    pub(super) fn stats(&self) -> StoreStats {
        self.disk().map(DiskEngine::stats).unwrap_or_default()
    }

    /// The store's directory.
    pub(super) fn path(&self) -> &Path {
        self.disk().map_or(Path::new("memory"), |engine| engine.directory.path())
    }

    pub(super) fn disk(&self) -> Option<&DiskEngine> {
        match &self.engine {
            Engine::Disk(engine) => Some(engine),
            #[cfg(feature = "testing")]
            Engine::Memory(_) => None,
        }
    }
}
