//! The edge's interface to the cluster.

mod calls;
pub(crate) mod encryption;
mod metadata;
mod search;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::meta::{Change, Meta, Refusal};
use cluster::{Bottleneck, ClaimError, ClaimOptions, Client, ShardDigest, SubmitError};
use futures_util::future::BoxFuture;
use protocol::journal::Database;
use protocol::naming::Qualifier;
use protocol::{Claim, Command, CommandOutput, Record, RecordName};

use crate::schemes::ClusterPolicy;
use crate::store::encryption::Encryption;

/// Reads [`Store::boot`].
pub(crate) type BootClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The result of [`Store::digest`].
pub(crate) type DigestResult = Result<Option<ShardDigest>, SubmitError>;

/// The backend of every handler and background task. Clones share it.
#[derive(Clone)]
pub(crate) enum Store {
    /// The cluster, with the keys that encrypt its records.
    Cluster(Client, Encryption),
    /// The double of the unit tests.
    #[cfg(test)]
    Memory(tests::MemoryBackend),
}

impl From<Client> for Store {
    fn from(client: Client) -> Self {
        Self::Cluster(client, Encryption::default())
    }
}

impl Store {
    /// The cluster's client, for procedures of many steps. The double of the unit tests has none,
    /// so nothing on a request's path may use it.
    pub(crate) fn client(&self) -> Option<&Client> {
        self.cluster().map(|(client, _)| client)
    }

    fn cluster(&self) -> Option<(&Client, &Encryption)> {
        match self {
            Self::Cluster(client, encryption) => Some((client, encryption)),
            #[cfg(test)]
            Self::Memory(_) => None,
        }
    }

    /// Whether every replica has reached a [feature version](cluster::features).
    pub(crate) fn supports(&self, version: u16) -> bool {
        self.feature_version() >= version
    }

    /// This store with the key digests and required key of `policy`.
    pub(crate) fn under_policy(&self, policy: &ClusterPolicy) -> Self {
        match self {
            Self::Cluster(client, encryption) => {
                Self::Cluster(client.clone(), encryption.under(policy))
            }
            #[cfg(test)]
            Self::Memory(_) => self.clone(),
        }
    }

    /// This store for one record, whose claims and imports carry `qualifier`.
    pub(crate) fn qualified(&self, qualifier: Qualifier) -> Self {
        match self {
            Self::Cluster(client, encryption) => {
                Self::Cluster(client.qualified(qualifier), encryption.pinned())
            }
            #[cfg(test)]
            Self::Memory(memory) => memory.qualified(qualifier).store(),
        }
    }

    /// Up to `limit` of each shard's newest records.
    pub(crate) async fn recent_records(
        &self,
        tenants: Option<BTreeSet<String>>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<(RecordName, Record)>, SubmitError> {
        let Some((client, encryption)) = self.cluster() else {
            return Ok(Vec::new());
        };
        let mut records = client.recent(tenants, limit, deadline).await?.records;
        for (name, record) in &mut records {
            encryption.decrypt_record(name, record)?;
        }
        Ok(records)
    }

    /// Whether the shard of `name` is changing its leader while this process reaches a majority.
    pub(crate) fn awaits_election(&self, name: &RecordName) -> bool {
        let Some(client) = self.client() else { return false };
        self.stored_name(name).is_ok_and(|name| client.awaits_election(&name))
    }

    /// See [`Client::take_spare_storage`].
    pub(crate) fn take_spare_storage(&self, name: &RecordName, bytes: u64) -> bool {
        let Some(client) = self.client() else { return true };
        let Ok(name) = self.stored_name(name) else { return true };
        client.take_spare_storage(&name, bytes)
    }

    /// Submits the renewal of a holder that needs no record with a rejection.
    pub(crate) async fn renew(
        &self,
        renewal: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        match self {
            Self::Cluster(client, encryption) => encryption.renew(client, renewal, deadline).await,
            #[cfg(test)]
            Self::Memory(memory) => memory.submit(renewal, deadline).await,
        }
    }

    /// The link or the disk that delays the commands of `name`, if any.
    pub(crate) fn bottleneck(&self, name: &RecordName) -> Option<Bottleneck> {
        let client = self.client()?;
        client.bottleneck(|| self.stored_name(name).ok())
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
            #[cfg(test)]
            Self::Memory(memory) => {
                Box::pin(async move { Ok(memory.submit(Command::Claim(claim), deadline).await?) })
            }
        }
    }

    /// Whether any process last saw the handler of `operation` keep a journal.
    pub(crate) fn has_journal(&self, operation: &str) -> Option<bool> {
        self.client()?.has_journal(operation)
    }

    /// Sets [`Self::has_journal`], and returns whether that is known to have succeeded.
    pub(crate) async fn note_journal(&self, operation: &str, has: bool, deadline: Instant) -> bool {
        let Some(client) = self.client() else { return false };
        matches!(client.note_journal(operation, has, deadline).await, Ok(Ok(_)))
    }

    /// The database `id`, with the requests of a tenant's operation that may move to it.
    ///
    /// An acceptance from before a rename still covers the records that have the earlier name.
    pub(crate) fn database(&self, id: &str, operation: &str, name: &RecordName) -> Database {
        let Some(client) = self.client() else {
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
        if let Some((client, encryption)) = self.cluster() {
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
