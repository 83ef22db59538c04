//! The health report that a node sends to other nodes and to gateways.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{CallError, Request, Transport};
use crate::types::{NodeId, ShardId};

/// A report is built from memory, so this covers only the round trip.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1500);

/// A node's view of itself. Faults are phrases that follow the words "node N".
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Why none of its replicas can be relied on.
    pub(super) fault: Option<String>,
    /// The nodes that it can send requests to.
    pub(super) connected: Vec<NodeId>,
    pub(super) replicas: Vec<ReplicaReport>,
}

/// The state of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    pub(super) shard: u16,
    pub(super) applied: u64,
    pub(super) voter_sets: Vec<Vec<NodeId>>,
    /// Why it cannot be relied on.
    pub(super) fault: Option<String>,
    /// Whether it is the leader and the fault keeps the whole shard from serving.
    pub(super) blocks_shard: bool,
}

impl Report {
    /// Requests a node's report. A failure becomes a report with a fault and no replicas.
    pub(super) async fn fetch(transport: &dyn Transport, node: NodeId) -> Self {
        let request = Request { kind: Opcode::Health.into(), shard: NO_SHARD, body: Bytes::new() };
        let fault = match transport.call(node, request, TIMEOUT).await {
            Ok(body) => match codec::decode(codec::HEALTH, &body) {
                Ok(report) => return report,
                Err(_) => "sent an unreadable health report",
            },
            Err(CallError::Refused) => {
                "does not report its health (it is starting, overloaded or runs an older release)"
            }
            Err(_) => "is unreachable",
        };
        Self { fault: Some(fault.to_owned()), ..Self::default() }
    }

    /// Whether the node sent this report, which then lists at least its metadata replica.
    pub(super) fn was_received(&self) -> bool {
        !self.replicas.is_empty()
    }

    pub(super) fn replica(&self, shard: ShardId) -> Option<&ReplicaReport> {
        self.replicas.iter().find(|replica| replica.shard == shard.0)
    }
}
