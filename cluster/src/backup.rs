//! Backup, recovery and restore.
//!
//! A backup is a directory with one file per shard and a manifest, `backup`, that lists their
//! digests. The manifest is replaced last and atomically, so an interrupted backup leaves the
//! previous one intact. Each shard is a point-in-time copy. The times differ between shards, which
//! is safe because a key belongs to one shard. A backup in an [`ObjectStore`] has a format of its
//! own, and is downloaded into such a directory.
//!
//! A restore submits each record through the log of the shard that now owns its name, so all
//! replicas receive it and the shard count may change. Shards refuse other commands until the
//! restore ends, then enter quarantine; see
//! [`protocol::decide`](mod@protocol::decide). The metadata identifies the
//! backup before the first record is written, so a restore cannot be resumed from a different one.

mod audit_log;
mod coverage;
mod directory;
mod epoch;
mod fill;
mod manifest;
pub(crate) mod objects;
mod origin;
mod recover;
mod restore;
mod take;

use std::io;
use std::path::{Path, PathBuf};

use protocol::Timestamp;
use thiserror::Error;

pub use self::coverage::{Coverage, ShardCoverage};
pub use self::directory::Backup;
pub use self::fill::Fill;
#[cfg(feature = "testing")]
pub(crate) use self::manifest::{Manifest, untagged};
#[cfg(feature = "testing")]
pub(crate) use self::objects::{JournalObject, UntaggedIndex};
pub use self::objects::{ObjectStore, download, holds_backup, is_in_use, run_continuously, upload};
pub use self::recover::recover;
pub use self::restore::{Restoration, begin_drill, begin_restore};
pub use self::take::take;
pub use crate::control::report::BackupStatus;

use crate::error::{StartError, SubmitError};
use crate::raft::ApplyError;
use crate::storage::records::RecordsError;
use crate::types::ShardId;

/// Counts from a backup, recovery or restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Shards written or restored.
    pub shards: usize,
    /// Shards skipped because they had not changed.
    pub unchanged: usize,
    /// Records written or restored.
    pub records: u64,
}

/// Why a backup or restore failed.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A file operation failed.
    #[error("{path}: {action}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system error.
        source: io::Error,
    },
    /// The directory holds no backup, or one that cannot be used.
    #[error("{dir}: {why}")]
    Unusable {
        /// The directory.
        dir: PathBuf,
        /// The reason.
        why: String,
    },
    /// A request to a shard failed.
    #[error("{}: {error}", group_name(*.shard))]
    Shard {
        /// The shard.
        shard: ShardId,
        /// The cause.
        error: SubmitError,
    },
    /// Keys of the cluster have been claimed.
    #[error("shard {0} has been used: restore into a new cluster, before its first request")]
    Used(ShardId),
    /// The cluster holds a part of another backup.
    #[error(
        "a restore of another backup is unfinished in this cluster: resume it with that backup \
         unchanged, or restore this one into a new, empty cluster"
    )]
    Begun {
        /// When the other backup finished, if recorded.
        theirs: Option<Timestamp>,
        /// When this backup finished.
        ours: Timestamp,
    },
    /// The shard is being restored.
    #[error(
        "shard {0} is being restored and is incomplete; wait for the restore to finish, or use \
         its source backup"
    )]
    Filling(ShardId),
    /// A policy change renamed records during the backup.
    #[error("a policy change renamed records during the backup; run the backup again")]
    Renamed,
    /// There were too many restores.
    #[error(
        "restore epochs are exhausted: the limit is 255 restores. If drills used them up, back \
         the cluster up to an empty location, and pass --drill in future"
    )]
    Epochs,
    /// A stopped node's data cannot be read.
    #[error("the node's directory cannot be read: {0}")]
    Node(String),
}

impl From<StartError> for BackupError {
    fn from(error: StartError) -> Self {
        Self::Node(error.to_string())
    }
}

impl From<ApplyError> for BackupError {
    fn from(error: ApplyError) -> Self {
        Self::Node(error.to_string())
    }
}

impl From<RecordsError> for BackupError {
    fn from(error: RecordsError) -> Self {
        Self::Node(error.to_string())
    }
}

fn group_name(id: ShardId) -> String {
    if id == ShardId::META { "metadata group".to_owned() } else { format!("shard {id}") }
}

/// Names the shard that an error is about.
fn of(shard: ShardId) -> impl Fn(SubmitError) -> BackupError {
    move |error| BackupError::Shard { shard, error }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let path = path.to_path_buf();
    move |source| BackupError::Io { action, path, source }
}

fn unusable(dir: &Path, why: impl Into<String>) -> BackupError {
    BackupError::Unusable { dir: dir.to_path_buf(), why: why.into() }
}

#[cfg(test)]
mod tests;
