//! The records of one shard: reads, commits, and the switch between generations.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use lsm_tree::Slice;
use tokio::sync::Notify;

use super::backlog::{Backlog, BacklogCounter};
use super::due::{DueFloor, Place};
use super::flusher::FlushSignal;
use super::keys::{self, Index, Kind};
use super::store::{Batch, Probe, Tree, TreeId};
use super::usage::{self, Shifts, Tallies, Tally};
use super::view::RecordsView;
use super::write_buffer::{Change, WriteBuffer};
use super::{Installer, RecordsError, Store, WriteBatch};
use crate::runtime::priority::in_background;
use crate::types::ShardId;

/// The write buffer size that triggers an early flush.
const BUFFER_LARGE: usize = 256 << 10;

/// The write buffer size above which [`ShardRecords::wait_for_capacity`] waits.
const BUFFER_MAX: usize = 1 << 20;

/// A shared handle to one shard's records. Reads may block on disk I/O; commits do not block.
#[derive(Clone)]
pub(crate) struct ShardRecords {
    shard: Arc<Shard>,
}

/// The state behind [`ShardRecords`].
pub(super) struct Shard {
    pub(super) store: Store,
    pub(super) id: ShardId,
    /// The current generation. Changes only while `generations` and `buffer` are locked.
    current: Mutex<Tree>,
    pub(super) generations: Mutex<Generations>,
    /// Held only briefly.
    buffer: Mutex<WriteBuffer>,
    /// Notified when a flush starts.
    flushed: Notify,
    signal: Arc<FlushSignal>,
    pub(super) due: DueFloor,
    /// Changes only while `buffer` is locked.
    tallies: Tallies,
    /// Changes only while `buffer` is locked.
    backlog: Mutex<BacklogCounter>,
    /// Generations that were replaced or abandoned, waiting to be deleted.
    obsolete: Mutex<Vec<Tree>>,
}

/// Allocates generation numbers. Locked while the current tree is written to or replaced.
pub(super) struct Generations {
    /// The highest number in use. Only this generation can still be installed.
    pub(super) newest: u32,
}

/// The result of an index scan.
struct Entries {
    /// Time and name, earliest first.
    entries: Vec<(u64, Vec<u8>)>,
    /// The earliest place seen in the tree, even if its entry was not returned.
    earliest_stored: Option<Place>,
    /// A lower bound on the due times in the write buffer.
    earliest_buffered: Option<u64>,
}

impl ShardRecords {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        Self { shard }
    }

    /// Reads the record of `name`. Sees every committed batch, and possibly one being committed.
    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Bytes>, RecordsError> {
        if let Probe::Known(record) = self.probe(name) {
            return Ok(record.map(Bytes::from_owner));
        }
        // A record from a table is a view of its whole block. A backup keeps thousands of records,
        // each of which may have read a block of its own, at thirty times its size.
        let found = self.shard.current().get(&keys::record(name))?;
        Ok(found.as_deref().map(Bytes::copy_from_slice))
    }

    /// Like [`ShardRecords::get`], but never blocks.
    pub(crate) fn probe(&self, name: &[u8]) -> Probe<Slice> {
        keys::with_record(name, |key| {
            let buffered = self.shard.buffer().record(key);
            buffered.map_or_else(|| self.shard.current().probe(key), Probe::Known)
        })
    }

    /// Whether the shard certainly has no record of this name. Never blocks.
    pub(crate) fn lacks(&self, name: &[u8]) -> bool {
        keys::with_record(name, |key| {
            let buffered = self.shard.buffer().record(key);
            buffered.map_or_else(|| self.shard.current().lacks(key), |record| record.is_none())
        })
    }

    /// Finishes a [`ShardRecords::probe`] that needs the disk, on the blocking pool.
    pub(crate) async fn read_from_disk(&self, name: &[u8]) -> Result<Option<Slice>, RecordsError> {
        let (tree, key) = (self.shard.current(), keys::record(name));
        let found = self.shard.store.reads.run(move || tree.get(&key)).await;
        found.ok_or(RecordsError::Stopped)?
    }

    /// The owner's most recently committed metadata.
    pub(crate) fn meta(&self) -> Result<Option<Bytes>, RecordsError> {
        if let Some(meta) = self.shard.buffer().meta() {
            return Ok(Some(meta));
        }
        Ok(self.shard.current().get(keys::META)?.map(Bytes::from_owner))
    }

    /// The directory of the record store.
    pub(crate) fn store_path(&self) -> &Path {
        self.shard.store.path()
    }

    /// Whether the owner should keep a log of its changes.
    pub(crate) fn tracks_changes(&self) -> bool {
        self.shard.store.tracks_changes.load(Ordering::Relaxed)
    }

    /// The usage of `group` in this shard.
    pub(crate) fn tally(&self, group: &[u8]) -> Tally {
        self.shard.tallies.of(group)
    }

    /// The approximate size of all records in this shard.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.shard.tallies.total_bytes()
    }

    /// A summary of the indeterminate records. Does not block.
    pub(crate) fn backlog(&self) -> Backlog {
        self.shard.backlog().backlog()
    }

    /// Simulates a slow disk by blocking writes to the tree until the guard is dropped.
    #[cfg(test)]
    pub(crate) fn hold_up(&self) -> impl Drop + '_ {
        self.shard.generations()
    }

    /// Starts a write batch.
    pub(crate) fn batch(&self) -> WriteBatch {
        WriteBatch::new(self.shard.clone())
    }

    /// Returns up to `limit` `(time, name)` entries due at or before `until_ms`, earliest first.
    pub(crate) fn due(
        &self,
        until_ms: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, RecordsError> {
        let shard = &self.shard;
        shard.due.search(|from| {
            let found = shard.entries(Index::Due, (from.0, &from.1), until_ms, limit)?;
            let buffered = found.earliest_buffered.map(|time_ms| (time_ms, Vec::new()));
            let earliest = found.earliest_stored.into_iter().chain(buffered).min();
            Ok((found.entries, earliest.unwrap_or_else(|| from.max((until_ms, Vec::new())))))
        })
    }

    /// Returns up to `limit` `(time, name)` entries of indeterminate records that follow `after`,
    /// oldest first.
    pub(crate) fn list_indeterminate(
        &self,
        after: Option<(u64, &[u8])>,
        limit: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, RecordsError> {
        self.entries_after(Index::Indeterminate, after, limit)
    }

    /// Returns up to `limit` `(time, name)` entries of `index` that follow `after`.
    pub(crate) fn entries_after(
        &self,
        index: Index,
        after: Option<(u64, &[u8])>,
        limit: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, RecordsError> {
        // Appending a zero byte gives a name's immediate successor.
        let next = after.map(|(time_ms, name)| (time_ms, [name, &[0]].concat()));
        let from = next.as_ref().map_or((0, &[][..]), |(time_ms, name)| (*time_ms, name));
        Ok(self.shard.entries(index, from, u64::MAX, limit)?.entries)
    }

    /// Returns up to `limit` names after `after` that `index` has under `value`.
    pub(crate) fn names_at(
        &self,
        index: Index,
        value: u64,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, RecordsError> {
        let from = after.map(|name| [name, &[0]].concat()).unwrap_or_default();
        let found = self.shard.entries(index, (value, &from), value, limit)?;
        Ok(found.entries.into_iter().map(|(_, name)| name).collect())
    }

    /// Waits until the write buffer has capacity or has failed.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            // Register before checking, so that a concurrent flush is not missed.
            let flushed = self.shard.flushed.notified();
            {
                let buffer = self.shard.buffer();
                if buffer.bytes() <= BUFFER_MAX || buffer.failed() {
                    return;
                }
            }
            flushed.await;
        }
    }

    /// Moves the write buffer to the tree.
    #[cfg(test)]
    pub(super) fn flush(&self) -> Result<(), RecordsError> {
        self.shard.flush()
    }

    /// Makes every committed batch of this shard durable, at a low priority. Blocks.
    ///
    /// # Errors
    /// An error leaves the state on disk unknown, so the store accepts no further writes.
    pub(crate) fn sync(&self) -> Result<(), RecordsError> {
        self.shard.flush()?;
        let tree = self.shard.current();
        // A simulation has no disk, and only one thread.
        if self.shard.store.disk().is_some() { in_background(|| tree.sync()) } else { tree.sync() }
    }

    /// Changes whenever a snapshot replaces the records, or their replica is dropped.
    pub(crate) fn generation(&self) -> u32 {
        self.shard.generation()
    }

    /// Starts to remove from the files what the committed batches have replaced or deleted. Blocks.
    pub(crate) fn begin_wipe(&self) -> Result<(), RecordsError> {
        self.shard.flush()?;
        self.shard.current().begin_wipe();
        Ok(())
    }

    /// Whether the last wipe of this generation has finished, and no other is on disk. Blocks.
    pub(crate) fn is_wiped(&self) -> bool {
        self.shard.current().is_wiped()
    }

    /// Takes a point-in-time view, which pins the files it reads until it is dropped. Blocks.
    pub(crate) fn view(&self) -> Result<RecordsView, RecordsError> {
        self.view_after(None)
    }

    /// Like [`ShardRecords::view`], without the records up to the name `after`.
    pub(crate) fn view_after(&self, after: Option<&[u8]>) -> Result<RecordsView, RecordsError> {
        self.shard.flush()?;
        let _no_writes = self.shard.generations();
        RecordsView::new(self.shard.current(), self.live_bytes(), after)
    }

    /// Starts installing a snapshot, superseding any installation in progress.
    pub(crate) fn begin_install(&self) -> Result<Installer, RecordsError> {
        Ok(Installer::new(self.shard.clone()))
    }
}

impl Shard {
    /// A shard with no stored data.
    pub(super) fn empty(store: &Store, id: ShardId, signal: &Arc<FlushSignal>) -> Self {
        Self {
            store: store.clone(),
            id,
            current: Mutex::new(store.new_tree(TreeId { shard: id, generation: 0 })),
            generations: Mutex::new(Generations { newest: 0 }),
            buffer: Mutex::default(),
            flushed: Notify::new(),
            signal: signal.clone(),
            due: DueFloor::new(),
            tallies: Tallies::none(store.sums.clone()),
            backlog: Mutex::default(),
            obsolete: Mutex::default(),
        }
    }

    /// Recovers a shard from its stored generations. The newest complete one becomes current.
    pub(super) fn recover(
        store: &Store,
        id: ShardId,
        signal: &Arc<FlushSignal>,
        mut trees: Vec<Tree>,
    ) -> Result<Self, RecordsError> {
        trees.sort_unstable_by_key(|tree| tree.id());
        let shard = Self::empty(store, id, signal);
        for tree in trees {
            let mut generations = shard.generations();
            generations.newest = tree.id().generation;
            if generations.newest == 0 || tree.get(keys::META)?.is_some() {
                let tallies = usage::read(&tree)?;
                let backlog = BacklogCounter::read(&tree)?;
                shard.replace(&generations, tree, tallies, backlog);
            } else {
                shard.discard(tree);
            }
        }
        Ok(shard)
    }

    pub(super) fn current(&self) -> Tree {
        self.current.lock().expect("no holder panics").clone()
    }

    pub(super) fn generation(&self) -> u32 {
        self.current().id().generation
    }

    pub(super) fn generations(&self) -> MutexGuard<'_, Generations> {
        self.generations.lock().expect("no holder panics")
    }

    fn buffer(&self) -> MutexGuard<'_, WriteBuffer> {
        self.buffer.lock().expect("no holder panics")
    }

    fn backlog(&self) -> MutexGuard<'_, BacklogCounter> {
        self.backlog.lock().expect("no holder panics")
    }

    /// Buffers a batch, provided that `generation` is still current.
    pub(super) fn commit(
        &self,
        generation: u32,
        changes: Vec<Change>,
        tallies: Shifts,
    ) -> Result<(), RecordsError> {
        let large = {
            let mut buffer = self.buffer();
            if buffer.failed() {
                return Err(RecordsError::Stopped);
            }
            if generation != self.generation() {
                return Err(RecordsError::Replaced);
            }
            self.backlog().apply(&changes);
            buffer.add(changes);
            let tallies = self.tallies.shift(tallies);
            buffer.add(tallies.into_iter().map(|(group, tally)| Change::Tally(group, tally)));
            buffer.bytes() > BUFFER_LARGE
        };
        if large {
            self.signal.hurry();
        }
        Ok(())
    }

    /// Rejects all further commits and wakes the tasks that are waiting for capacity.
    pub(super) fn give_up(&self) {
        self.buffer().fail();
        self.flushed.notify_waiters();
    }

    /// Scans up to `limit` index entries, from `from` through `until_ms`.
    fn entries(
        &self,
        index: Index,
        from: (u64, &[u8]),
        until_ms: u64,
        limit: usize,
    ) -> Result<Entries, RecordsError> {
        let tree = self.current();
        // Read the buffer first, so that a concurrently flushed entry is seen twice, not missed.
        let (buffer, earliest_buffered) = {
            let buffer = self.buffer();
            (buffer.entries(index, from, until_ms), buffer.earliest_due())
        };
        let added = buffer.iter().filter(|(_, there)| **there).take(limit);
        let added = added.filter_map(|(key, _)| keys::index_parts(key));
        let mut entries: Vec<_> = added.map(|(time_ms, name)| (time_ms, name.to_vec())).collect();
        let start = keys::index(index, from.0, from.1).to_vec();
        let end = match until_ms.checked_add(1) {
            // The next live term may lie behind the tombstones of every record that has expired.
            Some(next) if index == Index::Term => keys::index(index, next, &[]).to_vec(),
            _ => Kind::Index(index).range().end,
        };
        let (mut stored, mut earliest_stored) = (0, None);
        for entry in tree.range(start..end) {
            let (key, _) = entry?;
            let Some((time_ms, name)) = keys::index_parts(&key) else { continue };
            if buffer.contains_key(&key) {
                continue;
            }
            earliest_stored.get_or_insert_with(|| (time_ms, name.to_vec()));
            if time_ms > until_ms || stored == limit {
                break;
            }
            stored += 1;
            entries.push((time_ms, name.to_vec()));
        }
        entries.sort_unstable();
        entries.truncate(limit);
        Ok(Entries { entries, earliest_stored, earliest_buffered })
    }

    /// Whether the write buffer needs an early flush.
    pub(super) fn is_large(&self) -> bool {
        self.buffer().bytes() > BUFFER_LARGE
    }

    /// Moves the write buffer to the tree as one batch. Blocks under back-pressure.
    pub(super) fn flush(&self) -> Result<(), RecordsError> {
        self.flush_changes().inspect_err(|_| self.give_up())
    }

    fn flush_changes(&self) -> Result<(), RecordsError> {
        self.store.check()?;
        let _generations = self.generations();
        let (changes, live_bytes) = {
            let mut buffer = self.buffer();
            if buffer.failed() {
                return Err(RecordsError::Stopped);
            }
            (buffer.begin_flush(), self.tallies.total_bytes())
        };
        self.flushed.notify_waiters();
        let Some(changes) = changes else { return Ok(()) };
        let (tree, mut batch) = (self.current(), Batch::default());
        changes.write(&mut batch);
        tree.commit(batch)?;
        tree.set_live_bytes(live_bytes);
        self.buffer().end_flush();
        Ok(())
    }

    /// Makes every committed batch durable.
    pub(super) fn sync(&self) -> Result<(), RecordsError> {
        self.flush()?;
        self.current().sync()
    }

    /// Makes `tree`, whose usage is `tallies`, the current generation.
    pub(super) fn replace(
        &self,
        _: &Generations,
        tree: Tree,
        tallies: usage::ByGroup,
        backlog: BacklogCounter,
    ) {
        let mut buffer = self.buffer();
        buffer.clear();
        self.tallies.replace(tallies);
        *self.backlog() = backlog;
        tree.set_live_bytes(self.tallies.total_bytes());
        let replaced =
            std::mem::replace(&mut *self.current.lock().expect("no holder panics"), tree);
        drop(buffer);
        // During recovery, the stored generation 0 replaces the empty placeholder with its id.
        if replaced.id().generation != self.generation() {
            self.discard(replaced);
        }
        self.due.reset();
    }

    /// Schedules a generation for deletion.
    pub(super) fn discard(&self, tree: Tree) {
        self.obsolete.lock().expect("no holder panics").push(tree);
    }

    /// Deletes one obsolete generation that has no readers. Returns whether there was one.
    pub(super) fn sweep(&self) -> Result<bool, RecordsError> {
        let mut obsolete = self.obsolete.lock().expect("no holder panics");
        let unused = obsolete.iter().position(|tree| Arc::strong_count(tree) == 1);
        let Some(tree) = unused.map(|index| obsolete.swap_remove(index)) else { return Ok(false) };
        drop(obsolete);
        tree.delete().map(|()| true)
    }
}
