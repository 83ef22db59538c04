//! Tells which cluster a backup belongs to, so that shards of two clusters are never mixed.
//!
//! A name is not enough, because a cluster that is created again usually keeps it. Every cluster
//! draws a random ID when it is formed. The oldest backups do not record it, so they
//! are matched by their contents.

use std::collections::HashSet;

use protocol::{Record, RecordName, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::directory::Backup;
use super::manifest::ShardEntry;
use super::{BackupError, unusable};
use crate::codec;
use crate::meta::{Meta, PolicyDocument};
use crate::storage::identity::ClusterId;

/// How many records of a shard are searched for in the other backup.
const SAMPLE_MAX: usize = 10_000;

/// The cluster that a backup was made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(super) cluster: ClusterId,
    /// The finish time of the backup that the cluster was restored from, which identifies it.
    pub(super) restored_from: Option<Timestamp>,
}

impl Origin {
    pub(super) fn new(cluster: ClusterId, metadata: &Meta) -> Self {
        Self { cluster, restored_from: restored_from(metadata) }
    }

    pub(super) fn hex(self) -> String {
        hex(self.cluster)
    }
}

pub(super) fn hex(cluster: ClusterId) -> String {
    hex::encode(cluster)
}

/// The name of a constant that every cluster has which descends from `cluster` by restores. Backups
/// carry the constants, so each restore passes the earlier ones on.
pub(super) fn ancestor_constant(cluster: ClusterId) -> String {
    format!("restored from {}", hex(cluster))
}

/// The finish time of the backup that the cluster was or is being restored from.
pub(super) fn restored_from(metadata: &Meta) -> Option<Timestamp> {
    metadata.quarantine.as_ref().map(|quarantine| quarantine.backup_at)
}

impl Backup {
    /// The ID of the cluster that was backed up, in hex. The oldest backups lack it.
    pub fn cluster_id(&self) -> Option<String> {
        self.manifest.origin.map(Origin::hex)
    }

    /// The error for a directory that belongs to another cluster.
    pub(super) fn of_another_cluster(&self, remedy: &str) -> BackupError {
        let id = self.cluster_id().map(|id| format!(" (ID {id})")).unwrap_or_default();
        let name = &self.manifest.cluster;
        unusable(
            &self.dir,
            format!("holds a backup of another cluster named {name:?}{id}; {remedy}"),
        )
    }

    /// Checks that a node of `origin`, whose active policy is `policy`, may add its shards.
    pub(super) fn check_recovery(
        &self,
        origin: Origin,
        policy: Option<&PolicyDocument>,
    ) -> Result<(), BackupError> {
        match self.manifest.origin {
            Some(own) if own.cluster == origin.cluster => Ok(()),
            Some(_) => Err(self.of_another_cluster("recover into an empty directory")),
            None if self.manifest.shards.is_empty() && self.manifest.policy.is_none() => Ok(()),
            None if is_same_change(self.manifest.policy.as_ref(), policy) => Ok(()),
            None => Err(unusable(
                &self.dir,
                "holds a backup without a cluster ID, which may be of another cluster; recover \
                 into an empty directory and pass this one as --fill-from",
            )),
        }
    }

    /// Checks that `source` is a backup of the same cluster, or the one that it was restored from.
    /// With `assume_same`, only differing IDs are an error.
    pub(super) fn check_source(&self, source: &Self, assume_same: bool) -> Result<(), BackupError> {
        match (self.manifest.origin, source.manifest.origin) {
            (Some(own), _) if own.restored_from == Some(source.at()) => Ok(()),
            (Some(own), Some(other)) if own.cluster == other.cluster => Ok(()),
            (Some(_), Some(_)) => Err(source.of_another_cluster("use a backup of this cluster")),
            _ if assume_same || self.shares_history(source)? => Ok(()),
            _ => Err(unusable(
                &source.dir,
                "may be a backup of another cluster with the same name: a cluster ID is missing, \
                 and the two have no record or policy change in common. If you are certain that \
                 it is of this cluster, pass --assume-same-cluster",
            )),
        }
    }

    /// Whether both backups hold the same policy change or record. These carry times in
    /// milliseconds and random tokens, so two clusters never produce equal ones.
    fn shares_history(&self, other: &Self) -> Result<bool, BackupError> {
        if is_same_change(self.manifest.policy.as_ref(), other.manifest.policy.as_ref()) {
            return Ok(true);
        }
        for (shard, own) in &self.manifest.shards {
            // A restore copies records to another cluster, but starts a new epoch.
            let same_epoch = |it: &&ShardEntry| it.state.position.epoch == own.state.position.epoch;
            let Some(theirs) = other.manifest.shards.get(shard).filter(same_epoch) else {
                continue;
            };
            let mut sample = HashSet::new();
            other.any_record(theirs, |name, record| {
                sample.insert(digest(name, record));
                sample.len() >= SAMPLE_MAX
            })?;
            if self.any_record(own, |name, record| sample.contains(&digest(name, record)))? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn is_same_change(one: Option<&PolicyDocument>, other: Option<&PolicyDocument>) -> bool {
    one.zip(other).is_some_and(|(a, b)| (a.version, a.at, &a.text) == (b.version, b.at, &b.text))
}

fn digest(name: &RecordName, record: &Record) -> [u8; 32] {
    let record = codec::encode(codec::ENVELOPE, record);
    Sha256::new().chain_update(name.as_bytes()).chain_update(record).finalize().into()
}
