//! Readiness and the safe-to-stop check, both based on the progress of replicas.
//!
//! Each node watches its own replicas and storage (`monitor`, `tracker`) and reports on them
//! (`report`). A missing report does not affect readiness, so that a node is ready beside peers of
//! an older release. The safe-to-stop check (`stop_check`) treats it as a failed node. `traffic`
//! compares this process with the others, for load balancers, and `services` their health checks.

mod ephemeral;
mod healing;
mod monitor;
mod pauses;
pub(crate) mod queue;
mod replication;
mod report;
pub(crate) mod services;
mod stop_check;
mod tracker;
pub(crate) mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::watch;

pub use self::ephemeral::EphemeralStorage;
pub use self::healing::HealingStatus;
use self::monitor::Monitor;
use self::queue::QueueWatch;
pub use self::queue::{IndeterminateSummary, QueueGrowth};
pub use self::replication::NodeReplication;
pub(crate) use self::report::Report;
use self::services::Services;
pub use self::stop_check::QuorumRisk;
use self::traffic::Traffic;
use crate::clock;
use crate::control::ControlPlane;
use crate::router::Router;
use crate::transport::{Duplicate, Reply, UnverifiedCopy};
use crate::types::{NodeId, ShardId};

/// How often the reports of shard leaders are refreshed for readiness.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the safe-to-stop check lets followers catch up, and how often it polls them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const CATCH_UP_POLL: Duration = Duration::from_millis(200);

/// The health of the cluster as seen from one process.
pub(crate) struct Health {
    router: Arc<Router>,
    pub(crate) monitor: Monitor,
    pub(crate) queue: QueueWatch,
    pub(crate) traffic: Traffic,
    pub(crate) services: Services,
    reports: watch::Sender<Arc<BTreeMap<NodeId, Report>>>,
}

impl Health {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        let (monitor, queue) = (Monitor::new(router.own()), QueueWatch::new(router.clone()));
        Self {
            router,
            monitor,
            queue,
            traffic: Traffic::default(),
            services: Services::default(),
            reports: watch::Sender::default(),
        }
    }

    /// Refreshes the reports of all nodes until the future is dropped.
    pub(crate) async fn poll(&self) {
        join(self.poll_health(), self.router.poll_storage()).await;
    }

    async fn poll_health(&self) {
        loop {
            self.reports.send_replace(self.fetch_reports().await.into());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The reports of the last poll. It hands out no lock guard, because a caller that took a
    /// second one would deadlock with a poll that waits between the two.
    fn reports(&self) -> Arc<BTreeMap<NodeId, Report>> {
        self.reports.borrow().clone()
    }

    /// Sends the local node's report.
    pub(crate) fn serve(&self, reply: Reply) {
        reply.send(self.monitor.report(&self.router).respond().into());
    }

    pub(crate) fn ephemeral_storage(&self, node: NodeId) -> Option<EphemeralStorage> {
        if node == self.router.own() {
            return self.monitor.report(&self.router).ephemeral_storage;
        }
        self.reports().get(&node)?.ephemeral_storage
    }

    /// The fault that `node` reports about itself.
    pub(crate) fn fault(&self, node: NodeId) -> Option<String> {
        if node == self.router.own() {
            return self.monitor.report(&self.router).fault;
        }
        self.reports().get(&node).filter(|report| report.was_received())?.fault.clone()
    }

    /// Whether that fault is only that `node` turns its clients away.
    pub(crate) fn refuses_clients(&self, node: NodeId) -> bool {
        if node == self.router.own() {
            return self.monitor.report(&self.router).refuses_clients();
        }
        self.reports().get(&node).is_some_and(Report::refuses_clients)
    }

    /// The processes that any node rejects.
    pub(crate) fn duplicates(&self) -> Vec<Duplicate> {
        let reports = self.reports();
        let all = BTreeSet::from_iter(reports.values().flat_map(|report| &report.duplicates));
        all.into_iter().cloned().collect()
    }

    /// The copies that any node has reported.
    pub(crate) fn unverified_copies(&self) -> Vec<UnverifiedCopy> {
        self.reports().values().flat_map(|report| report.unverified_copies.clone()).collect()
    }

    /// Why this process is not ready. Causes come before their symptoms.
    pub(crate) fn unready(&self, control: &ControlPlane) -> Option<String> {
        let monitor = (!self.router.own().is_gateway()).then_some(&self.monitor);
        monitor
            .and_then(|monitor| monitor.node_unready(&self.router))
            .or_else(|| control.status.obstacle())
            .or_else(|| self.stalled_leader())
            .or_else(|| monitor?.replica_unready(&self.router))
    }

    /// The Raft groups that would have no quorum without `node`.
    pub(crate) async fn quorum_risks(&self, node: NodeId) -> Vec<QuorumRisk> {
        let deadline = clock::now() + CATCH_UP_TIMEOUT;
        let mut reports = self.fetch_reports().await;
        // The targets are fixed at the start: under load no follower has the newest entry.
        let target = |id| {
            let applied = reports.values().filter_map(|report| Some(report.replica(id)?.applied));
            (id, applied.chain(self.router.leader_applied(id)).max().unwrap_or(0))
        };
        let targets: Vec<_> = self.router.shard_ids().chain([ShardId::META]).map(target).collect();
        loop {
            let meta = self.router.metadata();
            let risks = Vec::from_iter(targets.iter().filter_map(|&(id, target)| {
                let placement = meta.shards.get(usize::from(id.0));
                stop_check::Group { id, target, placement, reports: &reports }.risk_without(node)
            }));
            if risks.is_empty() || clock::now() >= deadline {
                return risks;
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
            reports = self.fetch_reports().await;
        }
    }

    /// The replication state of every node, as of the last poll.
    pub(crate) fn replication(&self) -> Vec<NodeReplication> {
        replication::from_reports(&self.reports())
    }

    fn stalled_leader(&self) -> Option<String> {
        let reports = self.reports();
        self.router.shard_ids().find_map(|id| {
            let leader = self.router.leader(id)?;
            let replica = reports.get(&leader)?.replica(id).filter(|it| it.blocks_shard)?;
            Some(format!("shard {id}: its leader, node {leader}, {}", replica.fault.as_ref()?))
        })
    }

    async fn fetch_reports(&self) -> BTreeMap<NodeId, Report> {
        let meta = self.router.metadata();
        let fetch = |node: NodeId| async move {
            if node == self.router.own() {
                return (node, self.monitor.report(&self.router));
            }
            (node, Report::fetch(self.router.transport(), node).await)
        };
        join_all(meta.nodes.keys().copied().map(fetch)).await.into_iter().collect()
    }
}
