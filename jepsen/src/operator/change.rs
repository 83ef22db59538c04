//! Cluster changes and their completion conditions.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::{nodes_of, shard_status};

/// A cluster change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A node joins.
    Add(u8),
    /// A node is removed, running or not.
    Remove(u8),
    /// A replica moves to another node.
    Move {
        /// The shard.
        shard: u16,
        /// The source node.
        from: u8,
        /// The destination node.
        to: u8,
    },
    /// Leadership is transferred.
    Transfer {
        /// The shard.
        shard: u16,
        /// The new leader.
        to: u8,
    },
    /// A process is restarted gracefully.
    Restart(u8),
    /// A policy with these guest tenants is applied.
    Policy(Vec<String>),
}

/// The response to a change request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeResponse {
    /// Accepted: the change has completed or eventually will.
    Yes,
    /// Rejected, with the reason.
    No(String),
    /// The outcome is unknown, and the request can be retried.
    Unclear(String),
}

impl Change {
    /// Whether `status` shows the change as complete. `superseded` means that a concurrent change
    /// may have moved the shard again.
    pub fn is_done(&self, status: &Value, superseded: bool) -> bool {
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        match self {
            Self::Add(id) => match nodes.find(|node| node["id"] == *id) {
                Some(node) => node["standing"] == "active",
                None => false,
            },
            Self::Remove(id) => nodes.all(|node| node["id"] != *id),
            Self::Move { shard, from, to } => {
                let shard = shard_status(status, *shard);
                let replicas = nodes_of(&shard["replicas"]);
                let there = replicas.contains(to) && !replicas.contains(from);
                // A shard may be dropped while it moves.
                shard["moving_to"].is_null() && (there || superseded || shard.is_null())
            }
            // These complete with their response, or are observed on the process.
            Self::Transfer { .. } | Self::Policy(_) | Self::Restart(_) => true,
        }
    }

    /// Whether the change can affect shard placement.
    pub fn moves_shards(&self) -> bool {
        matches!(self, Self::Add(_) | Self::Remove(_) | Self::Move { .. } | Self::Policy(_))
    }

    /// The process that the change starts or stops.
    pub fn process(&self) -> Option<u8> {
        match self {
            Self::Add(id) | Self::Remove(id) | Self::Restart(id) => Some(*id),
            _ => None,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(id) => write!(f, "add node {id}"),
            Self::Remove(id) => write!(f, "remove node {id}"),
            Self::Move { shard, from, to } => write!(f, "move shard {shard} from {from} to {to}"),
            Self::Transfer { shard, to } => {
                write!(f, "transfer leadership of shard {shard} to {to}")
            }
            Self::Restart(id) => write!(f, "restart {id}"),
            Self::Policy(guests) => write!(f, "apply a policy with guest tenants {guests:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_is_done_when_the_cluster_shows_it() {
        let status = json!({
            "nodes": [{ "id": 1, "standing": "active" }, { "id": 6, "standing": "joining" }],
            "shards": [
                { "id": 0, "replicas": [1, 2, 3] },
                { "id": 4, "replicas": [1, 2, 3], "moving_to": [4, 2, 3] },
                { "id": 5, "replicas": [4, 2, 3] },
            ],
        });
        let done = |change: Change| change.is_done(&status, false);
        assert!(done(Change::Add(1)) && !done(Change::Add(6)) && !done(Change::Add(7)));
        assert!(done(Change::Remove(7)) && !done(Change::Remove(6)));
        let replica_move = |shard| Change::Move { shard, from: 1, to: 4 };
        assert_eq!([0, 4, 5].map(|shard| done(replica_move(shard))), [false, false, true]);
        assert!(done(replica_move(1)), "the shard has been dropped");
        assert_eq!(
            [0, 4, 5].map(|it| replica_move(it).is_done(&status, true)),
            [true, false, true]
        );
    }
}
