//! Which shards a backup holds, and up to what time each is complete.

use protocol::Timestamp;

use super::manifest::Manifest;
use crate::types::ShardId;

/// A backup's coverage of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardCoverage {
    /// The shard, as numbered in the cluster that was backed up.
    pub shard: ShardId,
    /// The number of records; `None` if the shard is missing.
    pub records: Option<u64>,
    /// The backup has every write to the shard before this time, by its leader's clock. `None` if
    /// there is no such time, because the shard is missing or its replica never received a write.
    ///
    /// This is a lower bound: a stopped replica cannot tell an idle shard from writes it missed.
    pub known_until: Option<Timestamp>,
}

/// A backup's coverage of all shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage(Vec<ShardCoverage>);

impl Coverage {
    pub(super) fn of(manifest: &Manifest) -> Self {
        let shards = manifest.shard_ids().into_iter().map(|shard| {
            let entry = manifest.shards.get(&shard.0);
            let known_until = entry.map(|entry| entry.state.known_until);
            ShardCoverage {
                shard,
                records: entry.map(|entry| entry.records),
                known_until: known_until.filter(|time| *time > Timestamp::ZERO),
            }
        });
        Self(shards.collect())
    }

    /// All shards in order, including missing ones.
    pub fn shards(&self) -> &[ShardCoverage] {
        &self.0
    }

    /// The shards of which the backup has no copy.
    pub fn missing(&self) -> Vec<ShardId> {
        self.0.iter().filter(|it| it.records.is_none()).map(|it| it.shard).collect()
    }

    /// The time up to which all shards are complete; `None` if any shard has no such time.
    pub fn known_until(&self) -> Option<Timestamp> {
        self.0.iter().map(|shard| shard.known_until).min().flatten()
    }
}
