//! The formats of an index and its parts, and how they are read and written.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use bytes::Bytes;
use protocol::Timestamp;
use protocol::machine::ShardExtension;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::journal::Journal;
use super::{ObjectStore, store_failed, store_unusable};
use crate::backup::BackupError;
use crate::backup::manifest::Manifest;
use crate::codec;
use crate::codec::sealed::{SealedError, seal, unseal};
use crate::raft::{ChangeCursor, Entries, EntryDigest, ShardState};
use crate::runtime::random;
use crate::types::ShardId;

const INDEXES: &str = "index";
const HINT: &str = "recent";
pub(super) const PARTS: &str = "parts";

const INDEX_MAGIC: &[u8; 8] = b"oncegidx";
const PART_MAGIC: &[u8; 8] = b"oncegprt";

/// What a backup holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// A [`Manifest`] without shards.
    pub(super) metadata: Part,
    /// When it was written, in cluster time. This identifies the backup.
    pub(super) at: Timestamp,
    /// The largest epoch that a restore from this location has begun.
    pub(super) restored: u8,
    /// The meta group's ID stands for the audit log.
    pub(super) shards: BTreeMap<u16, ShardLog>,
    pub(super) journal: Journal,
    /// Unused objects that the writer has yet to delete.
    pub(super) garbage: BTreeSet<String>,
    /// The objects with lower numbers have been searched for unused ones.
    pub(super) searched: u64,
    /// Unlike `at`, this stays the same while one cluster writes to the location.
    pub(super) id: Option<u64>,
    /// The digest of the entry at each shard's cursor. A cursor without one cannot be proven.
    pub(super) cursor_digests: BTreeMap<u16, EntryDigest>,
}

protocol::envelope! { struct Index {
    metadata, at, restored, shards;
    1 @ 8 => journal,
    2 @ 8 => garbage,
    3 @ 8 => searched,
    4 @ 16 => id,
    5 @ 16 => cursor_digests,
}}

/// The format of an index before feature version 8: its fixed fields.
pub(crate) type UntaggedIndex = (Part, Timestamp, u8, BTreeMap<u16, ShardLog>);

/// The parts of one shard, oldest first, and where their writer stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardLog {
    pub(super) parts: Vec<Part>,
    pub(super) cursor: Option<ChangeCursor>,
    /// Every record in the parts is at least as recent as this; `None` until the first sweep ends.
    pub(super) complete: Option<Checkpoint>,
    /// Whether changes were missed since `complete`, which then advances only by a sweep.
    pub(super) has_gap: bool,
    /// Whether the parts may hold a response that has been erased.
    pub(super) has_erased: bool,
    pub(super) sweep: Option<Sweep>,
    /// When the last sweep started and ended, and how many parts it left.
    pub(super) last_sweep: (Timestamp, Timestamp, usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) state: ShardState,
    pub(super) extension: ShardExtension,
    /// The shard had acknowledged nothing later by this cluster time.
    pub(super) at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sweep {
    pub(super) started_at: Timestamp,
    /// The position of its first part.
    pub(super) first_part: usize,
    /// The last name that it has read.
    pub(super) after: Option<Bytes>,
    /// What [`ShardLog::complete`] and [`ShardLog::has_gap`] become when it ends.
    pub(super) complete: Checkpoint,
    pub(super) has_gap: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Part {
    base: u64,
    random: u64,
    pub(super) bytes: u64,
    checksum: u64,
}

impl Part {
    pub(super) fn name(self) -> String {
        format!("{PARTS}/{:020}-{:016x}", self.base, self.random)
    }

    /// The number of the index that the writer of the object `name` started from. `None` unless
    /// the object is a part.
    pub(super) fn base_of(name: &str) -> Option<u64> {
        let (base, random) = name.strip_prefix(PARTS)?.strip_prefix('/')?.split_once('-')?;
        let (base, random) = (base.parse().ok()?, u64::from_str_radix(random, 16).ok()?);
        (Self { base, random, ..Self::default() }.name() == name).then_some(base)
    }

    /// Stores a part for the index after number `base`.
    pub(super) async fn put(
        store: &dyn ObjectStore,
        base: u64,
        bytes: Vec<u8>,
    ) -> Result<Self, BackupError> {
        let checksum = xxhash_rust::xxh3::xxh3_64(&bytes);
        let part = Self { base, random: random::draw(), bytes: bytes.len() as u64, checksum };
        store.put(part.name(), bytes.into(), false).await.map_err(store_failed("write", store))?;
        Ok(part)
    }

    pub(super) fn encode(entries: &Entries) -> Vec<u8> {
        seal(PART_MAGIC, codec::BACKUP_PART, entries)
    }

    pub(super) async fn get(self, store: &dyn ObjectStore) -> Result<Bytes, BackupError> {
        let bytes = store.get(self.name()).await.map_err(store_failed("read", store))?;
        if xxhash_rust::xxh3::xxh3_64(&bytes) != self.checksum {
            return Err(store_unusable(store, format!("{} is damaged", self.name())));
        }
        Ok(bytes)
    }

    pub(super) async fn entries(self, store: &dyn ObjectStore) -> Result<Entries, BackupError> {
        self.decode(store, PART_MAGIC, codec::BACKUP_PART).await
    }

    pub(super) async fn decode<T: DeserializeOwned>(
        self,
        store: &dyn ObjectStore,
        magic: &[u8; 8],
        version: u8,
    ) -> Result<T, BackupError> {
        let decoded = unseal(magic, version, &self.get(store).await?);
        decoded.map_err(|error| undecodable(store, &self.name(), &error))
    }

    pub(super) async fn manifest(self, store: &dyn ObjectStore) -> Result<Manifest, BackupError> {
        let decoded = Manifest::decode(&self.get(store).await?);
        decoded.map_err(|error| undecodable(store, &self.name(), &error))
    }
}

impl Index {
    pub(super) fn name(number: u64) -> String {
        format!("{INDEXES}/{number:020}")
    }

    /// The numbers of the stored indexes, from `first` on.
    pub(super) async fn numbers_from(
        store: &dyn ObjectStore,
        first: u64,
    ) -> Result<BTreeSet<u64>, BackupError> {
        let names = store.list_after(INDEXES, Self::name(first.saturating_sub(1))).await;
        let names = names.map_err(store_failed("list", store))?;
        Ok(names.iter().filter_map(|name| name.rsplit('/').next()?.parse().ok()).collect())
    }

    /// A hint that is missing, old, too high or damaged makes this list more names.
    async fn newest_number(store: &dyn ObjectStore) -> Result<Option<u64>, BackupError> {
        let hint = Self::hint(store).await?;
        let mut newest = match Self::numbers_from(store, hint).await?.pop_last() {
            None if hint > 0 => Self::numbers_from(store, 0).await?.pop_last(),
            newest => newest,
        };
        // SeaweedFS silently ends a listing after 1,000 names, and counts deleted ones.
        if let Some(number) = newest {
            newest = newest.max(Self::numbers_from(store, number).await?.pop_last());
        }
        Ok(newest)
    }

    /// The number of a recent index, or 0.
    pub(super) async fn hint(store: &dyn ObjectStore) -> Result<u64, BackupError> {
        match store.get(HINT.to_owned()).await {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(store_failed("read", store)(error)),
        }
    }

    pub(super) async fn set_hint(store: &dyn ObjectStore, number: u64) -> Result<(), BackupError> {
        let written = store.put(HINT.to_owned(), number.to_string().into(), false).await;
        written.map_err(store_failed("write", store))
    }

    /// The newest index, with its number and its metadata.
    pub(super) async fn newest(
        store: &dyn ObjectStore,
    ) -> Result<Option<(u64, Self, Manifest)>, BackupError> {
        let mut newest = Self::newest_number(store).await?;
        while let Some(number) = newest {
            let error = match Self::read(store, number).await {
                Ok((index, metadata)) => return Ok(Some((number, index, metadata))),
                Err(error) => error,
            };
            // A writer may have replaced it meanwhile.
            newest = Self::newest_number(store).await?;
            if !is_io(&error, ErrorKind::NotFound) || newest == Some(number) {
                return Err(error);
            }
        }
        Ok(None)
    }

    async fn read(store: &dyn ObjectStore, number: u64) -> Result<(Self, Manifest), BackupError> {
        let name = Self::name(number);
        let bytes = store.get(name.clone()).await.map_err(store_failed("read", store))?;
        let index = Self::decode(&bytes).map_err(|error| undecodable(store, &name, &error))?;
        let metadata = index.metadata.manifest(store).await?;
        Ok((index, metadata))
    }

    fn decode(bytes: &[u8]) -> Result<Self, SealedError> {
        if bytes.get(INDEX_MAGIC.len()) == Some(&codec::ENVELOPE) {
            return unseal(INDEX_MAGIC, codec::ENVELOPE, bytes);
        }
        let (metadata, at, restored, shards): UntaggedIndex =
            unseal(INDEX_MAGIC, codec::BACKUP_INDEX, bytes)?;
        Ok(Self { metadata, at, restored, shards, ..Self::default() })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(INDEX_MAGIC, codec::ENVELOPE, self)
    }

    /// The untagged encoding, unless the index has a field that this lacks.
    pub(super) fn encode_untagged(&self) -> Option<Vec<u8>> {
        let fixed = (self.metadata, self.at, self.restored, &self.shards);
        let bytes = seal(INDEX_MAGIC, codec::BACKUP_INDEX, &fixed);
        Self::decode(&bytes).is_ok_and(|decoded| decoded == *self).then_some(bytes)
    }

    /// Makes an encoded index the backup, as index `number`. Returns whether the previous index
    /// still exists, or `None` if another writer has got there first.
    pub(super) async fn commit(
        encoded: Vec<u8>,
        store: &dyn ObjectStore,
        number: u64,
    ) -> Result<Option<bool>, BackupError> {
        let bytes = Bytes::from(encoded);
        // A write can apply and still fail, and the store's own retry then finds it there.
        if let Err(error) = store.put(Self::name(number), bytes.clone(), true).await {
            match store.get(Self::name(number)).await {
                Ok(stored) if stored == bytes => {}
                Ok(_) => return Ok(None),
                Err(_) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(store_failed("write", store)(error));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(store_failed("read", store)(error)),
            }
        }
        // The number may have been free only because it was already pruned.
        let mut numbers = Self::numbers_from(store, number - 1).await?;
        Ok((numbers.pop_last() == Some(number)).then_some(numbers.contains(&(number - 1))))
    }

    /// Whether every shard has been copied in full since the restore that began `epoch`.
    pub(super) fn is_complete(&self, epoch: u8) -> bool {
        self.shards.iter().all(|(id, log)| {
            let is_recent = |it: &Checkpoint| it.state.position.epoch >= epoch;
            log.complete.as_ref().is_some_and(|it| *id == ShardId::META.0 || is_recent(it))
        })
    }

    /// The time up to which every shard has every write.
    pub(super) fn known_until(&self) -> Option<Timestamp> {
        let shards = self.shards.iter().filter(|(id, _)| **id != ShardId::META.0);
        shards.map(|(_, log)| Some(log.complete.as_ref()?.state.known_until)).min().flatten()
    }

    pub(super) fn part_names(&self) -> BTreeSet<String> {
        let parts = self.shards.values().flat_map(|log| &log.parts).chain([&self.metadata]);
        parts.chain(&self.journal.objects).map(|part| part.name()).collect()
    }
}

/// Rewrites a stored index as it was before backups had IDs and proved their cursors.
#[cfg(feature = "testing")]
pub fn index_without_proofs(stored: &[u8]) -> Option<Bytes> {
    let index = Index { id: None, cursor_digests: BTreeMap::new(), ..Index::decode(stored).ok()? };
    Some(index.encode().into())
}

/// Rewrites a stored index as it was before feature version 8.
#[cfg(feature = "testing")]
pub fn untagged_index(stored: &[u8]) -> Option<Bytes> {
    let Index { metadata, at, restored, shards, .. } = Index::decode(stored).ok()?;
    Index { metadata, at, restored, shards, ..Index::default() }.encode_untagged().map(Bytes::from)
}

pub(super) fn is_io(error: &BackupError, kind: ErrorKind) -> bool {
    matches!(error, BackupError::Io { source, .. } if source.kind() == kind)
}

fn undecodable(store: &dyn ObjectStore, name: &str, error: &SealedError) -> BackupError {
    match error {
        SealedError::Value(error) => {
            store_unusable(store, format!("made by another release: {error}"))
        }
        _ => store_unusable(store, format!("{name} is damaged")),
    }
}
