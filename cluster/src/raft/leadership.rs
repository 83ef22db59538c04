//! A replica's view of leadership, and leadership transfer.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};

use super::Replica;
use super::quorum::{self, has_applied_own_entry};
use super::types::TypeConfig;
use crate::clock;
use crate::types::NodeId;

/// A leader without quorum contact for this long is considered partitioned.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(2);

const CONFIRMATION_POLL: Duration = Duration::from_millis(20);

/// A leader and its term. Later leaderships compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Leadership {
    /// The Raft term.
    pub(crate) term: u64,
    /// The leader.
    pub(crate) node: NodeId,
}

impl Replica {
    /// The shard's leader as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        // A returning former leader names itself until it learns of the current one.
        let known = |leader: &u64| *leader != metrics.id || metrics.state.is_leader();
        metrics.current_leader.filter(|leader| known(leader) && !self.is_sidelined()).map(NodeId)
    }

    /// The newest known leadership, unless this replica held it and has stepped down.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|_| !self.is_sidelined())?;
        let stands = leader != metrics.id || self.leads_on(&metrics);
        stands.then_some(Leadership { term: metrics.current_term, node: NodeId(leader) })
    }

    /// Whether this replica leads but has had no majority response for [`QUORUM_SILENCE_MAX`].
    pub(crate) fn quorum_lost(&self) -> bool {
        let metrics = self.raft.metrics();
        let silence = quorum::silence(&metrics.borrow_watched());
        silence.is_none_or(|silence| silence > QUORUM_SILENCE_MAX)
    }

    /// Whether this replica considers itself the elected leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader() && !self.is_sidelined()
    }

    /// Whether this replica leads, is not transferring leadership, and has applied an entry of its
    /// own, and therefore all earlier committed entries.
    pub(crate) fn takes_proposals(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.leads_on(&metrics) && has_applied_own_entry(&metrics)
    }

    /// Whether this replica leads and has not given that up: it takes proposals, or soon will.
    pub(crate) fn leads(&self) -> bool {
        self.leads_on(&self.raft.metrics().borrow_watched())
    }

    pub(super) fn leads_on(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        metrics.state.is_leader()
            && metrics.current_term != self.left_term.load(Ordering::Acquire)
            && !self.is_sidelined()
    }

    /// Waits until a quorum has acknowledged this new leader, so that Raft accepts proposals.
    /// Returns `false` if leadership is lost. Earlier entries may still be unapplied; see
    /// [`Replica::has_caught_up`].
    pub(crate) async fn begins_to_lead(&self) -> bool {
        self.while_it_leads(|metrics| {
            metrics.last_quorum_acked.is_some() || has_applied_own_entry(metrics)
        })
        .await
    }

    /// Waits until a new leader has applied all earlier entries; `false` if leadership is lost.
    pub(crate) async fn has_caught_up(&self) -> bool {
        self.while_it_leads(has_applied_own_entry).await
    }

    /// Waits until a quorum has confirmed this leader after the call; `false` if leadership is
    /// lost. The applied state then has everything that any replica had applied before the call.
    pub(crate) async fn is_confirmed_again(&self) -> bool {
        let called_at = clock::now();
        while self.takes_proposals() && !self.quorum_lost() {
            let waited = clock::now().duration_since(called_at);
            if self.confirmed().is_some_and(|confirmation| confirmation.age <= waited) {
                return true;
            }
            tokio::time::sleep(CONFIRMATION_POLL).await;
        }
        false
    }

    /// Waits until `so_far` holds; `false` if leadership is lost.
    async fn while_it_leads(&self, so_far: impl Fn(&RaftMetrics<TypeConfig>) -> bool) -> bool {
        self.until(|metrics| match self.leads_on(metrics) {
            true => so_far(metrics).then_some(true),
            false => Some(false),
        })
        .await
    }

    /// Waits until `node` has persisted every applied entry; `false` if this replica does not lead.
    pub(crate) async fn keeps_up(&self, node: NodeId) -> bool {
        self.until(|metrics| {
            let replication = metrics.replication.as_ref();
            let Some(replication) = replication else { return Some(false) };
            let matched = replication.get(&node.0).and_then(|log_id| log_id.as_ref());
            (has_applied_own_entry(metrics) && matched >= metrics.last_applied.as_ref())
                .then_some(true)
        })
        .await
    }

    /// Waits until `node` has persisted every entry that is committed now. Unlike
    /// [`Replica::keeps_up`], it does not depend on this replica applying them.
    pub(crate) async fn reaches_commit_index(&self, node: NodeId) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        self.while_it_leads(|metrics| {
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&node.0)?);
            matched >= committed
        })
        .await
    }

    /// Waits until a leader is known that is not this replica; whether it is `node`.
    pub(crate) async fn led_by(&self, node: NodeId) -> bool {
        self.until(|metrics| {
            let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
            Some(leader == node.0)
        })
        .await
    }

    /// Resolves when a leader is known that is not `node`.
    pub(crate) async fn leader_changed(&self, node: Option<NodeId>) {
        // Every forwarded request waits here. The full metrics change several times per entry.
        let mut changes = self.raft.server_metrics();
        while self.leader().is_none_or(|leader| Some(leader) == node) {
            if changes.changed().await.is_err() {
                // Raft has stopped.
                return std::future::pending().await;
            }
        }
    }

    /// Starts a transfer to `to`; [`Replica::leader`] shows the result. This replica proposes
    /// nothing more in this term, even if the transfer fails.
    pub(crate) async fn transfer_leader(&self, to: NodeId) {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.left_term.store(term, Ordering::Release);
        if self.raft.trigger().transfer_leader(to.0).await.is_err() {
            tracing::debug!(shard = self.shard.0, "no transfer: raft has stopped");
        }
    }
}
