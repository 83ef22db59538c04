//! Tracks which nodes can lead shards, and routes leadership transfers.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::Router;
use super::confirmation::{Eligibility, fetch_confirmation};
use crate::clock::{self, ClockFault};
use crate::codec;
use crate::raft::Fault;
use crate::runtime::task;
use crate::shard::{ShardHandle, TransferError};
use crate::timings::POLL_INTERVAL;
use crate::transport::Reply;
use crate::types::{NodeId, ShardId};

/// How long a report stays valid: several poll intervals.
const REPORT_TTL: Duration = Duration::from_millis(4 * POLL_INTERVAL.as_millis() as u64);

/// The known eligibility of each node.
#[derive(Default)]
pub(crate) struct EligibilityTable(Mutex<Reports>);

#[derive(Default)]
struct Reports {
    own: Eligibility,
    /// Each peer's last report and its time.
    peers: BTreeMap<NodeId, (Eligibility, Instant)>,
}

impl EligibilityTable {
    /// This node's eligibility.
    pub(super) fn own(&self) -> Eligibility {
        self.lock().own
    }

    /// Records a peer's response to a poll. It counts from now, or a distant peer would seem to
    /// come and go between two polls.
    pub(crate) fn record(&self, peer: NodeId, eligibility: Eligibility) {
        self.lock().peers.insert(peer, (eligibility, clock::now()));
    }

    /// The `nodes` that recently reported `eligibility`.
    pub(crate) fn of(&self, mut nodes: Vec<NodeId>, eligibility: Eligibility) -> Vec<NodeId> {
        let (reports, now) = (self.lock(), clock::now());
        nodes.retain(|node| {
            reports.peers.get(node).is_some_and(|(report, at)| {
                *report == eligibility && now.saturating_duration_since(*at) <= REPORT_TTL
            })
        });
        nodes
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.0.lock().expect("nothing panics while it holds the words")
    }
}

impl Router {
    /// Sets this node's eligibility. Peers learn it on their next poll.
    pub(crate) fn set_eligibility(&self, eligibility: Eligibility) {
        self.eligibilities.lock().own = eligibility;
    }

    /// Whether this node can lead shards.
    pub(crate) fn is_fit(&self) -> bool {
        self.eligibilities.own() == Eligibility::Fit
    }

    /// Why this process, or the worst of its replicas, is kept out of the cluster.
    pub(crate) fn alarm(&self) -> Option<String> {
        if let Some(rejection) = self.transport.processes().rejection() {
            return Some(rejection);
        }

        let faults = self.groups().filter_map(|id| Some((id, self.replica(id)?.fault()?)));
        Some(match faults.min_by_key(|(_, fault)| *fault == Fault::RolledBack)? {
            (ShardId::META, fault) => format!("metadata group: {fault}"),
            (shard, fault) => format!("shard {shard}: {fault}"),
        })
    }

    /// Why this node cannot lead, if it cannot, and what its operator should do.
    pub(crate) fn unfitness(&self) -> Option<String> {
        if self.is_fit() {
            return None;
        }

        Some(self.alarm().unwrap_or_else(|| match self.guard.reading().distrust {
            Some(ClockFault::Unconfirmed { responding, needed }) => format!(
                "it reaches {responding} of the {needed} nodes that make a majority. Start the \
                 others, or check the links to them"
            ),
            Some(fault @ (ClockFault::Off { .. } | ClockFault::Misaligned { .. })) => {
                format!("its {fault}. Check the time service of its host")
            }
            _ if self.has_full_disk(self.own) => {
                "its disk is full. Free some space, or enlarge the volume".to_owned()
            }
            _ => "it is starting or stopping. If that lasts, check its /readyz".to_owned(),
        }))
    }

    /// Whether a peer recently reported that it is stopping, or has another fault.
    pub(super) fn is_unfit(&self, peer: NodeId) -> bool {
        !self.eligibilities.of(vec![peer], Eligibility::Unfit).is_empty()
    }

    /// Whether `node`, local or remote, recently reported a full disk.
    pub(crate) fn has_full_disk(&self, node: NodeId) -> bool {
        match node == self.own {
            true => self.eligibilities.own() == Eligibility::DiskFull,
            false => !self.eligibilities.of(vec![node], Eligibility::DiskFull).is_empty(),
        }
    }

    /// Whether the replicas of `shard` that have free disk space fall short of a majority.
    pub(crate) fn lacks_disk_quorum(&self, shard: ShardId) -> bool {
        let meta = self.meta().borrow().clone();
        meta.shards.get(usize::from(shard.0)).is_some_and(|placement| {
            let full = placement.replicas.iter().filter(|node| self.has_full_disk(**node)).count();
            full > 0 && 2 * full >= placement.replicas.len()
        })
    }

    /// The connected peers that recently reported as eligible.
    pub(crate) fn fit_peers(&self) -> Vec<NodeId> {
        self.eligibilities.of(self.transport.connected(), Eligibility::Fit)
    }

    /// Whether `peer` recently reported that none of its replicas is sidelined.
    pub(crate) fn has_sound_replicas(&self, peer: NodeId) -> bool {
        let has_reported = |eligibility| !self.eligibilities.of(vec![peer], eligibility).is_empty();
        has_reported(Eligibility::Fit) || has_reported(Eligibility::DiskFull)
    }

    /// Polls `node` for its current eligibility.
    pub(crate) async fn is_fit_now(&self, node: NodeId) -> bool {
        fetch_confirmation(&*self.transport, node)
            .await
            .is_some_and(|(report, _)| report.eligibility == Eligibility::Fit)
    }

    /// Transfers a shard's leadership to `to`.
    ///
    /// # Errors
    /// If the transfer failed or its outcome is unknown.
    pub(crate) async fn transfer_leadership(
        &self,
        id: ShardId,
        to: NodeId,
    ) -> Result<(), TransferError> {
        if self.shard_ids().all(|shard| shard != id) {
            return Err(TransferError::NoShard);
        }
        let leader = self.require_leader(id)?;
        if leader == to {
            let lost = leader == self.own && self.replica(id).is_some_and(|it| it.quorum_lost());
            return if lost { Err(TransferError::NotLeader) } else { Ok(()) };
        }
        if leader == self.own {
            let shard = self.shard(id).ok_or(TransferError::NotLeader)?;
            return shard.transfer_leadership(to).await;
        }
        let remote = self.remote_leader(leader, id);
        let moved = remote.transfer_leadership(to).await;
        if matches!(moved, Ok(()) | Err(TransferError::NotLeader | TransferError::NotElected)) {
            // The leader has changed, or may have.
            self.invalidate_leader(&remote);
        }
        moved
    }

    /// Serves a forwarded leadership transfer.
    pub(crate) fn serve_transfer(&self, id: ShardId, body: &[u8], reply: Reply) {
        let Some(shard) = self.shard(id) else { return reply.refuse() };
        let Ok(to) = codec::decode::<NodeId>(codec::TRANSFER_LEADER, body) else {
            tracing::warn!(shard = id.0, "leadership transfer request is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let moved: Result<(), TransferError> =
                ShardHandle::transfer_leadership(&shard, to).await;
            reply.send(codec::encode(codec::TRANSFER_LEADER_RESPONSE, &moved).into());
        });
    }
}
