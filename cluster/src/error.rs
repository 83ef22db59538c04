//! Startup and submission errors.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Whether a failed command may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// It did not and never will.
    Definite,
    /// It may have, or may yet.
    Indefinite,
}

/// Why a command returned no result.
///
/// Once a proposal is in the log every error is indefinite, including a loss of leadership.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum SubmitError {
    /// No leader is known, or the one that is known cannot be reached.
    #[error("shard has no reachable leader")]
    NoLeader,
    /// The shard's mailbox or the connection to its leader is full.
    #[error("shard is overloaded")]
    Overloaded,
    /// The clock of the leader, or of this node, is not within its bound of the cluster's median.
    #[error("clock is not trusted")]
    ClockNotTrusted,
    /// The leader's disk is nearly full: it takes no new claims.
    #[error("leader's disk is full")]
    DiskFull,
    /// The node is stopping.
    #[error("node is stopping")]
    Stopping,
    /// The deadline passed before the command was submitted.
    #[error("deadline expired before submission")]
    Expired,
    /// The deadline passed while waiting for the response.
    #[error("timed out waiting for the leader")]
    TimedOut,
    /// The connection broke or leadership changed while waiting for the response.
    #[error("leader was lost before it responded")]
    Lost,
    /// The claim's record name was not derived from the active policy, or a key is missing.
    #[error(
        "this node lacks an encryption key, or its policy differs from the active cluster policy"
    )]
    ConfigMismatch,
    /// The shard is being restored from a backup, and is not open yet. Or the cluster is
    /// [held](crate::Client::hold_reason).
    #[error("shard is being restored, awaits a restore, has lost keys, or belongs to a drill")]
    Restoring,
    /// The tenant has reached its record or byte quota and cannot claim new keys.
    #[error("tenant quota exceeded")]
    QuotaExceeded,
    /// The record name exceeds the length limit.
    #[error("name is too long")]
    NameTooLong,
}

impl SubmitError {
    /// Whether the command may still take effect.
    pub const fn certainty(&self) -> Certainty {
        match self {
            Self::NoLeader
            | Self::Overloaded
            | Self::ClockNotTrusted
            | Self::DiskFull
            | Self::Stopping
            | Self::Expired
            | Self::ConfigMismatch
            | Self::Restoring
            | Self::QuotaExceeded
            | Self::NameTooLong => Certainty::Definite,
            Self::TimedOut | Self::Lost => Certainty::Indefinite,
        }
    }

    /// Whether the cause outlasts a request, usually until an operator acts.
    pub const fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::DiskFull
                | Self::ConfigMismatch
                | Self::Restoring
                | Self::QuotaExceeded
                | Self::NameTooLong
        )
    }
}

/// Why a node failed to start or stopped. Each message is one line.
#[derive(Debug, Error)]
pub enum StartError {
    /// The data directory is another node's, another cluster's, or was made for another number of
    /// shards.
    #[error("data directory {dir}: {found}; {remedy}")]
    ForeignDirectory {
        /// The directory.
        dir: PathBuf,
        /// What was found there.
        found: String,
        /// What to do.
        remedy: String,
    },
    /// Another process uses the data directory.
    #[error(
        "data directory {dir} is in use by another process; stop it or choose another data_dir"
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The log or the records are damaged.
    #[error(
        "{file}: damaged at byte {offset}: {what}; \
         if it does not start again, remove this node from the cluster and add it again with an \
         empty data_dir"
    )]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// Where the damage begins.
        offset: u64,
        /// A description of the problem.
        what: String,
    },
    /// A file operation failed.
    #[error("{path}: {action}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system error.
        source: std::io::Error,
    },
    /// The disk is full.
    #[error(
        "{dir}: disk is full ({free} bytes free, {needed} needed); free some space and start again"
    )]
    DiskFull {
        /// The data directory.
        dir: PathBuf,
        /// Bytes free.
        free: u64,
        /// Bytes needed.
        needed: u64,
    },
    /// The configuration cannot work.
    #[error("{0}")]
    Config(String),
    /// Peers refuse this node.
    #[error("node {node} refuses this node: {reason}")]
    Refused {
        /// The peer.
        node: u64,
        /// Its reason, with the remedy.
        reason: String,
    },
    /// The node was removed from the cluster.
    #[error(
        "node {node} was removed from the cluster; to add a replacement, use a new id and an empty \
         data directory"
    )]
    Removed {
        /// The node.
        node: u64,
    },
    /// The data directory is not the one that the node had when it joined.
    #[error(
        "the data directory of node {node} is not the one that joined this cluster, so it may lack \
         votes and log entries; reattach the original directory, or remove the node from the \
         cluster and add it again under a new id"
    )]
    Forgetful {
        /// The node.
        node: u64,
    },
    /// The consensus engine failed.
    #[error("consensus engine: {0}")]
    Engine(String),
}
