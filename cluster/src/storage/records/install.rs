//! Snapshot installation: builds a new tree, then switches the shard to it atomically.

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::Slice;

use super::backlog::BacklogCounter;
use super::keys::{self, Index, NAME_BYTES_MAX};
use super::shard::Shard;
use super::store::{Batch, Tree, TreeId};
use super::usage::{Share, Shifts};
use super::{Chunk, RecordsError};
use crate::codec::CodecError;
use crate::storage::space::FREE_MIN;

/// A snapshot being received. The shard's current tree stays readable and writable until
/// [`Installer::finish`]. An abort or crash leaves it intact, and the partial tree is deleted
/// later.
pub(crate) struct Installer {
    shard: Arc<Shard>,
    tree: Tree,
    /// The last name that was added.
    last: Option<Bytes>,
    /// Whether the last chunk was added.
    whole: bool,
    tallies: Shifts,
}

/// Index entries and usage derived from a record.
#[derive(Debug)]
pub(crate) struct Derived {
    /// The record's index entries, each with the name as it holds it.
    pub(crate) entries: Vec<(Index, u64, Slice)>,
    /// The record's contribution to its group's usage.
    pub(crate) share: Share,
}

impl Installer {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        let generation = {
            let mut generations = shard.generations();
            let generation = generations.newest.checked_add(1);
            let generation = generation.expect("no shard installs four billion snapshots");
            generations.newest = generation;
            generation
        };
        let tree = shard.store.new_tree(TreeId { shard: shard.id, generation });
        Self { shard, tree, last: None, whole: false, tallies: Shifts::default() }
    }

    /// Adds the next chunk. `derive` computes index entries and usage from a name and its record.
    ///
    /// # Errors
    /// `Chunk` if the chunk is out of order or has an invalid record; none of it is added.
    /// `Replaced` if a newer installation has started.
    pub(crate) fn add(
        &mut self,
        chunk: &Chunk,
        derive: impl Fn(&[u8], &[u8]) -> Result<Derived, CodecError>,
    ) -> Result<(), RecordsError> {
        if self.whole {
            return Err(RecordsError::Chunk("received after the final chunk".to_owned()));
        }
        let mut changes = Batch::default();
        let (mut last, mut shares) = (self.last.as_ref(), Vec::with_capacity(chunk.entries.len()));
        for (name, record) in &chunk.entries {
            if last.is_some_and(|last| last >= name) || name.len() > NAME_BYTES_MAX {
                return Err(RecordsError::Chunk("record names are out of order".to_owned()));
            }
            last = Some(name);
            let derived =
                derive(name, record).map_err(|error| RecordsError::Chunk(error.to_string()))?;
            shares.push(derived.share);
            for (index, time_ms, label) in derived.entries {
                let key = keys::index(index, time_ms, &label);
                changes.insert(key, []);
            }
            changes.insert(keys::record(name), &record[..]);
        }
        if self.shard.generations().newest != self.tree.id().generation {
            return Err(RecordsError::Replaced);
        }
        // Waiting for space would keep the partial copy, and starve the other shards.
        if !chunk.entries.is_empty() && !self.shard.store.has_space(FREE_MIN) {
            return Err(RecordsError::NoSpace);
        }
        self.tree.commit(changes)?;
        self.last = last.cloned();
        shares.into_iter().for_each(|share| self.tallies.add(share));
        self.whole = chunk.next.is_none();
        Ok(())
    }

    /// Atomically and durably replaces the shard's records and sets its metadata to `meta`.
    ///
    /// # Errors
    /// `Chunk` if the last chunk is missing, or `Replaced` if a newer installation has started;
    /// nothing is changed. After any other error it is unknown which generation is current on disk,
    /// and the shard rejects all commits.
    pub(crate) fn finish(mut self, meta: &[u8]) -> Result<(), RecordsError> {
        if !self.whole {
            return Err(RecordsError::Chunk("the final chunk is missing".to_owned()));
        }
        // Most of the writing happens here, before the lock holds up the flusher.
        self.tree.sync()?;
        let backlog = BacklogCounter::read(&self.tree)?;
        let generations = self.shard.generations();
        if generations.newest != self.tree.id().generation {
            return Err(RecordsError::Replaced);
        }
        let mut changes = Batch::default();
        let tallies = std::mem::take(&mut self.tallies).tallies();
        for (group, tally) in &tallies {
            changes.insert(keys::tally(group), tally.encode());
        }
        changes.insert(keys::META, meta);
        let written = self.tree.commit(changes).and_then(|()| self.tree.sync());
        written.inspect_err(|_| self.shard.give_up())?;
        self.shard.replace(&generations, self.tree.clone(), tallies, backlog);
        Ok(())
    }

    /// Discards the received records. Equivalent to dropping the installer.
    pub(crate) fn abort(self) {}
}

impl Drop for Installer {
    fn drop(&mut self) {
        if self.shard.generation() != self.tree.id().generation {
            self.shard.discard(self.tree.clone());
        }
    }
}
