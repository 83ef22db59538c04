//! The cluster client, used by nodes and standalone gateways.

mod annex;
mod backup;
pub(crate) mod capacity;
pub(crate) mod ephemeral;
mod extension;
pub(crate) mod faults;
pub(crate) mod gauges;
mod healing;
mod hold;
mod journals;
mod metadata;
mod naming;
mod network;
mod queue;
pub(crate) mod queue_use;
pub(crate) mod remote;
pub(crate) mod reports;
pub(crate) mod scan;
mod search;
pub(crate) mod shard_sets;
mod sizing;
pub(crate) mod traffic;
pub(crate) mod wipes;
mod zones;

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::naming::Qualifier;
use protocol::{Claim, Command, CommandOutput, RecordName, ShardPosition, Timestamp};

use crate::clock::{AcceptError, Clock, ClusterTime};
use crate::config::Secret;
use crate::control::ControlPlane;
use crate::control::report::{NodeStatus, Readiness};
use crate::control::stats::Stats;
use crate::error::SubmitError;
use crate::flow::Claimant;
use crate::health::{Health, NodeReplication, QuorumRisk};
use crate::raft::{IndeterminateRecord, RecordLookup, ShardDigest};
use crate::router::{ClaimError, Router};
use crate::shard::TransferError;
use crate::types::{NodeId, ShardId};

/// Submits commands to local or remote replicas. Clones share state.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// Sent with claims, imports and expiries.
    qualifier: Option<Qualifier>,
}

struct Inner {
    router: Arc<Router>,
    control: ControlPlane,
    health: Health,
    clock: Arc<dyn Clock>,
    outline_secret: [u8; 32],
    obstacle: ReadinessCheck,
}

/// Returns a local reason why the process is not ready, if any.
pub(crate) type ReadinessCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

impl Client {
    /// Creates a client for the cluster with this secret and name.
    pub(crate) fn new(
        router: Arc<Router>,
        clock: Arc<dyn Clock>,
        secret: &Secret,
        cluster: &str,
        obstacle: ReadinessCheck,
    ) -> Self {
        let outline_secret = secret.outlines(cluster);
        let control = ControlPlane::new(&router);
        let health = Health::new(router.clone());
        let inner = Arc::new(Inner { router, control, health, clock, outline_secret, obstacle });
        Self { inner, qualifier: None }
    }

    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.inner.router
    }

    pub(crate) fn health(&self) -> &Health {
        &self.inner.health
    }

    pub(crate) fn control(&self) -> &ControlPlane {
        &self.inner.control
    }

    /// Transfers a shard's leadership to `to`. No command is lost; new ones wait for the new
    /// leader. A healthy cluster rebalances its leaders a few seconds later.
    ///
    /// # Errors
    /// If the transfer failed or its outcome is unknown.
    pub async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<(), TransferError> {
        self.inner.router.transfer_leadership(shard, to).await
    }

    /// The position to attach to a claim for `name`: the highest index seen for its shard and an
    /// estimate of the leader's clock.
    ///
    /// # Errors
    /// If the local clock is not trusted. The claim must not be submitted.
    pub fn seen(&self, name: &RecordName) -> Result<ShardPosition, SubmitError> {
        self.inner.router.seen(name)
    }

    /// The wall clock as this process reads it, for times that other systems issue or check.
    pub fn wall(&self) -> Timestamp {
        self.inner.clock.wall()
    }

    /// Cluster time, which the times in records and metadata are compared with.
    pub fn time(&self) -> Timestamp {
        self.inner.router.guard().time()
    }

    /// Cluster time, and how it relates to the wall clocks.
    pub fn cluster_time(&self) -> ClusterTime {
        self.inner.router.guard().cluster_time()
    }

    /// Sets cluster time to the nodes' wall clocks, and returns the step in milliseconds. No
    /// retention or lease ends earlier because of it.
    ///
    /// # Errors
    /// See [`AcceptError`]. The call is safe to repeat.
    pub async fn accept_clock_step(&self) -> Result<i64, AcceptError> {
        self.inner.router.accept_clock_step().await
    }

    /// Monotonic time that includes system suspend. Used to measure leases.
    pub fn boot(&self) -> Duration {
        self.inner.clock.boot()
    }

    /// The cluster-wide key for the request hashes in records. It is never stored in a record.
    pub fn outline_secret(&self) -> [u8; 32] {
        self.inner.outline_secret
    }

    /// Whether this process can serve claims.
    pub fn readiness(&self) -> Readiness {
        (self.inner.obstacle)().or_else(|| self.health().unready(self.control())).into()
    }

    /// The Raft groups that are not known to keep their quorum if `node` stops now; empty if it is
    /// safe to stop. Queries every node, and takes a few seconds if one is down or behind.
    pub async fn quorum_risks(&self, node: NodeId) -> Vec<QuorumRisk> {
        self.health().quorum_risks(node).await
    }

    /// The replication state of every node, polled once per second.
    pub fn replication(&self) -> Vec<NodeReplication> {
        self.health().replication()
    }

    /// Recent statistics of all processes.
    pub fn stats(&self) -> &Stats {
        &self.inner.control.stats
    }

    /// The cluster as this process sees it.
    pub fn status(&self) -> NodeStatus {
        self.inner.control.status.status()
    }

    /// The digest of the local replica of a shard, if any. Scans every record; scans run one at a
    /// time.
    ///
    /// # Errors
    /// `Stopping` when the records cannot be read.
    pub async fn digest(&self, shard: ShardId) -> Result<Option<ShardDigest>, SubmitError> {
        self.inner.control.status.digest(shard).await
    }
}

/// What accompanies a claim within its own process.
#[derive(Clone, Copy, Debug)]
pub struct ClaimOptions {
    /// Whose share of a full link it uses. By default, the claim's name and operation decide.
    pub claimant: Option<Claimant>,
    /// Whether a replica may replay the response, as in [`Client::submit_or_repeat`].
    pub may_repeat: bool,
}

impl Client {
    /// Submits `command` to its shard's leader and waits until it is durable on a majority.
    ///
    /// Definite failures to reach the leader are retried until `deadline`; indefinite ones never
    /// are. Forgetting a record returns only when no replica can replay it, up to two seconds
    /// later. Responses are stored and returned as they are; see [`pack`](crate::pack).
    ///
    /// # Errors
    /// See [`SubmitError::certainty`].
    pub async fn submit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let qualifier = match command {
            Command::Claim(_) | Command::Import(_) | Command::Expire { .. } => self.qualifier,
            Command::Resolve { .. } => Some(Qualifier::KeepDetails),
            _ => None,
        };

        let router = self.router();
        if router.may_outlast(&command, deadline) {
            return Box::pin(router.complete(command, deadline)).await;
        }
        router.submit(&command, qualifier, deadline).await
    }

    /// Like [`Client::submit`], for the renewal of a holder that needs no record with a
    /// rejection.
    pub async fn renew(
        &self,
        renewal: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        self.router().renew(&renewal, deadline).await
    }

    /// Like [`Client::submit`], but a nearer replica may replay a completed request from its
    /// applied state. The replay may miss a recent revision of the outcome.
    pub async fn submit_or_repeat(
        &self,
        claim: Claim,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        Ok(self.claim(claim, ClaimOptions { claimant: None, may_repeat: true }, deadline).await?)
    }

    /// Like [`Client::submit`], but a refusal names the link or the disk that caused it.
    pub async fn claim(
        &self,
        claim: Claim,
        options: ClaimOptions,
        deadline: Instant,
    ) -> Result<CommandOutput, ClaimError> {
        let ClaimOptions { claimant, may_repeat } = options;
        let router = self.router();
        if may_repeat {
            return router.submit_or_repeat(claim, self.qualifier, claimant, deadline).await;
        }
        router.claim(&Command::Claim(claim), self.qualifier, claimant, deadline).await
    }

    /// Serves a claim from the local replica: a stored response or a fingerprint mismatch. Returns
    /// `None` if the claim needs [`Client::submit`], as it always does on a standalone gateway.
    ///
    /// The result may miss a recent revision of the outcome.
    pub async fn replay_local(&self, claim: &Claim) -> Option<CommandOutput> {
        self.inner.router.replay_local(claim, self.qualifier).await.map(|(output, _)| output)
    }

    /// Like [`Client::replay_local`], but may block the calling thread on a disk read.
    pub fn answer_applied(&self, claim: &Claim) -> Option<CommandOutput> {
        self.inner.router.answer_applied(claim, self.qualifier)
    }

    /// Reads a record linearizably, through the log. Any error may be retried.
    pub async fn read(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordLookup, SubmitError> {
        self.inner.router.read(name, deadline).await
    }

    /// Lists up to `limit` (at most 100) indeterminate records after `after`, oldest first, across
    /// all shards. Reads the leaders' applied state, so a record being resolved may still appear.
    pub async fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        self.inner.router.list_indeterminate(after, limit, deadline).await
    }

    /// Like [`Client::unsettled`], for the shards that this process leads. Sends no messages.
    pub async fn indeterminate_led(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        self.inner.router.indeterminate_led(after, limit).await
    }
}
