//! The calls that the double of the unit tests also serves. [`cluster::Client`] documents them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::FeatureStatus;
use cluster::meta::{Change, Meta, Refusal};
use cluster::stats::History;
use cluster::{
    AcceptError, Address, Addresses, ClusterTime, IndeterminateRecord, IndeterminateSummary,
    NodeId, NodeReplication, NodeStatus, QuorumRisk, Readiness, RecordLookup, ScanCursor, ScanPage,
    SearchPage, ShardId, SubmitError, TransferError,
};
#[cfg(test)]
use futures_util::future::Either;
use protocol::command::ShardCommand;
use protocol::naming::NameStatus;
use protocol::{Claim, Command, CommandOutput, RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::{DigestResult, Store};
use crate::config::keyring::CredentialKey;
use crate::problem::Problem;
use crate::schemes::ClusterPolicy;
use crate::store::encryption::Encryption;

type Submitted<T> = Result<T, SubmitError>;

/// Makes each row a method of [`Store`]. The cluster evaluates the row's expression, and the double
/// has a method of the same name.
macro_rules! calls {
    (
        Cluster($client:ident, $encryption:ident);
        $(fn $name:ident($($arg:ident: $ty:ty),*) -> $out:ty = $value:expr;)*
        $(async fn $call:ident($($input:ident: $kind:ty),*) -> $output:ty = $future:expr;)*
    ) => {
        #[allow(unused_variables, reason = "most rows need only the client or only the keys")]
        impl Store {
            $(pub(crate) fn $name(&self, $($arg: $ty),*) -> $out {
                match self {
                    Self::Cluster($client, $encryption) => $value,
                    #[cfg(test)]
                    Self::Memory(memory) => memory.$name($($arg),*),
                }
            })*

            $(pub(crate) fn $call(&self, $($input: $kind),*) -> impl Future<Output = $output> {
                match self {
                    #[cfg(not(test))]
                    Self::Cluster($client, $encryption) => $future,
                    #[cfg(test)]
                    Self::Cluster($client, $encryption) => Either::Left($future),
                    #[cfg(test)]
                    Self::Memory(memory) => Either::Right(memory.$call($($input),*)),
                }
            })*
        }
    };
}

calls! {
    Cluster(client, encryption);

    fn wall() -> Timestamp = client.wall();
    fn time() -> Timestamp = client.time();
    fn cluster_time() -> ClusterTime = client.cluster_time();
    fn boot() -> Duration = client.boot();
}

calls! {
    Cluster(client, encryption);

    fn feature_version() -> u16 = client.feature_version();
    fn seen(name: &RecordName) -> Submitted<ShardPosition> = encryption.seen(client, name);
    fn outline_secret() -> [u8; 32] = client.outline_secret();
    fn missing_key(policy: &ClusterPolicy) -> Option<String> =
        encryption.mismatch(policy.encryption);
    fn stored_name(name: &RecordName) -> Submitted<RecordName> = encryption.stored_name(name);
    fn possible_names(name: &RecordName) -> Vec<RecordName> = encryption.possible_names(name);
    fn hides_keys() -> bool = encryption.hides_keys();

    async fn submit(command: Command, deadline: Instant) -> Submitted<CommandOutput> =
        encryption.submit(client, command, deadline);
    async fn replay_local(claim: &Claim) -> Option<CommandOutput> =
        encryption.replay_local(client, claim);
    async fn read(name: &RecordName, deadline: Instant) -> Submitted<RecordLookup> =
        encryption.read(client, name, deadline);
    async fn name_status(name: &RecordName, naming: u64, linearizable: bool, deadline: Instant)
        -> Submitted<NameStatus> =
        client.name_status(name, naming, linearizable, deadline);
    async fn listed_name(name: &RecordName, deadline: Instant) -> Submitted<RecordName> =
        encryption.listed_name(client, name, deadline);
    async fn credential_key() -> Result<CredentialKey, Problem> = encryption.credential_key(client);
}

calls! {
    Cluster(client, encryption);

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
            decrypted(encryption, client.unsettled(after, limit, deadline).await?)
        };
    async fn indeterminate_led(after: Option<(Timestamp, RecordName)>, limit: usize)
        -> Submitted<Vec<IndeterminateRecord>> =
        async move {
            decrypted(encryption, client.indeterminate_led(after, limit).await?)
        };
    async fn scan_erasable(tenant: &str, cursor: ScanCursor, deadline: Instant)
        -> Submitted<ScanPage> =
        client.scan(tenant, cursor, deadline);
    async fn search(terms: Option<Vec<u64>>, after: Option<RecordName>, deadline: Instant)
        -> Submitted<SearchPage> =
        async move {
            let mut page = match terms.map(|terms| encryption.stored_terms(terms)) {
                Some(terms) => client.search(terms, after, deadline).await?,
                None => client.scan_unindexed(after, deadline).await?,
            };
            for (name, record) in &mut page.records {
                encryption.decrypt_record(name, record)?;
            }
            Ok(page)
        };
    async fn quorum_risks(node: NodeId) -> Vec<QuorumRisk> = client.quorum_risks(node);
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
}

impl Store {
    /// The [`RecordName::log_id`] of `name` as it is stored.
    pub(crate) fn log_id(&self, name: &RecordName) -> String {
        self.stored_name(name).as_ref().unwrap_or(name).log_id()
    }
}

fn decrypted(
    encryption: &Encryption,
    mut records: Vec<IndeterminateRecord>,
) -> Submitted<Vec<IndeterminateRecord>> {
    records.iter_mut().try_for_each(|it| encryption.decrypt_record(&it.name, &mut it.record))?;
    Ok(records)
}
