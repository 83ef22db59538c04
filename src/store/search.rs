//! Searches for records by their state, status or name.

use std::ops::RangeInclusive;
use std::time::Instant;

use cluster::{SearchPage, SubmitError};
use protocol::RecordName;

use super::Store;

impl Store {
    /// See [`cluster::Client::retried`].
    pub(crate) async fn retried(
        &self,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let Some(client) = self.client() else { return Ok(SearchPage::default()) };
        self.decrypted(client.retried(client.shards().collect(), after, deadline).await?)
    }

    /// See [`cluster::Client::with_statuses`]. The double of the unit tests ignores the statuses.
    pub(crate) async fn with_statuses(
        &self,
        statuses: RangeInclusive<u16>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        match self.client() {
            Some(records) => {
                self.decrypted(records.with_statuses(statuses, after, deadline).await?)
            }
            None => self.search(None, after, deadline).await,
        }
    }

    /// See [`cluster::Client::named`]. The names are taken as they are stored.
    pub(crate) async fn named(
        &self,
        names: Vec<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let Some(client) = self.client() else { return Ok(SearchPage::default()) };
        self.decrypted(client.named(names, deadline).await?)
    }

    fn decrypted(&self, mut page: SearchPage) -> Result<SearchPage, SubmitError> {
        if let Some((_, encryption)) = self.cluster() {
            for (name, record) in &mut page.records {
                encryption.decrypt_record(name, record)?;
            }
        }
        Ok(page)
    }
}
