//! The production backend: a client of the cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::{FORMER_NAMINGS, FeatureStatus, PROVISIONAL_GRANTS, RECORD_DETAILS};
use cluster::meta::{Change, Meta, Refusal};
use cluster::{
    Address, Addresses, Client, IndeterminateRecord, NodeId, NodeStatus, QuorumRisk, Readiness,
    RecordLookup, ScanCursor, ScanPage, ShardId, SubmitError, TransferError,
};
use protocol::annex::QuarantineRule;
use protocol::command::ShardCommand;
use protocol::naming::{NameStatus, Qualifier};
use protocol::{Claim, Command, CommandOutput, RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::{ClaimStore, Clock, ClusterAdmin, DigestResult};
use crate::config::Policy;
use crate::problem::Problem;
use crate::service::encryption::Encryption;

/// Implements every backend role with a [`Client`].
#[derive(Clone)]
pub struct ClusterBackend {
    client: Client,
    encryption: Encryption,
}

impl ClusterBackend {
    pub(crate) fn new(client: Client, encryption: Encryption) -> Self {
        Self { client, encryption }
    }

    /// On the metadata leader, brings the stored form of the credential key up to date.
    pub(crate) async fn reseal_credential_key(&self) {
        self.encryption.reseal_credential_key(&self.client).await;
    }

    fn decrypted(
        &self,
        mut records: Vec<IndeterminateRecord>,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        records
            .iter_mut()
            .try_for_each(|it| self.encryption.decrypt_record(&it.name, &mut it.record))?;
        Ok(records)
    }
}

impl From<Client> for ClusterBackend {
    fn from(client: Client) -> Self {
        Self::new(client, Encryption::default())
    }
}

impl Clock for ClusterBackend {
    fn wall(&self) -> Timestamp {
        self.client.wall()
    }

    fn time(&self) -> Timestamp {
        self.client.time()
    }

    fn cluster_time(&self) -> cluster::ClusterTime {
        self.client.cluster_time()
    }

    fn boot(&self) -> Duration {
        self.client.boot()
    }
}

impl ClaimStore for ClusterBackend {
    fn submit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, SubmitError>> + Send {
        self.encryption.submit(&self.client, command, deadline)
    }

    fn submit_or_repeat(
        &self,
        claim: Claim,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, SubmitError>> + Send {
        self.encryption.submit_or_repeat(&self.client, claim, deadline)
    }

    fn answer_applied(&self, claim: &Claim) -> Option<CommandOutput> {
        self.encryption.answer_applied(&self.client, claim)
    }

    fn replay_local(&self, claim: &Claim) -> impl Future<Output = Option<CommandOutput>> + Send {
        self.encryption.replay_local(&self.client, claim)
    }

    fn read(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> impl Future<Output = Result<RecordLookup, SubmitError>> + Send {
        self.encryption.read(&self.client, name, deadline)
    }

    async fn name_status(
        &self,
        name: &RecordName,
        naming: u64,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<NameStatus, SubmitError> {
        self.client.name_status(name, naming, linearizable, deadline).await
    }

    fn qualified(&self, qualifier: Qualifier) -> Option<Self> {
        let is_supported = self.client.feature_version() >= FORMER_NAMINGS;
        is_supported.then(|| Self::new(self.client.qualified(qualifier), self.encryption.pinned()))
    }

    async fn credential_key(&self) -> Result<[u8; 32], Problem> {
        self.encryption.credential_key(&self.client).await
    }

    fn seen(&self, name: &RecordName) -> Result<ShardPosition, SubmitError> {
        self.encryption.seen(&self.client, name)
    }

    fn outline_secret(&self) -> [u8; 32] {
        self.client.outline_secret()
    }

    fn under_policy(&self, policy: &Policy) -> Self {
        Self::new(self.client.clone(), self.encryption.under(policy))
    }

    fn missing_key(&self, policy: &Policy) -> Option<String> {
        self.encryption.mismatch(policy.encryption)
    }

    fn stored_name(&self, name: &RecordName) -> Result<RecordName, SubmitError> {
        self.encryption.stored_name(name)
    }

    async fn listed_name(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordName, SubmitError> {
        self.encryption.listed_name(&self.client, name, deadline).await
    }

    fn possible_names(&self, name: &RecordName) -> Vec<RecordName> {
        self.encryption.possible_names(name)
    }

    fn hides_keys(&self) -> bool {
        self.encryption.hides_keys()
    }

    fn stores_details(&self) -> bool {
        self.client.feature_version() >= RECORD_DETAILS
    }

    fn withdraws_grants(&self) -> bool {
        self.client.feature_version() >= PROVISIONAL_GRANTS
    }

    fn stores_annex(&self) -> bool {
        self.client.feature_version() >= cluster::features::RECORD_ANNEX
    }

    fn quarantine_rule(&self, tenant: &str, operation: &str) -> Option<QuarantineRule> {
        crate::service::quarantine::rule(&self.client, tenant, operation)
    }
}

impl ClusterAdmin for ClusterBackend {
    async fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        self.decrypted(self.client.unsettled(after, limit, deadline).await?)
    }

    async fn indeterminate_led(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        self.decrypted(self.client.indeterminate_led(after, limit).await?)
    }

    async fn scan_erasable(
        &self,
        tenant: &str,
        cursor: ScanCursor,
        deadline: Instant,
    ) -> Result<Option<ScanPage>, SubmitError> {
        if !self.stores_details() {
            return Ok(None);
        }
        self.client.scan(tenant, cursor, deadline).await.map(Some)
    }

    async fn search(
        &self,
        terms: Option<Vec<u64>>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<cluster::SearchPage, SubmitError> {
        let mut page = match terms.map(|terms| self.encryption.stored_terms(terms)) {
            Some(terms) => self.client.search(terms, after, deadline).await?,
            None => self.client.scan_unindexed(after, deadline).await?,
        };
        for (name, record) in &mut page.records {
            self.encryption.decrypt_record(name, record)?;
        }
        Ok(page)
    }

    fn readiness(&self) -> Readiness {
        self.client.readiness()
    }

    fn traffic_readiness(&self, fault: Option<String>) -> Readiness {
        self.client.traffic_readiness(fault)
    }

    async fn quorum_risks(&self, node: NodeId) -> Option<Vec<QuorumRisk>> {
        Some(self.client.quorum_risks(node).await)
    }

    fn replication(&self) -> Vec<cluster::NodeReplication> {
        self.client.replication()
    }

    async fn indeterminate_summary(&self) -> cluster::IndeterminateSummary {
        self.client.indeterminate_summary().await
    }

    async fn stats(&self, start: Timestamp) -> cluster::stats::History {
        self.client.stats().history(start).await
    }

    async fn accept_clock_step(&self) -> Result<i64, cluster::AcceptError> {
        self.client.accept_clock_step().await
    }

    fn features(&self) -> FeatureStatus {
        self.client.features()
    }

    fn addresses(&self) -> Addresses {
        self.client.addresses()
    }

    fn change_with_address(
        &self,
        base: u64,
        change: Change,
        address: Address,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<u64, Refusal>, SubmitError>> + Send {
        self.client.change_with_address(base, change, address, deadline)
    }

    fn status(&self) -> NodeStatus {
        self.client.status()
    }

    fn known_until(
        &self,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Timestamp>, SubmitError>> + Send {
        self.client.known_until(deadline)
    }

    fn digest(&self, shard: ShardId) -> impl Future<Output = DigestResult> + Send {
        self.client.digest(shard)
    }

    fn transfer(
        &self,
        shard: ShardId,
        to: NodeId,
    ) -> impl Future<Output = Result<(), TransferError>> + Send {
        self.client.transfer(shard, to)
    }

    fn client(&self) -> Option<&Client> {
        Some(&self.client)
    }

    fn meta(&self) -> watch::Receiver<Arc<Meta>> {
        self.client.meta()
    }

    fn change(
        &self,
        base: u64,
        change: Change,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<u64, Refusal>, SubmitError>> + Send {
        self.client.change(base, change, deadline)
    }

    fn drive(&self) -> impl Future<Output = Infallible> + Send {
        self.client.drive()
    }

    fn order(
        &self,
        shard: ShardId,
        order: ShardCommand,
        deadline: Instant,
    ) -> impl Future<Output = Result<ShardPosition, SubmitError>> + Send {
        self.client.order(shard, order, deadline)
    }

    fn operations(
        &self,
        shard: ShardId,
        deadline: Instant,
    ) -> impl Future<Output = Result<BTreeSet<(String, String)>, SubmitError>> + Send {
        self.client.operations(shard, deadline)
    }
}
