//! The edge's interface to the cluster.
//!
//! A program that embeds the gateway or the API passes a [`ClusterBackend`], or its own
//! implementation of the traits. The crate converts either to its one internal type, `Store`.

mod calls;
mod metadata;
mod search;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::{ENVELOPES, FORMER_NAMINGS};
use cluster::internal::{ClaimError, ClaimOptions, RecordClient};
use cluster::meta::{Change, EndedScope, Meta, Quarantine, Refusal};
use cluster::{Bottleneck, Client, ShardDigest, SubmitError};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use protocol::RecordName;
use protocol::internal::journal::Database;
use protocol::internal::lineage::Handover;
use protocol::internal::{Claim, Command, CommandOutput, Record};
use protocol::naming::Qualifier;

pub use crate::compat::backend::{Backend, ClaimStore, Clock, ClusterAdmin, ClusterBackend};
pub(crate) use calls::{CustomAdmin, CustomClaims, CustomClock};

use super::encryption::Encryption;
use crate::config::Policy;

/// Reads [`Clock::boot`].
pub type BootClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The result of [`ClusterAdmin::digest`].
pub type DigestResult = Result<Option<ShardDigest>, SubmitError>;

/// The backend of every handler and background task. Clones share it.
///
/// The calls that a custom backend can also serve are in `calls`. New calls belong here, or in
/// `metadata`.
#[derive(Clone)]
pub(crate) enum Store {
    /// The cluster, with the keys that encrypt its records.
    Cluster(Client, Encryption),
    /// An embedding program's implementation of the released traits.
    Custom(Arc<dyn CustomStore>),
}

/// A custom backend with its type erased.
pub(crate) trait CustomStore: Send + Sync {
    fn clock(&self) -> &dyn CustomClock;
    fn claims(&self) -> &dyn CustomClaims;
    /// `None` for the backend of a gateway, which only has to decide claims.
    fn admin(&self) -> Option<&dyn CustomAdmin>;
    fn client(&self) -> Option<&Client>;
    /// The newest feature version whose commands it can carry.
    fn feature_version(&self) -> u16;
    /// See [`Store::with_quarantine`].
    fn quarantine(&self) -> Option<(Quarantine, Vec<EndedScope>)>;
    fn under_policy(&self, policy: &Policy) -> Store;
    fn qualified(&self, qualifier: Qualifier) -> Option<Store>;

    /// The keys of stored requests. The released traits cannot store any.
    fn request_keys(&self) -> Option<Encryption> {
        None
    }

    /// The records that await a background attempt.
    fn scheduled(&self) -> Vec<(RecordName, Record)> {
        Vec::new()
    }
}

impl From<Client> for Store {
    fn from(client: Client) -> Self {
        Self::Cluster(client, Encryption::default())
    }
}

impl Store {
    /// The cluster's client, for procedures of many steps that a custom backend cannot serve.
    /// Nothing on a request's path may use it, because unit tests would skip that code.
    pub(crate) fn client(&self) -> Option<&Client> {
        match self {
            Self::Cluster(client, _) => Some(client),
            Self::Custom(custom) => custom.client(),
        }
    }

    /// Whether records can keep a [lineage](protocol::internal::lineage).
    pub(crate) fn stores_lineage(&self) -> bool {
        self.supports(ENVELOPES)
    }

    /// What the release of an indeterminate key passes on to its retry.
    pub(crate) fn handover(&self, new_key: bool) -> Handover {
        match (self.stores_lineage(), new_key) {
            (false, _) => Handover::None,
            (true, false) => Handover::SameKey,
            (true, true) => Handover::NewKey,
        }
    }

    /// Whether every replica has reached a [feature version](cluster::features).
    pub(crate) fn supports(&self, version: u16) -> bool {
        match self {
            Self::Cluster(client, _) => client.feature_version() >= version,
            Self::Custom(custom) => custom.feature_version() >= version,
        }
    }

    /// This store with the key digests and required key of `policy`.
    pub(crate) fn under_policy(&self, policy: &Policy) -> Self {
        match self {
            Self::Cluster(client, encryption) => {
                Self::Cluster(client.clone(), encryption.under(policy))
            }
            Self::Custom(custom) => custom.under_policy(policy),
        }
    }

    /// This store for one record, whose claims and imports carry `qualifier`. `None` if the
    /// cluster does not support qualifiers.
    pub(crate) fn qualified(&self, qualifier: Qualifier) -> Option<Self> {
        match self {
            Self::Cluster(client, encryption) => self
                .supports(FORMER_NAMINGS)
                .then(|| Self::Cluster(client.qualified(qualifier), encryption.pinned())),
            Self::Custom(custom) => custom.qualified(qualifier),
        }
    }

    /// Up to `limit` of each shard's newest records; `None` if the cluster cannot list them yet.
    pub(crate) async fn recent_records(
        &self,
        tenants: Option<BTreeSet<String>>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Option<Vec<(RecordName, Record)>>, SubmitError> {
        let (Self::Cluster(client, encryption), true) = (self, self.supports(ENVELOPES)) else {
            return Ok(None);
        };
        let mut records = RecordClient(client).recent(tenants, limit, deadline).await?.records;
        for (name, record) in &mut records {
            encryption.decrypt_record(name, record)?;
        }
        Ok(Some(records))
    }

    /// Whether the shard of `name` is changing its leader while this process reaches a majority.
    pub(crate) fn awaits_election(&self, name: &RecordName) -> bool {
        let Self::Cluster(client, _) = self else { return false };
        self.stored_name(name).is_ok_and(|name| RecordClient(client).awaits_election(&name))
    }

    /// See [`RecordClient::take_spare_storage`].
    pub(crate) fn take_spare_storage(&self, name: &RecordName, bytes: u64) -> bool {
        let Self::Cluster(client, _) = self else { return true };
        let Ok(name) = self.stored_name(name) else { return true };
        RecordClient(client).take_spare_storage(&name, bytes)
    }

    /// Submits the renewal of a holder that needs no record with a rejection.
    pub(crate) async fn renew(
        &self,
        renewal: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        match self {
            Self::Cluster(client, encryption) => encryption.renew(client, renewal, deadline).await,
            Self::Custom(_) => self.submit(renewal, deadline).await,
        }
    }

    /// The link or the disk that delays the commands of `name`, if any.
    pub(crate) fn bottleneck(&self, name: &RecordName) -> Option<Bottleneck> {
        let Self::Cluster(client, _) = self else { return None };
        RecordClient(client).bottleneck(|| self.stored_name(name).ok())
    }

    /// Submits a claim once. The future is boxed, because each enclosing one would otherwise copy
    /// its kilobytes of state.
    pub(crate) fn claim(
        &self,
        claim: Claim,
        options: ClaimOptions,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<CommandOutput, ClaimError>> {
        match self {
            Self::Cluster(client, encryption) => {
                Box::pin(encryption.claim(client, claim, options, deadline))
            }
            Self::Custom(custom) if options.may_repeat => {
                Box::pin(custom.claims().submit_or_repeat(claim, deadline).err_into())
            }
            Self::Custom(custom) => {
                Box::pin(custom.claims().submit(Command::Claim(claim), deadline).err_into())
            }
        }
    }

    /// Whether any process last saw the handler of `operation` keep a journal.
    pub(crate) fn has_journal(&self, operation: &str) -> Option<bool> {
        RecordClient(self.client()?).has_journal(operation)
    }

    /// Sets [`Self::has_journal`], and returns whether that is known to have succeeded.
    pub(crate) async fn note_journal(&self, operation: &str, has: bool, deadline: Instant) -> bool {
        let client = self.client().filter(|_| self.supports(cluster::features::RELEASE_0_5));
        let Some(client) = client.map(RecordClient) else { return false };
        matches!(client.note_journal(operation, has, deadline).await, Ok(Ok(_)))
    }

    /// The database `id`, with the requests of a tenant's operation that may move to it.
    ///
    /// An acceptance from before a rename still covers the records that have the earlier name.
    pub(crate) fn database(&self, id: &str, operation: &str, name: &RecordName) -> Database {
        let Some(client) = self.client().map(RecordClient) else {
            return Database { id: id.to_owned(), ..Database::default() };
        };
        let tenant = name.tenant().unwrap_or_default();
        let mut database = client.database(id, operation, tenant);

        let stored = name.scope().and_then(|scope| scope.operation);
        if let Some(earlier) = stored.filter(|stored| stored != operation) {
            database.replaces.extend(client.database(id, &earlier, tenant).replaces);
        }
        database
    }

    /// The monotonic clock, for code that needs nothing else of the backend.
    pub(crate) fn boot_clock(&self) -> BootClock {
        let store = self.clone();
        Arc::new(move || store.boot())
    }

    /// On the metadata leader, brings the stored form of the credential key up to date.
    pub(crate) async fn reseal_credential_key(&self) {
        if let Self::Cluster(client, encryption) = self {
            encryption.reseal_credential_key(client).await;
        }
    }
}

/// A base version that never matches, so the change is always rejected.
const NO_VERSION: u64 = u64::MAX;

/// Reads cluster metadata linearizably. The local copy may be stale, so it cannot show that a
/// change is unnecessary.
///
/// # Errors
///
/// See [`SubmitError`]. Nothing is changed.
pub(crate) async fn latest_metadata(
    backend: &Store,
    deadline: Instant,
) -> Result<Arc<Meta>, SubmitError> {
    // The rejection goes through the log and reports the latest version.
    let refused = backend.change(NO_VERSION, Change::KeepNames, deadline).await?;
    let newest = match refused {
        Err(Refusal::Stale(version)) => version,
        _ => return Err(SubmitError::NoLeader),
    };
    metadata_at_least(backend, newest, deadline).await
}

/// Waits until the local cluster metadata reaches `version`.
///
/// # Errors
///
/// `TimedOut` if it does not by `deadline`.
pub(crate) async fn metadata_at_least(
    backend: &Store,
    version: u64,
    deadline: Instant,
) -> Result<Arc<Meta>, SubmitError> {
    let mut metadata = backend.meta();
    let known = metadata.wait_for(|meta| meta.version >= version);
    match tokio::time::timeout_at(deadline.into(), known).await {
        Ok(Ok(meta)) => Ok(meta.clone()),
        _ => Err(SubmitError::TimedOut),
    }
}
