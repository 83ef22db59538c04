//! The calls for [stored requests](protocol::internal::stored).

use std::borrow::Cow;
use std::time::Instant;

use cluster::features::RELEASE_0_5;
use cluster::internal::{RecordClient, RecordLookup, SearchPage};
use cluster::{ShardId, SubmitError};
use protocol::RecordName;
use protocol::internal::stored::Sealed;

use super::Store;
use crate::problem::Problem;
use crate::service::encryption::{Encryption, NO_REQUEST_KEY};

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
            Self::Cluster(..) => self.records().map(RecordClient::shards).unwrap_or_default(),
            Self::Custom(_) => vec![ShardId(0)],
        }
    }

    /// See [`RecordClient::scheduled`].
    pub(crate) async fn scheduled(
        &self,
        shard: ShardId,
        region: &str,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        if let Self::Custom(custom) = self {
            let mut page = SearchPage::default();
            page.records = custom.scheduled();
            return Ok(page);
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
            Self::Custom(_) => self.read(name, deadline).await,
        }
    }

    fn request_keys(&self) -> Option<Cow<'_, Encryption>> {
        match self {
            Self::Cluster(_, encryption) => Some(Cow::Borrowed(encryption)),
            Self::Custom(custom) => custom.request_keys().map(Cow::Owned),
        }
    }

    fn records(&self) -> Result<RecordClient<'_>, SubmitError> {
        let client = self.client().filter(|_| self.supports(RELEASE_0_5));
        client.map(RecordClient).ok_or(SubmitError::NoLeader)
    }
}
