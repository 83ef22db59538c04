//! Turns the backup in an object store into a backup directory, and notes restores in the store.

use std::collections::{BTreeMap, HashSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use protocol::Timestamp;
use ring::digest::{SHA256, digest};

use super::index::{Index, Part, ShardLog, is_io};
use super::journal::Tails;
use super::{ObjectStore, probe, store_unusable};
use crate::backup::manifest::{Manifest, ShardEntry};
use crate::backup::{Backup, BackupError, unusable};
use crate::clock;
use crate::raft::Entries;
use crate::runtime::task;
use crate::types::ShardId;

const CONCURRENT_PARTS: usize = 4;

/// How often in a row a running cluster may replace what is being read or written.
const CONFLICTS_MAX: usize = 20;

/// How long a running cluster may take to notice another's index and to write its own: an
/// election, and two rounds of the continuous backup.
const WRITER_TIMEOUT: Duration = Duration::from_secs(7);
const WRITER_POLL: Duration = Duration::from_millis(500);

/// Verifies the backup in `store` and writes it to the empty directory `dir`. A restore of the
/// result records its epoch in the store. Blocks while it writes files.
///
/// # Errors
/// [`BackupError::Unusable`] if the backup is missing or damaged.
pub async fn download(store: Arc<dyn ObjectStore>, dir: &Path) -> Result<Backup, BackupError> {
    download_with_progress(store, dir, &|_, _| ()).await
}

/// Like [`download`], but calls `report` with the bytes that are done, and with those of all parts.
///
/// # Errors
/// As [`download`].
pub async fn download_with_progress(
    store: Arc<dyn ObjectStore>,
    dir: &Path,
    report: &(dyn Fn(u64, u64) + Sync),
) -> Result<Backup, BackupError> {
    let (mut number, mut index, mut metadata) = newest(&*store).await?;
    let mut backup = Backup::create(dir, &metadata.cluster, metadata.shard_count)?;
    // A shard may be newer than the metadata, but not older.
    let (mut files, mut conflicts, mut first) = (BTreeMap::new(), 0, metadata.clone());
    let (mut journal, mut tails) = (BTreeMap::new(), None::<Tails>);
    while let Some((&shard, log)) = index.shards.iter().find(|(id, _)| !files.contains_key(*id)) {
        let total = part_bytes(&index, |_| true);
        let before = part_bytes(&index, |id| files.contains_key(&id));
        let report = |bytes| report(before + bytes, total);

        let copied = async {
            let tails = match &mut tails {
                Some(tails) => tails,
                unread => unread.insert(index.journal.read(&*store, &mut journal).await?),
            };
            copy(&*store, &backup, ShardId(shard), log, tails.of(shard), report).await
        };
        let error = match copied.await {
            Ok(file) => {
                files.insert(shard, file);
                conflicts = 0;
                continue;
            }
            Err(error) if is_io(&error, ErrorKind::NotFound) && conflicts < CONFLICTS_MAX => error,
            Err(error) => return Err(error),
        };
        let before = number;
        (number, index, metadata) = newest(&*store).await?;
        (tails, conflicts) = (None, conflicts + 1);
        if number == before {
            return Err(error);
        }
        let layout = |it: &Manifest| (it.origin, it.naming(), it.shard_ids());
        if layout(&first) != layout(&metadata) {
            (files, first) = (BTreeMap::new(), metadata.clone());
        }
    }
    let mut annex = metadata.annex;
    annex.audit = files.remove(&ShardId::META.0).filter(|file| file.records > 0);
    let (at, restored, constants) = (index.at, index.restored, metadata.constants);
    backup.keep(Manifest {
        at,
        restored,
        shards: files,
        constants,
        annex,
        databases: metadata.databases,
        ..first
    })?;
    backup.source = Some(store);
    Ok(backup)
}

fn part_bytes(index: &Index, includes: impl Fn(u16) -> bool) -> u64 {
    let logs = index.shards.iter().filter(|(id, _)| includes(**id));
    logs.flat_map(|(_, log)| &log.parts).map(|part| part.bytes).sum()
}

async fn newest(store: &dyn ObjectStore) -> Result<(u64, Index, Manifest), BackupError> {
    Index::newest(store).await?.ok_or_else(|| store_unusable(store, "there is no backup here"))
}

/// Writes the newest version of each record to a shard file.
async fn copy(
    store: &dyn ObjectStore,
    backup: &Backup,
    shard: ShardId,
    log: &ShardLog,
    tail: Entries,
    report: impl Fn(u64),
) -> Result<ShardEntry, BackupError> {
    let incomplete = || store_unusable(store, format!("shard {shard} is incomplete"));
    let complete = log.complete.clone().ok_or_else(incomplete)?;
    let parts = Vec::from_iter(log.parts.iter().rev().map(|part| part.entries(store)));
    let mut parts = stream::iter(parts).buffered(CONCURRENT_PARTS);

    let mut file = backup.write(shard)?;
    let mut seen = HashSet::new();
    let mut unwritten = unseen(tail, &mut seen);
    let mut done = 0;
    for part in log.parts.iter().rev() {
        // One part is hashed and written while the next is decoded.
        let write = task::blocking(move || file.add_entries(unwritten).map(|()| file));
        let read = async {
            let entries = parts.next().await.ok_or_else(incomplete)?;
            entries.map(|entries| unseen(entries, &mut seen))
        };
        let (written, next) = join(write, read).await;
        file = written.map_err(|error| unusable(&backup.dir, error.to_string()))??;
        unwritten = next?;

        done += part.bytes;
        report(done);
    }
    file.add_entries(unwritten)?;
    Ok(ShardEntry { extension: complete.extension, ..file.finish(complete.state)? })
}

/// The records of a part that nothing newer has replaced or removed.
fn unseen(entries: Entries, seen: &mut HashSet<[u8; 16]>) -> Vec<(Bytes, Bytes)> {
    let newest = entries.into_iter().rev().filter(|(name, _)| {
        seen.insert(*digest(&SHA256, name).as_ref().first_chunk().expect("it has 32 bytes"))
    });
    newest.filter_map(|(name, record)| Some((name, record?))).collect()
}

/// Whether an error shows that a stored object is lost or damaged.
pub(super) fn is_damage(error: &BackupError) -> bool {
    is_io(error, ErrorKind::NotFound) || matches!(error, BackupError::Unusable { .. })
}

/// Records that a restore of `backup` begins the first free epoch from `least` on, so that no other
/// one uses it. Returns it, and whether a cluster has written to the store since the download.
pub(in crate::backup) async fn note_restore(
    store: &dyn ObjectStore,
    backup: &Backup,
    least: u8,
) -> Result<(u8, bool), BackupError> {
    let next_epoch = |last: u8| Some(least.max(last.checked_add(1)?));
    let index = commit_copy(store, next_epoch).await?;
    Ok((index.restored, index.at != backup.at()))
}

/// Whether a cluster still backs up to `store`, whose backup was written at `known`.
///
/// An idle cluster writes only once a minute, but it answers another's index with its own in its
/// next round. This therefore commits a copy of the index, and watches for that answer.
pub(in crate::backup) async fn has_writer(
    store: &dyn ObjectStore,
    known: Timestamp,
) -> Result<bool, BackupError> {
    let mut index = newest(store).await?.1;
    if index.at == known {
        index = commit_copy(store, Some).await?;
    }

    let deadline = clock::now() + WRITER_TIMEOUT;
    while index.at == known && clock::now() < deadline {
        tokio::time::sleep(WRITER_POLL).await;
        index = newest(store).await?.1;
    }
    Ok(index.at != known)
}

/// Commits the newest index again, after passing the last restore's epoch through `epoch`.
async fn commit_copy(
    store: &dyn ObjectStore,
    epoch: impl Fn(u8) -> Option<u8>,
) -> Result<Index, BackupError> {
    probe(store).await?;
    for _ in 0..CONFLICTS_MAX {
        let (number, mut index, _) = newest(store).await?;
        index.restored = epoch(index.restored).ok_or(BackupError::Epochs)?;
        // The copy has a random name, which tells this index from that of a simultaneous restore.
        let replaced = index.metadata;
        index.metadata = Part::put(store, number, replaced.get(store).await?.into()).await?;

        // A cluster of any release may still write here. It must be able to read this index, or it
        // would not answer, and would pass for stopped.
        let encoded = index.encode_untagged().unwrap_or_else(|| {
            index.garbage.insert(replaced.name());
            index.encode()
        });
        if Index::commit(encoded, store, number + 1).await?.is_some() {
            return Ok(index);
        }
    }
    Err(store_unusable(store, "in use by another process"))
}
