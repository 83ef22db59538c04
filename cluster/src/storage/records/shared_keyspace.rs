//! Migration from store format 1, in which all shards shared one fjall keyspace.
//!
//! Its keys are those of [`keys`] with the shard (2 bytes) and generation (4 bytes) after the first
//! byte. The key `h`, shard holds a [`Head`].
//!
//! The current generation of each shard is copied to a tree. Replacing the `version` file commits
//! the migration; until then the old database is intact, and a restart begins again.

pub(super) mod journal;

use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use serde::{Deserialize, Serialize};

use super::store::{Batch, Directory, Store, Tree, TreeId, verify_trees};
use super::{damaged, keys, start_error, usage};
use crate::codec;
use crate::error::StartError;
use crate::storage::failed;
use crate::storage::space::FREE_MIN;
use crate::types::ShardId;

/// Bytes copied per batch.
const BATCH_BYTES: usize = 1 << 20;

/// Files of the old database that stay open. It is read in key order, so few are needed.
const OPEN_FILES: usize = 64;

/// The trees of the old database: its catalogue and its only keyspace.
const KEYSPACES: [&str; 2] = ["keyspaces/0", "keyspaces/1"];

/// A shard's current generation and its owner's metadata.
#[derive(Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) generation: u32,
    pub(super) meta: Bytes,
}

/// Copies the fjall database in `directory` into new trees of `store`, and returns them.
pub(super) fn migrate(directory: &Directory, store: &Store) -> Result<Vec<Tree>, StartError> {
    let dir = directory.path();
    // fjall deletes a keyspace that it cannot find whole, and starts it anew.
    verify_trees(&KEYSPACES.map(|tree| dir.join(tree)), u64::MAX)
        .map_err(|error| start_error(dir, error))?;
    journal::mend(dir)?;
    // Without workers, fjall neither flushes nor compacts the files that are being copied.
    let builder = Database::builder(dir).max_cached_files(Some(OPEN_FILES));
    let database = builder.worker_threads_unchecked(0).open().map_err(read_error(dir))?;
    let keyspace =
        database.keyspace("shards", KeyspaceCreateOptions::default).map_err(read_error(dir))?;
    let heads = keyspace.prefix(keys::META).map(fjall::Guard::into_inner);
    let heads = heads.collect::<Result<Vec<_>, _>>().map_err(read_error(dir))?;
    let bytes = keyspace.disk_space() + database.write_buffer_size();
    require_space(directory, bytes, heads.len())?;
    tracing::info!(bytes, "migrating the record store; older releases cannot open it afterwards");
    let mut trees = Vec::new();
    for (key, head) in heads {
        let shard = keys::name(&key).try_into().map_err(|_| damaged(dir, &"invalid shard key"))?;
        let shard = ShardId(u16::from_be_bytes(shard));
        let head =
            codec::decode(codec::RECORDS_HEAD, &head).map_err(|error| damaged(dir, &error))?;
        let tree = store.new_tree(TreeId { shard, generation: 0 });
        copy_shard(dir, &keyspace, &head, &tree)?;
        tracing::info!(shard = shard.0, "migrated shard");
        trees.push(tree);
    }
    drop((keyspace, database));
    directory.write_version().map_err(failed("write the version of", dir))?;
    Ok(trees)
}

/// Refuses to start a migration that would run out of disk space.
fn require_space(directory: &Directory, bytes: u64, groups: usize) -> Result<(), StartError> {
    // The copy, and a compaction of two shards. One of the groups is the metadata group.
    let shards = groups.saturating_sub(1).max(2) as u64;
    let required = bytes + 2 * bytes / shards + FREE_MIN;
    let result = directory.free_bytes().and_then(|free| {
        if free >= required {
            return Ok(());
        }
        let (required, free) = (required.div_ceil(1 << 20), free >> 20);
        let message = format!(
            "{required} MiB of free disk space are required and {free} MiB are available; \
             free up space or enlarge the volume"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    });
    result.map_err(failed("migrate", directory.path()))
}

fn copy_shard(dir: &Path, from: &Keyspace, head: &Head, to: &Tree) -> Result<(), StartError> {
    let write_error = |error| start_error(dir, error);
    let (mut batch, mut bytes, mut records) = (Batch::default(), 0, 0);
    for tag in [b"d", b"r", b"t", b"u"] {
        let (shard, generation) = (to.id().shard.0.to_be_bytes(), head.generation.to_be_bytes());
        let prefix = [&tag[..], &shard, &generation].concat();
        for item in from.prefix(&prefix) {
            let (key, value) = item.into_inner().map_err(read_error(dir))?;
            bytes += key.len() + value.len();
            records += u64::from(tag == b"r");
            // Copied, because a value shares its allocation with a whole block.
            batch.insert([tag, &key[prefix.len()..]].concat(), &value[..]);
            if bytes >= BATCH_BYTES {
                to.commit(std::mem::take(&mut batch)).map_err(write_error)?;
                bytes = 0;
            }
        }
    }
    batch.insert(keys::META, &head.meta[..]);
    to.commit(batch).and_then(|()| to.sync()).map_err(write_error)?;
    // Nothing else reveals a journal that is missing, or a batch that fjall skipped.
    let counted: u64 = usage::read(to).map_err(write_error)?.values().map(|it| it.records).sum();
    if records != counted {
        let shard = to.id().shard;
        let what = format!("shard {shard} has {records} of {counted} records; a journal is lost");
        return Err(damaged(dir, &what));
    }
    Ok(())
}

/// Removes what is left of a migrated database, if anything.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    for (_, path) in journal::list(dir)? {
        fs::remove_file(path)?;
    }
    [fs::remove_dir_all(dir.join("keyspaces")), fs::remove_file(dir.join("lock"))]
        .into_iter()
        .filter(|result| !matches!(result, Err(error) if error.kind() == io::ErrorKind::NotFound))
        .collect()
}

fn read_error(dir: &Path) -> impl FnOnce(fjall::Error) -> StartError {
    move |error| match error {
        fjall::Error::Locked => StartError::InUse { dir: dir.to_path_buf() },
        fjall::Error::Io(source) => start_error(dir, source.into()),
        fjall::Error::Storage(source) => start_error(dir, source.into()),
        other => damaged(dir, &other),
    }
}
