//! Detects a rollback that is too short for the serial numbers, by the entries that it has lost.
//!
//! A leader reports the last entry that a node has acknowledged, and keeps reporting a lost one
//! until it has sent it again. It sends nothing while the node is on probation. If each such report
//! counted, it would fence the node again as soon as an operator had accepted the rollback.
//!
//! A fenced node acknowledges nothing to a peer before that peer has stored one of its raised
//! numbers. Whatever a peer reports without such a number was therefore lost in a known rollback.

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

    /// The acknowledged entry of `shard` in `report`, unless its loss would be no news.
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

        // The report that ends the probation repeats this entry, beside a raised number.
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

    /// Whether this replica lacks a committed entry that it `acknowledged` and never dropped.
    async fn has_lost(&self, acknowledged: Option<LogId>) -> io::Result<bool> {
        let mut log = LogStore::new(self.log.clone());
        Ok(acknowledged > log.get_log_state().await?.last_log_id.max(log.dropped()?))
    }
}
