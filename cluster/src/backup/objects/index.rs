//! The formats of an index and its parts, and how they are read and written.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use bytes::Bytes;
use protocol::Timestamp;
use protocol::machine::ShardExtension;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ObjectStore, store_failed, store_unusable};
use crate::backup::BackupError;
use crate::backup::manifest::Manifest;
use crate::codec;
use crate::codec::sealed::{SealedError, seal, unseal};
use crate::raft::{ChangeCursor, Entries, ShardState};
use crate::runtime::random;
use crate::types::ShardId;

const INDEXES: &str = "index";
pub(super) const PARTS: &str = "parts";

const INDEX_MAGIC: &[u8; 8] = b"oncegidx";
const PART_MAGIC: &[u8; 8] = b"oncegprt";

/// What a backup holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// A [`Manifest`] without shards.
    pub(super) metadata: Part,
    /// When it was written, in cluster time. This identifies the backup.
    pub(super) at: Timestamp,
    /// The largest epoch that a restore from this location has begun.
    pub(super) restored: u8,
    /// The meta group's ID stands for the audit log.
    pub(super) shards: BTreeMap<u16, ShardLog>,
}

/// The parts of one shard, oldest first, and where their writer stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardLog {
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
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

    async fn get(self, store: &dyn ObjectStore) -> Result<Bytes, BackupError> {
        let bytes = store.get(self.name()).await.map_err(store_failed("read", store))?;
        if xxhash_rust::xxh3::xxh3_64(&bytes) != self.checksum {
            return Err(store_unusable(store, format!("{} is damaged", self.name())));
        }
        Ok(bytes)
    }

    pub(super) async fn entries(self, store: &dyn ObjectStore) -> Result<Entries, BackupError> {
        decode(store, &self.name(), PART_MAGIC, codec::BACKUP_PART, &self.get(store).await?)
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

    /// The numbers of the stored indexes.
    pub(super) async fn numbers(store: &dyn ObjectStore) -> Result<BTreeSet<u64>, BackupError> {
        let names = store.list(INDEXES).await.map_err(store_failed("list", store))?;
        Ok(names.iter().filter_map(|name| name.rsplit('/').next()?.parse().ok()).collect())
    }

    /// The newest index, with its number and its metadata.
    pub(super) async fn newest(
        store: &dyn ObjectStore,
    ) -> Result<Option<(u64, Self, Manifest)>, BackupError> {
        let mut newest = Self::numbers(store).await?.pop_last();
        while let Some(number) = newest {
            let error = match Self::read(store, number).await {
                Ok((index, metadata)) => return Ok(Some((number, index, metadata))),
                Err(error) => error,
            };
            // A writer may have replaced it meanwhile.
            newest = Self::numbers(store).await?.pop_last();
            if !is_io(&error, ErrorKind::NotFound) || newest == Some(number) {
                return Err(error);
            }
        }
        Ok(None)
    }

    async fn read(store: &dyn ObjectStore, number: u64) -> Result<(Self, Manifest), BackupError> {
        let name = Self::name(number);
        let bytes = store.get(name.clone()).await.map_err(store_failed("read", store))?;
        let index: Self = decode(store, &name, INDEX_MAGIC, codec::BACKUP_INDEX, &bytes)?;
        let metadata = index.metadata.manifest(store).await?;
        Ok((index, metadata))
    }

    /// Makes this the backup, as index `number`. Returns the numbers of the older indexes, or
    /// `None` if another writer has got there first.
    pub(super) async fn commit(
        &self,
        store: &dyn ObjectStore,
        number: u64,
    ) -> Result<Option<BTreeSet<u64>>, BackupError> {
        let bytes = seal(INDEX_MAGIC, codec::BACKUP_INDEX, self);
        match store.put(Self::name(number), bytes.into(), true).await {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(None),
            written => written.map_err(store_failed("write", store))?,
        }
        // The number may have been free only because it was already pruned.
        let mut numbers = Self::numbers(store).await?;
        Ok((numbers.pop_last() == Some(number)).then_some(numbers))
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
        parts.map(|part| part.name()).collect()
    }
}

pub(super) fn is_io(error: &BackupError, kind: ErrorKind) -> bool {
    matches!(error, BackupError::Io { source, .. } if source.kind() == kind)
}

fn decode<T: DeserializeOwned>(
    store: &dyn ObjectStore,
    name: &str,
    magic: &[u8; 8],
    version: u8,
    bytes: &[u8],
) -> Result<T, BackupError> {
    unseal(magic, version, bytes).map_err(|error| undecodable(store, name, &error))
}

fn undecodable(store: &dyn ObjectStore, name: &str, error: &SealedError) -> BackupError {
    match error {
        SealedError::Value(error) => {
            store_unusable(store, format!("made by another release: {error}"))
        }
        _ => store_unusable(store, format!("{name} is damaged")),
    }
}
