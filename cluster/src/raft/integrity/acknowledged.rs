//! Detects a rollback that is too short to show in the serial numbers, by the entries that it lost.
//!
//! Serial numbers advance about once a second. Suppose that node 2's disk is copied, node 2
//! acknowledges entry 90 a moment later, and it then restarts from the copy. Its serial numbers may
//! still be up to date, although entry 90 is gone. So a leader also reports the last committed
//! entry that the receiver has acknowledged. A starting node that lacks that entry sidelines
//! itself.
//!
//! The same loss must not sideline the node twice. The leader keeps reporting entry 90 until it has
//! sent that entry again, and it sends nothing while node 2 is on [probation](super::probation). If
//! each of those reports counted, node 2 would be sidelined again as soon as an operator had
//! accepted the rollback.
//!
//! The serial numbers tell an old loss from a new one. A sidelined node raises its numbers, and
//! acknowledges nothing to a peer until that peer has stored a raised number. So if a report
//! carries no raised number, its entry was acknowledged before a rollback that is already known.
//! The node *writes off* that entry, and no longer checks for it.

use std::io;

use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftLogStorage;

use super::{Fault, Integrity, Report};
use crate::raft::Replica;
use crate::raft::log_store::LogStore;
use crate::raft::types::LogId;
use crate::types::{NodeId, ShardId};

impl Integrity {
    /// Whether `report` shows that `replicas` have lost entries since the last detected rollback.
    pub(super) async fn has_lost_entries(
        &self,
        peer: NodeId,
        report: &Report,
        replicas: &[Replica],
    ) -> io::Result<bool> {
        let mut has_lost = false;
        for replica in replicas {
            let acknowledged = self.unchecked_acknowledgement(peer, report, replica.shard);
            if acknowledged.is_some() && Fault::allows_raft(replica.fault()) {
                has_lost |= replica.has_lost(acknowledged).await?;
            }
        }
        Ok(has_lost)
    }

    /// The entry of `shard` that `report` says this node has acknowledged, if the log must be
    /// checked for it. `None` if the entry is written off, or if `peer` has already verified this
    /// node.
    pub(super) fn unchecked_acknowledgement(
        &self,
        peer: NodeId,
        report: &Report,
        shard: ShardId,
    ) -> Option<LogId> {
        let acknowledged = LogId::from(report.groups.get(&shard.0)?.acknowledged?);
        let mut state = self.lock();
        let predates_rollback = state.ledger.predates_rollback(report.serials.witnessed);
        let session = state.sessions.entry(peer).or_default();

        // Remember the entry, because the report that ends the probation repeats it. That report
        // carries a raised number, so the entry would otherwise look like a new loss.
        if predates_rollback {
            session.written_off.insert(shard, acknowledged);
        }
        let is_written_off = session.written_off.get(&shard) >= Some(&acknowledged);
        (!session.verified && !is_written_off).then_some(acknowledged)
    }
}

impl Replica {
    /// If this replica leads: the last committed entry that `peer` acknowledged.
    pub(super) fn acknowledged_by(&self, peer: NodeId) -> Option<LogId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = *metrics.replication.as_ref()?.get(&peer.0)?;
        matched.min(metrics.last_applied)
    }

    /// Whether this replica lacks a committed entry that it has `acknowledged`. Entries that it
    /// dropped on purpose, when it left its group, do not count as lost.
    async fn has_lost(&self, acknowledged: Option<LogId>) -> io::Result<bool> {
        let mut log = LogStore::new(self.log.clone());
        Ok(acknowledged > log.get_log_state().await?.last_log_id.max(log.dropped()?))
    }
}
