//! The journal, in which all shards share one object per round.
//!
//! A store charges by request, so the changes of a shard do not get a part of their own in every
//! round. They collect in its *tail*, which follows its parts. The writer keeps the tails in memory
//! and stores what a round added to them as one journal object. The shards take turns to move their
//! tail into a part, and a journal object is deleted once no tail has entries in it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::ObjectStore;
use super::index::Part;
use crate::backup::BackupError;
use crate::codec;
use crate::codec::sealed::seal;
use crate::raft::Entries;
use crate::runtime::memory::MemoryShare;

const MAGIC: &[u8; 8] = b"oncegjnl";

/// Beyond these sizes of one object and of all, tails move into parts without awaiting their turn.
/// They bound the memory of the writer and of a download.
const OBJECT_BYTES_MAX: u64 = 8 << 20;
const BYTES_MAX: u64 = 128 << 20;

const CONCURRENT_READS: usize = 8;

/// The content of a journal object: what one round added to the tail of each shard.
pub(crate) type JournalObject = BTreeMap<u16, Entries>;

/// The journal, as an index lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    /// Oldest first.
    pub(super) objects: Vec<Part>,
    /// The position of the object in which each tail starts. Earlier entries of the shard are in
    /// its parts, and so are all entries of a shard that is absent here.
    starts: BTreeMap<u16, usize>,
}

/// The entries that follow the parts of each shard, oldest first.
#[derive(Default)]
pub(super) struct Tails {
    stored: BTreeMap<u16, Entries>,
    /// These follow the stored ones, and become the next journal object.
    unstored: JournalObject,
}

impl Journal {
    /// Reads the tails. `cache` keeps the objects, so that a reader which a writer has overtaken
    /// needs only the newer ones for its next attempt.
    pub(super) async fn read(
        &self,
        store: &dyn ObjectStore,
        cache: &mut BTreeMap<Part, JournalObject>,
    ) -> Result<Tails, BackupError> {
        cache.retain(|part, _| self.objects.contains(part));
        let unread = self.objects.iter().filter(|part| !cache.contains_key(part));
        let reads = Vec::from_iter(unread.map(|&part| async move {
            part.decode(store, MAGIC, codec::BACKUP_JOURNAL).await.map(|object| (part, object))
        }));
        let mut reads = stream::iter(reads).buffered(CONCURRENT_READS);
        while let Some(read) = reads.next().await {
            cache.extend([read?]);
        }
        let tail = |(&shard, &start): (&u16, &usize)| {
            let objects = self.objects.iter().skip(start);
            (shard, objects.filter_map(|part| cache[part].get(&shard)).flatten().cloned().collect())
        };
        Ok(Tails { stored: self.starts.iter().map(tail).collect(), unstored: BTreeMap::new() })
    }

    /// Stores the new entries of `tails` for the index after number `base`.
    pub(super) async fn append(
        &mut self,
        store: &dyn ObjectStore,
        base: u64,
        tails: &mut Tails,
    ) -> Result<(), BackupError> {
        if tails.unstored.is_empty() {
            return Ok(());
        }
        let encoded = seal(MAGIC, codec::BACKUP_JOURNAL, &tails.unstored);
        let part = Part::put(store, base, encoded).await?;
        for (shard, entries) in std::mem::take(&mut tails.unstored) {
            self.starts.entry(shard).or_insert(self.objects.len());
            tails.stored.entry(shard).or_default().extend(entries);
        }
        self.objects.push(part);
        Ok(())
    }

    /// Empties the tail of a shard, and drops the objects that no tail needs any more.
    pub(super) fn clear(&mut self, shard: u16, tails: &mut Tails) {
        tails.stored.remove(&shard);
        tails.unstored.remove(&shard);
        self.starts.remove(&shard);
        let unused = self.starts.values().copied().fold(self.objects.len(), usize::min);
        self.objects.drain(..unused);
        self.starts.values_mut().for_each(|start| *start -= unused);
    }

    /// The shards that have entries here.
    pub(super) fn shards(&self) -> Vec<u16> {
        self.starts.keys().copied().collect()
    }

    /// The shard whose turn it is to move its tail into a part.
    pub(super) fn oldest(&self) -> Option<u16> {
        self.starts.iter().min_by_key(|(_, start)| **start).map(|(shard, _)| *shard)
    }

    /// The shards whose tails must move into parts to keep the size limits.
    pub(super) fn overflowing(&self, tails: &Tails) -> BTreeSet<u16> {
        let mut total = 0;
        let last_excess = self.objects.iter().rposition(|part| {
            total += part.bytes;
            total > MemoryShare::BACKUP_JOURNAL.cap(BYTES_MAX)
        });
        let old = self.starts.iter().filter(|(_, start)| Some(**start) <= last_excess);
        let mut sizes = Vec::from_iter(tails.unstored.iter().map(|(id, it)| (bytes_of(it), *id)));
        sizes.sort_unstable();
        let mut total = 0;
        let large = sizes.into_iter().filter_map(|(bytes, shard)| {
            total += bytes;
            (total > MemoryShare::BACKUP_OBJECTS.cap(OBJECT_BYTES_MAX)).then_some(shard)
        });
        old.map(|(shard, _)| *shard).chain(large).collect()
    }
}

impl Tails {
    pub(super) fn of(&self, shard: u16) -> Entries {
        self.halves(shard).flatten().cloned().collect()
    }

    /// Replaces a tail with one that starts with the same entries. Returns whether it is longer.
    pub(super) fn grow(&mut self, shard: u16, mut tail: Entries) -> bool {
        let added = tail.split_off(self.halves(shard).map(Vec::len).sum());
        let has_grown = !added.is_empty();
        if has_grown {
            self.unstored.entry(shard).or_default().extend(added);
        }
        has_grown
    }

    fn halves(&self, shard: u16) -> impl Iterator<Item = &Entries> {
        self.stored.get(&shard).into_iter().chain(self.unstored.get(&shard))
    }
}

/// The size of the names and records.
pub(super) fn bytes_of(entries: &Entries) -> u64 {
    let sizes = entries.iter().map(|(name, it)| name.len() + it.as_ref().map_or(0, |it| it.len()));
    sizes.sum::<usize>() as u64
}
