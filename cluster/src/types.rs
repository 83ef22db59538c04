//! Identifiers and value types shared by all modules of this crate.

pub(crate) mod address;

use std::fmt;

use protocol::Timestamp;
use serde::{Deserialize, Serialize};

/// Identifies a node of a cluster; chosen by the operator, never reused. Below 2^63.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// IDs at or above this value are reserved for stateless gateways.
const GATEWAYS: u64 = 1 << 63;

impl NodeId {
    /// An ephemeral ID for a stateless gateway, derived from `random` at startup.
    pub(crate) const fn of_gateway(random: u64) -> Self {
        Self(random | GATEWAYS)
    }

    /// Whether this ID belongs to a stateless gateway.
    pub(crate) const fn is_gateway(self) -> bool {
        self.0 >= GATEWAYS
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The shard count of a process whose cluster has changed its shard sets. Only peers of feature
/// version 7 can connect then.
pub(crate) const ANY_SHARD_COUNT: u16 = 0;

/// Identifies a shard of a cluster. IDs count from 0 and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The Raft group that stores cluster metadata. Its ID is outside the range of record shards.
    pub(crate) const META: Self = Self(u16::MAX);

    /// Addresses the node itself, in the write-ahead log and in peer requests. It is not a group.
    pub(crate) const NODE: Self = Self(u16::MAX - 1);
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A tenant's storage limits. A record counts from its claim until shortly after its retention
/// ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The maximum number of records; `None` for no limit.
    pub records: Option<u64>,
    /// The maximum total size, including names and stored responses; `None` for no limit.
    pub bytes: Option<u64>,
}

/// A number of records, and when they will be gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCount {
    /// All records.
    pub records: u64,
    /// Those that never expire: they are indeterminate or kept forever.
    pub permanent: u64,
    /// When the last of the others expires, in shard time. Running requests are estimated.
    pub expires_at: Timestamp,
}

impl RecordCount {
    /// Adds `other` to this count.
    pub fn add(&mut self, other: Self) {
        self.records += other.records;
        self.permanent += other.permanent;
        self.expires_at = self.expires_at.max(other.expires_at);
    }
}
