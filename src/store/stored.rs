//! The calls for [stored requests](protocol::stored).

use std::borrow::Cow;
use std::time::Instant;

use cluster::{Client, RecordLookup, SearchPage, ShardId, SubmitError};
use protocol::RecordName;
use protocol::stored::Sealed;

use super::Store;
use crate::problem::Problem;
use crate::store::encryption::{Encryption, NO_REQUEST_KEY};

impl Store {
    /// Whether this process has a key for stored requests.
    pub(crate) fn seals_requests(&self) -> bool {
        self.request_keys().is_some_and(|keys| keys.seals_requests == Some(true))
    }

    /// Whether this is a node or a gateway without such a key.
    pub(crate) fn lacks_request_key(&self) -> bool {
        matches!(self, Self::Cluster(_, encryption) if encryption.seals_requests == Some(false))
    }

    /// Encrypts a request for the record of `name`.
    pub(crate) fn seal_request(&self, name: &RecordName, plain: &[u8]) -> Result<Sealed, Problem> {
        let name = self.stored_name(name)?;
        let sealed = self.request_keys().and_then(|keys| keys.seal_request(&name, plain));
        sealed.ok_or_else(|| Problem::unavailable(NO_REQUEST_KEY))
    }

    /// Decrypts the request of the record with this stored name. No other call does.
    pub(crate) fn open_request(&self, name: &RecordName, sealed: &Sealed) -> Option<Vec<u8>> {
        self.request_keys()?.open_request(name, sealed)
    }

    /// The shards that may have stored requests.
    pub(crate) fn shards_with_requests(&self) -> Vec<ShardId> {
        match self {
            Self::Cluster(..) => {
                self.records().map(|client| client.shards().collect()).unwrap_or_default()
            }
            #[cfg(test)]
            Self::Memory(_) => vec![ShardId(0)],
        }
    }

    /// See [`Client::scheduled`].
    pub(crate) async fn scheduled(
        &self,
        shard: ShardId,
        region: &str,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        #[cfg(test)]
        if let Self::Memory(memory) = self {
            return Ok(memory.scheduled());
        }
        self.records()?.scheduled(shard, region, after, deadline).await
    }

    /// Reads the record with this stored name, without decrypting it.
    pub(crate) async fn read_stored(
        &self,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordLookup, SubmitError> {
        match self {
            Self::Cluster(..) => self.records()?.read(name, deadline).await,
            #[cfg(test)]
            Self::Memory(memory) => memory.read(name, deadline).await,
        }
    }

    fn request_keys(&self) -> Option<Cow<'_, Encryption>> {
        match self {
            Self::Cluster(_, encryption) => Some(Cow::Borrowed(encryption)),
            #[cfg(test)]
            Self::Memory(memory) => {
                memory.with_shard(|shard| shard.request_keys.clone()).map(Cow::Owned)
            }
        }
    }

    fn records(&self) -> Result<&Client, SubmitError> {
        self.client().ok_or(SubmitError::NoLeader)
    }
}
