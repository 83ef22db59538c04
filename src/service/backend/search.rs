//! The searches that the released traits lack.

use std::ops::RangeInclusive;
use std::time::Instant;

use cluster::SubmitError;
use cluster::features::RELEASE_0_6;
use cluster::internal::{RecordClient, SearchPage};
use protocol::RecordName;

use super::Store;

impl Store {
    /// See [`RecordClient::retried`]. A custom backend lists only its indeterminate queue.
    pub(crate) async fn retried(
        &self,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let Self::Cluster(client, _) = self else { return Ok(SearchPage::default()) };
        let records = RecordClient(client);
        self.decrypted(records.retried(records.shards(), after, deadline).await?)
    }

    /// See [`RecordClient::with_statuses`]. Before [`RELEASE_0_6`], this scans only the records
    /// that are not indexed, and returns them whatever their status.
    pub(crate) async fn with_statuses(
        &self,
        statuses: RangeInclusive<u16>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        match self.client().filter(|_| self.supports(RELEASE_0_6)).map(RecordClient) {
            Some(records) => {
                self.decrypted(records.with_statuses(statuses, after, deadline).await?)
            }
            None => self.search(None, after, deadline).await,
        }
    }

    /// See [`RecordClient::named`]. The names are taken as they are stored.
    pub(crate) async fn named(
        &self,
        names: Vec<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let Self::Cluster(client, _) = self else { return Ok(SearchPage::default()) };
        self.decrypted(RecordClient(client).named(names, deadline).await?)
    }

    fn decrypted(&self, mut page: SearchPage) -> Result<SearchPage, SubmitError> {
        if let Self::Cluster(_, encryption) = self {
            for (name, record) in &mut page.records {
                encryption.decrypt_record(name, record)?;
            }
        }
        Ok(page)
    }
}
