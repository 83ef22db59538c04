//! Process and cluster status, for operators.

use std::time::Duration;

use protocol::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::Peer;
use crate::meta::{MemberState, Placement};
use crate::raft::ReplicaStatus;
use crate::types::{NodeId, ShardId};

/// The state of the continuous backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Where it is stored.
    pub location: String,
    /// It has every write that was acknowledged before this cluster time. `None` until a node has
    /// seen a complete backup.
    pub complete_until: Option<Timestamp>,
    /// When the reporting node began to back up.
    pub started_at: Timestamp,
    /// Its size.
    pub bytes: u64,
    /// Why the last round failed, if it did.
    pub error: Option<String>,
    /// Whether it has keys that the cluster lacks, so that it continues only in a new location.
    #[serde(skip)]
    pub is_stopped: bool,
}

impl BackupStatus {
    /// How far the backup is behind at cluster time `now`; at least that if there is none yet.
    pub fn lag(&self, now: Timestamp) -> Duration {
        now.since(self.complete_until.unwrap_or(self.started_at)).to_std()
    }
}

/// Whether this process can serve claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Every shard has a leader that this node reaches, and the clock is trusted.
    Ready,
    /// Not ready, with the reason.
    NotReady(String),
}

impl From<Option<String>> for Readiness {
    /// Ready unless there is a reason not to be.
    fn from(obstacle: Option<String>) -> Self {
        obstacle.map_or(Self::Ready, Self::NotReady)
    }
}

/// The cluster as one process sees it.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node id; `None` on a standalone gateway.
    pub id: Option<NodeId>,
    /// Every shard as this process sees it.
    pub shards: Vec<ShardStatus>,
    /// This node's wall clock offset from the cluster median in milliseconds, positive if ahead.
    /// `None` without samples from a majority.
    pub clock_offset_ms: Option<i64>,
    /// Whether this process may timestamp log entries and claims.
    pub clock_trusted: bool,
    /// The nodes of the cluster, this one among them.
    pub members: Vec<MemberStatus>,
}

/// A member of the cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The node's id, region and address.
    pub peer: Peer,
    /// Whether it is connected, or this node itself.
    pub connected: bool,
    /// Whether it recently reported that it can lead shards: it is healthy and not stopping.
    pub fit: bool,
    /// The node's membership state.
    pub standing: MemberState,
}

/// A shard as one process sees it.
#[derive(Clone, Debug)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// Its leader, where one is known.
    pub leader: Option<NodeId>,
    /// The replica of this node, where it has one.
    pub replica: Option<ReplicaStatus>,
    /// The current and target nodes of a shard's replicas.
    pub placement: Placement,
}
