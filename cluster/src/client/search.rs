//! Searches the records of all shards, in resumable steps.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::RecordName;
use protocol::next::RETRIED;
use protocol::stored::SCHEDULED;

use super::Client;
use crate::control::queries::{Answer, Query, StatusQuery};
use crate::control::stored::StoredQuery;
use crate::error::SubmitError;
use crate::raft::recent::RecentQuery;
use crate::raft::{SearchPage, without_content};
use crate::types::ShardId;

impl Client {
    /// The next records after `after` that have one of the search terms. Reads the leaders' applied
    /// state.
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
    pub async fn scan_unindexed(
        &self,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        self.search_all(&Query::WithoutTerms { after }, deadline).await
    }

    /// A step of a scan for the records that first stored one of `statuses`.
    pub async fn with_statuses(
        &self,
        statuses: RangeInclusive<u16>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        self.search_all(&Query::WithStatuses(StatusQuery { statuses, after }), deadline).await
    }

    /// A page of the requests in `shards` that are being retried or await a background attempt.
    /// Every other request that has failed is in the indeterminate queue.
    pub async fn retried(
        &self,
        shards: Vec<ShardId>,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let query = Query::WithTerms { terms: vec![RETRIED, SCHEDULED], after };
        self.search_in(shards, &query, deadline).await
    }

    /// The records that have these names, read through the log and reduced as in any search.
    pub async fn named(
        &self,
        names: Vec<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let reads = names.into_iter().map(|name| async move {
            let found = self.read(&name, deadline).await;
            found.map(|found| Some((name, without_content(found.record?))))
        });
        let records = try_join_all(reads).await?.into_iter().flatten().collect();
        Ok(SearchPage { records, ..SearchPage::default() })
    }

    /// The first name in `shard` that sorts after the bytes `after`.
    pub async fn name_after(
        &self,
        shard: ShardId,
        after: Option<Bytes>,
        deadline: Instant,
    ) -> Result<Option<RecordName>, SubmitError> {
        let page = self.records_after(shard, after, 0, 0, deadline).await?;
        Ok(page.entries.first().map(|(name, _)| RecordName::from_bytes(name.to_vec())))
    }

    /// The shards that this process leads.
    pub fn led_shards(&self) -> Vec<ShardId> {
        let router = &self.inner.router;
        self.shards().filter(|shard| router.leader(*shard) == Some(router.own())).collect()
    }

    /// Up to `limit` of each shard's newest records, of `tenants` or of all.
    pub async fn recent(
        &self,
        tenants: Option<BTreeSet<String>>,
        limit: usize,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        self.search_all(&Query::Recent(RecentQuery { tenants, limit }), deadline).await
    }

    /// A page of the stored requests in `shard` that a gateway in `region` should resend, reduced
    /// to their schedules.
    pub async fn scheduled(
        &self,
        shard: ShardId,
        region: &str,
        after: Option<RecordName>,
        deadline: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let query = Query::Stored(StoredQuery { region: region.to_owned(), after });
        match self.inner.control.queries.ask_once(shard, &query, deadline).await? {
            Answer::Search(page) => Ok(page),
            _ => Err(SubmitError::Lost),
        }
    }

    async fn search_all(&self, query: &Query, until: Instant) -> Result<SearchPage, SubmitError> {
        self.search_in(self.shards().collect(), query, until).await
    }

    async fn search_in(
        &self,
        shards: Vec<ShardId>,
        query: &Query,
        until: Instant,
    ) -> Result<SearchPage, SubmitError> {
        let answers = shards.into_iter().map(|id| self.inner.control.queries.ask(id, query, until));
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
