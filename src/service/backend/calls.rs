//! The calls that both the cluster and a custom backend serve.
//!
//! [`ClaimStore`](super::ClaimStore) and [`ClusterAdmin`](super::ClusterAdmin) document them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::{FeatureStatus, PROVISIONAL_GRANTS, RECORD_ANNEX, RECORD_DETAILS};
use cluster::internal::RecordClient;
use cluster::internal::{IndeterminateRecord, RecordLookup, ScanPage, SearchPage};
use cluster::meta::{Change, Meta, Refusal};
use cluster::stats::History;
use cluster::{
    AcceptError, Address, Addresses, ClusterTime, IndeterminateSummary, NodeId, NodeReplication,
    NodeStatus, QuorumRisk, Readiness, ScanCursor, ShardId, SubmitError, TransferError,
};
use futures_util::future::Either;
use protocol::annex::QuarantineRule;
use protocol::command::ShardCommand;
use protocol::internal::{Claim, Command, CommandOutput};
use protocol::naming::NameStatus;
use protocol::{RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::{DigestResult, Store};
use crate::config::Policy;
use crate::problem::Problem;
use crate::service::encryption::Encryption;
use crate::service::quarantine;

type Submitted<T> = Result<T, SubmitError>;

/// Makes each row a method of [`Store`]. The cluster evaluates the row's expression, without
/// boxing its future. A custom backend gets the call through the trait `$role`.
macro_rules! calls {
    (
        Cluster($client:ident, $encryption:ident);
        Custom($custom:ident) => $target:expr, as $role:ident;
        $(fn $name:ident($($arg:ident: $ty:ty),*) -> $out:ty = $value:expr;)*
        $(async fn $call:ident($($input:ident: $kind:ty),*) -> $output:ty = $future:expr;)*
    ) => {
        #[async_trait::async_trait]
        pub(crate) trait $role: Send + Sync {
            $(fn $name(&self, $($arg: $ty),*) -> $out;)*
            $(async fn $call(&self, $($input: $kind),*) -> $output;)*
        }

        #[allow(unused_variables, reason = "most rows need only the client or only the keys")]
        impl Store {
            $(pub(crate) fn $name(&self, $($arg: $ty),*) -> $out {
                match self {
                    Self::Cluster($client, $encryption) => $value,
                    Self::Custom($custom) => $target.$name($($arg),*),
                }
            })*

            $(pub(crate) fn $call(&self, $($input: $kind),*) -> impl Future<Output = $output> {
                match self {
                    Self::Cluster($client, $encryption) => Either::Left($future),
                    Self::Custom($custom) => {
                        Either::Right(async move { $target.$call($($input),*).await })
                    }
                }
            })*
        }
    };
}

calls! {
    Cluster(client, encryption);
    Custom(custom) => custom.clock(), as CustomClock;

    fn wall() -> Timestamp = client.wall();
    fn time() -> Timestamp = client.time();
    fn cluster_time() -> ClusterTime = client.cluster_time();
    fn boot() -> Duration = client.boot();
}

calls! {
    Cluster(client, encryption);
    Custom(custom) => custom.claims(), as CustomClaims;

    fn answer_applied(claim: &Claim) -> Option<CommandOutput> =
        encryption.answer_applied(client, claim);
    fn seen(name: &RecordName) -> Submitted<ShardPosition> = encryption.seen(client, name);
    fn outline_secret() -> [u8; 32] = client.outline_secret();
    fn stores_details() -> bool = client.feature_version() >= RECORD_DETAILS;
    fn withdraws_grants() -> bool = client.feature_version() >= PROVISIONAL_GRANTS;
    fn stores_annex() -> bool = client.feature_version() >= RECORD_ANNEX;
    fn quarantine_rule(tenant: &str, operation: &str) -> Option<QuarantineRule> =
        quarantine::rule(client, tenant, operation);
    fn missing_key(policy: &Policy) -> Option<String> = encryption.mismatch(policy.encryption);
    fn stored_name(name: &RecordName) -> Submitted<RecordName> = encryption.stored_name(name);
    fn possible_names(name: &RecordName) -> Vec<RecordName> = encryption.possible_names(name);
    fn hides_keys() -> bool = encryption.hides_keys();
    fn log_id(name: &RecordName) -> String =
        encryption.stored_name(name).as_ref().unwrap_or(name).log_id();

    async fn submit(command: Command, deadline: Instant) -> Submitted<CommandOutput> =
        encryption.submit(client, command, deadline);
    async fn submit_or_repeat(claim: Claim, deadline: Instant) -> Submitted<CommandOutput> =
        encryption.submit_or_repeat(client, claim, deadline);
    async fn replay_local(claim: &Claim) -> Option<CommandOutput> =
        encryption.replay_local(client, claim);
    async fn read(name: &RecordName, deadline: Instant) -> Submitted<RecordLookup> =
        encryption.read(client, name, deadline);
    async fn name_status(name: &RecordName, naming: u64, linearizable: bool, deadline: Instant)
        -> Submitted<NameStatus> =
        client.name_status(name, naming, linearizable, deadline);
    async fn listed_name(name: &RecordName, deadline: Instant) -> Submitted<RecordName> =
        encryption.listed_name(client, name, deadline);
    async fn credential_key() -> Result<[u8; 32], Problem> = encryption.credential_key(client);
}

calls! {
    Cluster(client, encryption);
    Custom(custom) => custom.admin().expect("a gateway makes no admin calls"), as CustomAdmin;

    fn readiness() -> Readiness = client.readiness();
    fn traffic_readiness(fault: Option<String>) -> Readiness = client.traffic_readiness(fault);
    fn replication() -> Vec<NodeReplication> = client.replication();
    fn status() -> NodeStatus = client.status();
    fn features() -> FeatureStatus = client.features();
    fn meta() -> watch::Receiver<Arc<Meta>> = client.meta();
    fn addresses() -> Addresses = client.addresses();

    async fn unsettled(after: Option<(Timestamp, RecordName)>, limit: usize, deadline: Instant)
        -> Submitted<Vec<IndeterminateRecord>> =
        async move {
            decrypted(encryption, RecordClient(client).unsettled(after, limit, deadline).await?)
        };
    async fn indeterminate_led(after: Option<(Timestamp, RecordName)>, limit: usize)
        -> Submitted<Vec<IndeterminateRecord>> =
        async move {
            decrypted(encryption, RecordClient(client).indeterminate_led(after, limit).await?)
        };
    async fn scan_erasable(tenant: &str, cursor: ScanCursor, deadline: Instant)
        -> Submitted<Option<ScanPage>> =
        async move {
            if client.feature_version() < RECORD_DETAILS {
                return Ok(None);
            }
            RecordClient(client).scan(tenant, cursor, deadline).await.map(Some)
        };
    async fn search(terms: Option<Vec<u64>>, after: Option<RecordName>, deadline: Instant)
        -> Submitted<SearchPage> =
        async move {
            let mut page = match terms.map(|terms| encryption.stored_terms(terms)) {
                Some(terms) => RecordClient(client).search(terms, after, deadline).await?,
                None => RecordClient(client).scan_unindexed(after, deadline).await?,
            };
            for (name, record) in &mut page.records {
                encryption.decrypt_record(name, record)?;
            }
            Ok(page)
        };
    async fn quorum_risks(node: NodeId) -> Option<Vec<QuorumRisk>> =
        async move { Some(client.quorum_risks(node).await) };
    async fn indeterminate_summary() -> IndeterminateSummary = client.indeterminate_summary();
    async fn stats(start: Timestamp) -> History =
        async move { client.stats().history(start).await };
    async fn known_until(deadline: Instant) -> Submitted<Option<Timestamp>> =
        client.known_until(deadline);
    async fn accept_clock_step() -> Result<i64, AcceptError> = client.accept_clock_step();
    async fn digest(shard: ShardId) -> DigestResult = client.digest(shard);
    async fn transfer(shard: ShardId, to: NodeId) -> Result<(), TransferError> =
        client.transfer(shard, to);
    async fn change(base: u64, change: Change, deadline: Instant)
        -> Submitted<Result<u64, Refusal>> =
        client.change(base, change, deadline);
    async fn change_with_address(base: u64, change: Change, address: Address, deadline: Instant)
        -> Submitted<Result<u64, Refusal>> =
        client.change_with_address(base, change, address, deadline);
    async fn drive() -> Infallible = client.drive();
    async fn order(shard: ShardId, order: ShardCommand, deadline: Instant)
        -> Submitted<ShardPosition> =
        client.order(shard, order, deadline);
    async fn operations(shard: ShardId, deadline: Instant)
        -> Submitted<BTreeSet<(String, String)>> =
        client.operations(shard, deadline);
}

fn decrypted(
    encryption: &Encryption,
    mut records: Vec<IndeterminateRecord>,
) -> Submitted<Vec<IndeterminateRecord>> {
    records.iter_mut().try_for_each(|it| encryption.decrypt_record(&it.name, &mut it.record))?;
    Ok(records)
}
