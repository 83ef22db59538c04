//! Atomic write batches.

use std::sync::Arc;

use lsm_tree::Slice;

use super::RecordsError;
use super::keys::{self, Index, NAME_BYTES_MAX};
use super::shard::Shard;
use super::usage::{Share, Shifts};
use super::write_buffer::Change;

/// Changes to one shard that commit atomically, even across a crash.
///
/// They are invisible until committed. The last change to a key wins.
#[must_use]
pub(crate) struct WriteBatch {
    shard: Arc<Shard>,
    generation: u32,
    changes: Vec<Change>,
    tallies: Shifts,
    /// The earliest time that this batch adds to the due index.
    due_ms: Option<u64>,
}

impl WriteBatch {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        let generation = shard.generation();
        Self { shard, generation, changes: Vec::new(), tallies: Shifts::default(), due_ms: None }
    }

    /// Reserves memory for `records` changes, each with a moved index entry, and the metadata.
    pub(crate) fn reserve(&mut self, records: usize) {
        self.changes.reserve(3 * records + 1);
    }

    /// Sets the record of `name`.
    ///
    /// # Panics
    /// If the name exceeds [`NAME_BYTES_MAX`] bytes. This applies to every method that takes a
    /// name.
    pub(crate) fn put(&mut self, name: &[u8], record: impl Into<Slice>) {
        self.changes.push(Change::Record(keys::record(checked(name)), Some(record.into())));
    }

    /// Removes the record of `name`.
    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.changes.push(Change::Record(keys::record(checked(name)), None));
    }

    /// Adds an index entry, which must not already exist.
    pub(crate) fn put_index(&mut self, index: Index, time_ms: u64, name: &[u8]) {
        let key = keys::index(index, time_ms, checked(name));
        self.changes.push(Change::Entry(index, time_ms, key, true));
        if index == Index::Due {
            self.due_ms = Some(self.due_ms.map_or(time_ms, |earliest| earliest.min(time_ms)));
        }
    }

    /// Removes an index entry.
    pub(crate) fn remove_index(&mut self, index: Index, time_ms: u64, name: &[u8]) {
        let key = keys::index(index, time_ms, checked(name));
        self.changes.push(Change::Entry(index, time_ms, key, false));
    }

    /// Updates the usage counters for a record whose usage changes from `before` to `after`.
    pub(crate) fn move_share(&mut self, before: Option<Share>, after: Option<Share>) {
        if before == after {
            return;
        }
        if let Some(share) = before {
            self.tallies.remove(share);
        }
        if let Some(share) = after {
            self.tallies.add(share);
        }
    }

    /// The names of the records that the batch sets or removes.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.changes.iter().filter_map(|change| match change {
            Change::Record(key, _) => Some(keys::name(key)),
            _ => None,
        })
    }

    /// Sets the owner's metadata.
    pub(crate) fn set_meta(&mut self, meta: Vec<u8>) {
        self.changes.push(Change::Meta(meta.into()));
    }

    /// Applies the changes without blocking. Call [`ShardRecords::sync`](super::ShardRecords::sync)
    /// to make them durable.
    ///
    /// # Errors
    /// `Replaced` if a snapshot was installed after the batch was created; nothing is changed.
    /// After any other error the shard rejects all commits.
    pub(crate) fn commit(self) -> Result<(), RecordsError> {
        self.shard.commit(self.generation, self.changes, self.tallies)?;
        if let Some(due_ms) = self.due_ms {
            self.shard.due.add(due_ms);
        }
        Ok(())
    }
}

fn checked(name: &[u8]) -> &[u8] {
    assert!(name.len() <= NAME_BYTES_MAX, "a name has at most {NAME_BYTES_MAX} bytes");
    name
}
