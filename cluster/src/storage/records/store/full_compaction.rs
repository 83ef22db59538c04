//! Rewrites a whole tree, to free space or to remove erased values from its files.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use lsm_tree::compaction::PullDown;
use lsm_tree::file::{BLOBS_FOLDER, TABLES_FOLDER};
use lsm_tree::{AbstractTree, AnyTree};

use super::KeyValueTree;
use super::engine::DiskEngine;
use super::tree::{DiskTree, NO_HISTORY, Wiped, sync_blob_names};
use super::tuning::Thresholds;
use crate::storage::records::RecordsError;

/// The caller must have marked the tree busy.
pub(super) fn run(engine: &DiskEngine, tree: &DiskTree, lsm: &AnyTree) -> Result<(), RecordsError> {
    tree.allow_backlog();
    let before = *tree.state();
    // The deletions that made the garbage may still be in the memtable.
    tree.flush(lsm)?;
    let mut remains = if before.wants_wipe() { files_on_disk(lsm)? } else { BTreeSet::new() };
    let pass = || merge_all(tree, lsm, engine.tuning.table_bytes);

    // The first pass finds out which blobs are garbage; the second rewrites their files.
    pass()?;
    let stale = stale_blob_files(lsm);
    for file in lsm.current_version().blob_files.iter() {
        if !stale.contains(&file.id()) {
            remains.remove(file.path());
        }
    }
    let is_thorough = before.wants_wipe() || engine.is_short();
    if !stale.is_empty() {
        if is_thorough {
            tree.evacuator.plan(lsm, stale.clone());
        }
        pass()?;
    }
    if before.wants_wipe() {
        *tree.wiped() = Wiped { request: before.wipes_requested, remains };
    }

    let mut state = tree.state();
    state.wipes_done = before.wipes_requested;
    // Records deleted during the compaction are garbage for the next one, not overhead.
    let live = before.live_bytes.max(state.live_bytes);
    state.overhead_bytes = live.map_or(0, |live| state.disk_bytes.saturating_sub(live));
    state.overhead_of = live.unwrap_or(0);
    (state.stuck, state.more_work, state.thresholds) = (false, false, Thresholds::default());
    let (shard, from, to) = (tree.id().shard.0, before.disk_bytes, state.disk_bytes);
    drop(state);
    tracing::debug!(shard, from, to, stuck = before.stuck, "full compaction finished");
    Ok(())
}

/// Merges all tables into the last level, and releases them.
fn merge_all(tree: &DiskTree, lsm: &AnyTree, table_bytes: u64) -> Result<(), RecordsError> {
    // The last holder deletes the files, which takes seconds for a large tree. That must not be a
    // flush, nor happen under the lock that flushes need.
    let input = lsm.current_version();
    lsm.major_compact(table_bytes, NO_HISTORY)?;
    sync_blob_names(lsm)?;
    if lsm.stale_blob_bytes() > 0 {
        // A blob file that a merge leaves without live values is dropped only by the next one.
        // These two levels are empty now, so merging them copies nothing.
        lsm.compact(Arc::new(PullDown(1, 2)), NO_HISTORY)?;
    }
    tree.refresh(lsm, &lsm.get_flush_lock());
    drop(input);
    Ok(())
}

/// The blob files that are known to hold garbage.
fn stale_blob_files(lsm: &AnyTree) -> BTreeSet<u64> {
    lsm.current_version().gc_stats().keys().copied().collect()
}

/// Unlike the manifest, the directory also has the replaced files that a reader still holds.
fn files_on_disk(lsm: &AnyTree) -> io::Result<BTreeSet<PathBuf>> {
    let _no_unfinished_files = lsm.get_flush_lock();
    let mut files = BTreeSet::new();
    for folder in [TABLES_FOLDER, BLOBS_FOLDER] {
        for entry in fs::read_dir(lsm.tree_config().path.join(folder))? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(|name| name.parse::<u64>().is_ok()) {
                files.insert(entry.path());
            }
        }
    }
    Ok(files)
}
