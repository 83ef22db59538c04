//! Searches the records of all shards, in resumable steps.

use std::time::Instant;

use futures_util::future::try_join_all;
use protocol::RecordName;

use super::Client;
use crate::control::queries::{Answer, Query};
use crate::error::SubmitError;
use crate::raft::SearchPage;

impl Client {
    /// The next records after `after` that have one of the
    /// [search terms](protocol::Record::search_terms). Reads the leaders' applied state. Requires
    /// [`LEADER_QUERIES`](crate::features::LEADER_QUERIES).
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn search(
        &self,
        terms: Vec<u64>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        self.search_all(&Query::WithTerms { terms, after }, deadline).await
    }

    /// Like [`Client::search`], for the records that have no search terms. Each step reads about
    /// 1 MiB of every shard.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn scan_unindexed(
        &self,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        self.search_all(&Query::WithoutTerms { after }, deadline).await
    }

    async fn search_all(&self, query: &Query, until: Instant) -> Result<SearchPage, SubmitError> {
        let answers = self.shards().map(|id| self.inner.control.queries.ask(id, query, until));
        let mut merged = SearchPage::default();
        for answer in try_join_all(answers).await? {
            let Answer::Search(page) = answer else { return Err(SubmitError::Lost) };
            merged.records.extend(page.records);
            merged.next = merged.next.into_iter().chain(page.next).min();
            merged.total_bytes += page.total_bytes;
        }
        // The next step finds the records beyond the shard that got least far.
        merged.records.retain(|(name, _)| merged.next.as_ref().is_none_or(|next| name <= next));
        merged.records.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(merged)
    }
}
