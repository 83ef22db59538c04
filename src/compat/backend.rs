//! The released backend traits. They are frozen: a new call is a method of `Store` alone.
//!
//! Each method behaves like the [`cluster::Client`] method of the same name, errors included.

mod adapter;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::FeatureStatus;
use cluster::meta::{Change, Meta, Refusal};
use cluster::{
    AcceptError, Address, Addresses, ClusterTime, IndeterminateRecord, NodeId, NodeStatus,
    QuorumRisk, Readiness, RecordLookup, ScanCursor, ScanPage, ShardId, SubmitError, TransferError,
};
use protocol::annex::QuarantineRule;
use protocol::command::ShardCommand;
use protocol::naming::{NameStatus, Qualifier};
use protocol::{Claim, Command, CommandOutput, Fence, RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use crate::config::Policy;
use crate::problem::Problem;
use crate::service::backend::DigestResult;
use crate::service::encryption::Encryption;

pub use adapter::{ClusterBackend, router};

/// The clocks of a process. Clones share them.
pub trait Clock: Clone + Send + Sync + 'static {
    /// The wall clock, for times that other systems issue or check, such as a token's expiry.
    fn wall(&self) -> Timestamp;

    /// Cluster time, which the times in records and metadata are compared with.
    fn time(&self) -> Timestamp {
        self.wall()
    }

    /// Cluster time, and how it relates to the wall clocks.
    fn cluster_time(&self) -> ClusterTime {
        self.time().into()
    }

    /// A monotonic clock that includes suspended time. Leases are measured with it.
    fn boot(&self) -> Duration;
}

/// Decides claims and reads records. This is all that the gateway needs.
pub trait ClaimStore: Clock {
    /// Commits `command` on a majority before `deadline` and returns its outcome.
    ///
    /// Return a [definite](SubmitError::certainty) error only if the command did not and will not
    /// apply: callers then report that nothing was executed. Never retry an indefinite failure.
    fn submit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, SubmitError>> + Send;

    /// Submits a claim. A nearby replica may serve a retry, and may miss the latest revision.
    /// Only the log may grant a key. Errors are as for [`Self::submit`].
    fn submit_or_repeat(
        &self,
        claim: Claim,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, SubmitError>> + Send;

    /// Decides a claim from the local replica, or returns `None` if it must be submitted.
    /// The result is only ever a stored response or a fingerprint mismatch, and `None` is always
    /// correct. May block on a disk read.
    fn answer_applied(&self, claim: &Claim) -> Option<CommandOutput>;

    /// Like [`Self::answer_applied`], without blocking the calling thread on the disk.
    fn replay_local(&self, claim: &Claim) -> impl Future<Output = Option<CommandOutput>> + Send {
        std::future::ready(self.answer_applied(claim))
    }

    /// Reads a record linearizably, through the log. Any error may be retried.
    fn read(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> impl Future<Output = Result<RecordLookup, SubmitError>> + Send;

    /// Looks up a [stored name](Self::stored_name) on a replica that has reached the naming version
    /// `naming`. Unless `linearizable`, a generation that it reports may have ended since.
    fn name_status(
        &self,
        name: &RecordName,
        _naming: u64,
        _linearizable: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<NameStatus, SubmitError>> + Send {
        async move {
            let record = self.read(name, deadline).await?.record;
            Ok(NameStatus::new(record.as_ref(), Fence::new(0, 0)))
        }
    }

    /// This backend for one record, whose claims and imports carry `qualifier`. `None` if the
    /// cluster does not support qualifiers.
    fn qualified(&self, _qualifier: Qualifier) -> Option<Self> {
        None
    }

    /// The key for digests of passthrough credentials. It is the same on every process, and
    /// outlives secret rotation and restores.
    fn credential_key(&self) -> impl Future<Output = Result<[u8; 32], Problem>> + Send {
        async { Err(Problem::unavailable("this backend does not support [auth.passthrough]")) }
    }

    /// The shard position to send with a claim, or why this process must not submit claims.
    fn seen(&self, name: &RecordName) -> Result<ShardPosition, SubmitError>;

    /// The cluster-wide secret that keys request outlines. It is never stored in a record.
    fn outline_secret(&self) -> [u8; 32];

    /// Whether every replica can store request details and causes.
    fn stores_details(&self) -> bool {
        false
    }

    /// Whether every replica can store provisional grants and [withdraw](Command::withdraw) them.
    fn withdraws_grants(&self) -> bool {
        false
    }

    /// Whether every replica can store search terms and the rest of the [annex](protocol::annex).
    fn stores_annex(&self) -> bool {
        false
    }

    /// The rule for claims on a tenant's operation, if the cluster is in quarantine.
    fn quarantine_rule(&self, _tenant: &str, _operation: &str) -> Option<QuarantineRule> {
        None
    }

    /// This backend with the key digests and required key of `policy`.
    #[must_use]
    fn under_policy(&self, _policy: &Policy) -> Self {
        self.clone()
    }

    /// Names an encryption key that `policy` requires and this backend lacks. Claims must not be
    /// submitted then.
    fn missing_key(&self, policy: &Policy) -> Option<String> {
        Encryption::default().mismatch(policy.encryption)
    }

    /// The name under which a record is stored and listed. Other methods accept both forms.
    fn stored_name(&self, name: &RecordName) -> Result<RecordName, SubmitError> {
        Ok(name.clone())
    }

    /// Like [`Self::stored_name`], but under a former digest key if the record predates a rotation.
    #[doc(hidden)]
    fn listed_name(
        &self,
        name: &RecordName,
        _deadline: Instant,
    ) -> impl Future<Output = Result<RecordName, SubmitError>> + Send {
        std::future::ready(self.stored_name(name))
    }

    /// Every name that [`Self::listed_name`] can return.
    #[doc(hidden)]
    fn possible_names(&self, name: &RecordName) -> Vec<RecordName> {
        Vec::from_iter(self.stored_name(name))
    }

    /// Whether stored record names hold a digest in place of the key.
    fn hides_keys(&self) -> bool {
        false
    }

    /// The [`RecordName::log_id`] of `name` as it is stored.
    fn log_id(&self, name: &RecordName) -> String {
        self.stored_name(name).as_ref().unwrap_or(name).log_id()
    }
}

/// Inspects and changes the cluster.
pub trait ClusterAdmin: Clone + Send + Sync + 'static {
    /// Lists up to `limit` indeterminate records after `after`, oldest first, across all shards.
    /// A record that is being resolved may still appear. Any error may be retried.
    fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<IndeterminateRecord>, SubmitError>> + Send;

    /// Lists the indeterminate records of the shards that this process leads.
    fn indeterminate_led(
        &self,
        _after: Option<(Timestamp, RecordName)>,
        _limit: usize,
    ) -> impl Future<Output = Result<Vec<IndeterminateRecord>, SubmitError>> + Send {
        async { Ok(Vec::new()) }
    }

    /// One step of a scan over a tenant's records, as stored; `None` if records cannot be erased.
    fn scan_erasable(
        &self,
        _tenant: &str,
        _cursor: ScanCursor,
        _deadline: Instant,
    ) -> impl Future<Output = Result<Option<ScanPage>, SubmitError>> + Send {
        async { Ok(None) }
    }

    /// One step of a search for the records that have one of `terms`, or with `None` for those that
    /// have no terms. Requires [`ClaimStore::stores_annex`].
    fn search(
        &self,
        _terms: Option<Vec<u64>>,
        _after: Option<RecordName>,
        _deadline: Instant,
    ) -> impl Future<Output = Result<cluster::SearchPage, SubmitError>> + Send {
        async { Ok(cluster::SearchPage::default()) }
    }

    /// Whether this process can serve claims.
    fn readiness(&self) -> Readiness;

    /// Whether a load balancer should use this process: ready unless another would serve better.
    /// `fault` is the edge's own reason why it cannot serve claims, if any.
    fn traffic_readiness(&self, fault: Option<String>) -> Readiness {
        fault.map_or_else(|| self.readiness(), Readiness::NotReady)
    }

    /// The Raft groups that would have no quorum without a node; `None` if this is not supported.
    fn quorum_risks(&self, _node: NodeId) -> impl Future<Output = Option<Vec<QuorumRisk>>> + Send {
        std::future::ready(None)
    }

    /// The replication state of every node.
    fn replication(&self) -> Vec<cluster::NodeReplication> {
        Vec::new()
    }

    /// The size and age of the indeterminate queue.
    fn indeterminate_summary(&self) -> impl Future<Output = cluster::IndeterminateSummary> + Send {
        std::future::ready(cluster::IndeterminateSummary::default())
    }

    /// The statistics of all processes since `start`.
    fn stats(&self, _start: Timestamp) -> impl Future<Output = cluster::stats::History> + Send {
        std::future::ready(cluster::stats::History::default())
    }

    /// This process's view of the cluster.
    fn status(&self) -> NodeStatus;

    /// The time up to which a cluster in quarantine knows every key.
    fn known_until(
        &self,
        _deadline: Instant,
    ) -> impl Future<Output = Result<Option<Timestamp>, SubmitError>> + Send {
        async { Ok(None) }
    }

    /// Sets cluster time to the nodes' wall clocks, and returns the step in milliseconds.
    fn accept_clock_step(&self) -> impl Future<Output = Result<i64, AcceptError>> + Send {
        async { Err(AcceptError::NoStep) }
    }

    /// The cluster's feature version.
    fn features(&self) -> FeatureStatus {
        FeatureStatus::default()
    }

    /// Digest of the local replica of a shard; `None` if there is no such shard.
    fn digest(&self, shard: ShardId) -> impl Future<Output = DigestResult> + Send;

    /// Transfers leadership of a shard to another node. No command is lost; new ones wait for the
    /// new leader. After an error, the transfer may still have happened.
    fn transfer(
        &self,
        shard: ShardId,
        to: NodeId,
    ) -> impl Future<Output = Result<(), TransferError>> + Send;

    /// The cluster's client, which former namings and the policy history need.
    fn client(&self) -> Option<&cluster::Client> {
        None
    }

    /// Subscribes to cluster metadata.
    fn meta(&self) -> watch::Receiver<Arc<Meta>>;

    /// Changes cluster metadata if its version is still `base`, and returns the new version.
    /// A [`Refusal`] changes nothing; after an indefinite error, the change may have applied.
    fn change(
        &self,
        base: u64,
        change: Change,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<u64, Refusal>, SubmitError>> + Send;

    /// The addresses of the nodes, including host names.
    fn addresses(&self) -> Addresses {
        Addresses::new()
    }

    /// Like [`Self::change`], to add or move a node whose address may be a host name.
    fn change_with_address(
        &self,
        base: u64,
        change: Change,
        address: Address,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<u64, Refusal>, SubmitError>> + Send {
        async move {
            match address.host_name() {
                Some(_) => Ok(Err(Refusal::State)),
                None => self.change(base, change, deadline).await,
            }
        }
    }

    /// Announces, while polled, that this process coordinates a change of record names.
    fn drive(&self) -> impl Future<Output = Infallible> + Send;

    /// Commits a command that applies to a whole shard, and returns the shard's position after it.
    /// These commands are idempotent, so any error may be retried.
    fn order(
        &self,
        shard: ShardId,
        order: ShardCommand,
        deadline: Instant,
    ) -> impl Future<Output = Result<ShardPosition, SubmitError>> + Send;

    /// The tenants and operations that have live records in a shard.
    fn operations(
        &self,
        shard: ShardId,
        deadline: Instant,
    ) -> impl Future<Output = Result<BTreeSet<(String, String)>, SubmitError>> + Send;
}

/// Every role, as the API server needs them.
pub trait Backend: ClaimStore + ClusterAdmin {}

impl<B: ClaimStore + ClusterAdmin> Backend for B {}
