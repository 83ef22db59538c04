//! The files of the record store.
//!
//! | path | content |
//! | --- | --- |
//! | `version` | the store's format |
//! | `store.lock` | locked while the store is open |
//! | `shards/SHARD-GENERATION/` | one tree; see [`verify`](super::verify) |
//! | `shards/SHARD-GENERATION.tmp/` | a tree being created or deleted; removed at startup |

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::TreeId;
use crate::error::StartError;
use crate::storage::disk::{Disk, OsDisk};
use crate::storage::failed;
use crate::storage::records::{RecordsError, damaged};
use crate::types::ShardId;

/// fjall uses the same file name, so a release that expects format 1 refuses a newer store.
const VERSION_FILE: &str = "version";
const VERSION: &[u8] = b"oncegate record store 2\n";
const FJALL_VERSION: &[u8] = b"FJL\x03";

const TREES: &str = "shards";
const TEMPORARY: &str = "tmp";

/// The format in which a store was found.
pub(in crate::storage::records) enum Format {
    /// Format 1: one fjall database for all shards.
    Fjall,
    /// Format 2: one tree per shard generation.
    Trees,
}

/// A locked store directory.
pub(in crate::storage::records) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Locks `path`, and initializes it if it holds no store.
    pub(in crate::storage::records) fn open(path: &Path) -> Result<(Self, Format), StartError> {
        fs::create_dir_all(path).map_err(failed("create", path))?;
        let lock = File::create(path.join("store.lock")).map_err(failed("lock", path))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => StartError::InUse { dir: path.to_path_buf() },
            TryLockError::Error(error) => failed("lock", path)(error),
        })?;
        let directory = Self { path: path.to_path_buf(), _lock: lock };
        let format = directory.format()?;
        let trees = path.join(TREES);
        if matches!(format, Format::Fjall) && trees.exists() {
            // Left by an interrupted migration, which starts over.
            fs::remove_dir_all(&trees).map_err(failed("remove", &trees))?;
        }
        fs::create_dir_all(&trees).map_err(failed("create", &trees))?;
        sync(path).and_then(|()| sync(&path.join(".."))).map_err(failed("sync", path))?;
        Ok((directory, format))
    }

    fn format(&self) -> Result<Format, StartError> {
        let file = self.path.join(VERSION_FILE);
        let has_data = || [TREES, "keyspaces"].iter().any(|name| self.path.join(name).exists());
        match fs::read(&file) {
            Ok(bytes) if bytes == VERSION => Ok(Format::Trees),
            Ok(bytes) if bytes == FJALL_VERSION => Ok(Format::Fjall),
            Ok(_) => Err(damaged(&file, &"unknown format; a newer release may have written it")),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("read", &file)(error))
            }
            Err(_) if has_data() => Err(damaged(&file, &"the file is missing")),
            Err(_) => self.write_version().map(|()| Format::Trees).map_err(failed("write", &file)),
        }
    }

    /// Atomically marks the store as [`Format::Trees`].
    pub(in crate::storage::records) fn write_version(&self) -> io::Result<()> {
        let path = self.path.join(VERSION_FILE);
        let temporary = path.with_extension(TEMPORARY);
        let mut file = File::create(&temporary)?;
        file.write_all(VERSION)?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        sync(&self.path)
    }

    pub(in crate::storage::records) fn path(&self) -> &Path {
        &self.path
    }

    pub(in crate::storage::records) fn free_bytes(&self) -> io::Result<u64> {
        OsDisk.free_bytes(&self.path)
    }

    pub(super) fn tree_path(&self, id: TreeId) -> PathBuf {
        self.path.join(TREES).join(format!("{}-{}", id.shard.0, id.generation))
    }

    /// Lists the stored trees and removes temporary ones.
    pub(super) fn recover(&self) -> io::Result<Vec<TreeId>> {
        let mut trees = Vec::new();
        for entry in fs::read_dir(self.path.join(TREES))? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|extension| extension == TEMPORARY) {
                fs::remove_dir_all(entry.path())?;
            } else {
                trees.extend(entry.file_name().to_str().and_then(parse_tree_id));
            }
        }
        Ok(trees)
    }

    /// Whether the shard of `id` has files of another generation, even half deleted ones.
    pub(super) fn has_other_generations(&self, id: TreeId) -> io::Result<bool> {
        for entry in fs::read_dir(self.path.join(TREES))? {
            let path = entry?.path();
            let found = path.file_stem().and_then(|name| parse_tree_id(name.to_str()?));
            if found.is_some_and(|found| found.shard == id.shard && found != id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Atomically creates a tree's directory with the files that `initialize` writes.
    pub(super) fn create_tree(
        &self,
        id: TreeId,
        initialize: impl FnOnce(&Path) -> Result<(), RecordsError>,
    ) -> Result<(), RecordsError> {
        let path = self.tree_path(id);
        let temporary = path.with_extension(TEMPORARY);
        initialize(&temporary)?;
        sync(&temporary)?;
        fs::rename(temporary, path)?;
        Ok(sync(&self.path.join(TREES))?)
    }

    /// Atomically deletes a tree's directory.
    pub(super) fn delete_tree(&self, id: TreeId) -> io::Result<()> {
        let path = self.tree_path(id);
        let temporary = path.with_extension(TEMPORARY);
        fs::rename(path, &temporary)?;
        sync(&self.path.join(TREES))?;
        fs::remove_dir_all(temporary)
    }
}

fn parse_tree_id(name: &str) -> Option<TreeId> {
    let (shard, generation) = name.split_once('-')?;
    Some(TreeId { shard: ShardId(shard.parse().ok()?), generation: generation.parse().ok()? })
}

pub(super) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
