//! Finds a replica's records by search term, or by scanning them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use protocol::record::State;
use protocol::response::StoredBody;
use protocol::{Record, RecordName};
use serde::{Deserialize, Serialize};

use super::record_store;
use super::{LeaderRead, Stopped};
use crate::runtime::task;
use crate::storage::records::Index;

/// The bytes of records that one step reads.
const STEP_BYTES: usize = 1 << 20;

/// One step of a search, in name order. Responses are reduced to their statuses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SearchPage {
    /// The records that were found.
    pub records: Vec<(RecordName, Record)>,
    /// The name after which the next step starts; `None` after the last step.
    pub next: Option<RecordName>,
    /// The approximate size of all records, found or not.
    pub total_bytes: u64,
}

impl LeaderRead<'_> {
    /// Up to `limit` records after `after` that have one of `terms`.
    pub(crate) async fn with_terms(
        &self,
        terms: Vec<u64>,
        after: Option<RecordName>,
        limit: usize,
    ) -> Result<SearchPage, Stopped> {
        let records = self.replica().records.clone();
        let page = task::blocking(move || {
            let (mut names, after) = (BTreeSet::new(), after.as_ref().map(RecordName::as_bytes));
            for term in terms {
                names.extend(records.names_at(Index::Term, term, after, limit + 1)?);
            }
            let mut page = SearchPage { total_bytes: records.live_bytes(), ..Default::default() };
            let (mut last, mut bytes) = (None, 0);
            for (count, name) in names.into_iter().map(RecordName::from_bytes).enumerate() {
                if count == limit || bytes >= STEP_BYTES {
                    page.next = last;
                    break;
                }
                if let Some(record) = record_store::read(&records, &name)? {
                    bytes += name.as_bytes().len() + record.content_bytes();
                    page.records.push((name.clone(), without_content(record)));
                }
                last = Some(name);
            }
            Ok(page)
        });
        self.replica().checked(page.await.map_err(|_| Stopped)?)
    }

    /// The records that [need a scan](needs_scan) among the next ones after `after`.
    pub(crate) async fn without_terms(
        &self,
        after: Option<RecordName>,
    ) -> Result<SearchPage, Stopped> {
        self.scan_step(after, needs_scan).await
    }

    /// The records that first stored one of `statuses`, among the next ones after `after`.
    pub(crate) async fn with_statuses(
        &self,
        statuses: RangeInclusive<u16>,
        after: Option<RecordName>,
    ) -> Result<SearchPage, Stopped> {
        let has_status = move |record: &Record| match record.generation().map(|live| &live.state) {
            Some(State::Done { revisions, .. }) => {
                revisions.first().is_some_and(|first| statuses.contains(&first.response.status))
            }
            _ => false,
        };
        self.scan_step(after, has_status).await
    }

    async fn scan_step(
        &self,
        after: Option<RecordName>,
        selects: impl Fn(&Record) -> bool + Send + 'static,
    ) -> Result<SearchPage, Stopped> {
        let records = self.replica().records.clone();
        let page = task::blocking(move || {
            let view = records.view_after(after.as_ref().map(RecordName::as_bytes))?;
            let chunk = view.chunk(None, STEP_BYTES)?;
            let next = chunk.next.map(|it| RecordName::from_bytes(it.into_name().into()));
            let mut page = SearchPage { next, total_bytes: view.live_bytes(), records: Vec::new() };
            for (name, stored) in chunk.entries {
                let record = record_store::decode(Some(&stored))?;
                let record = record.filter(&selects);
                let name = RecordName::from_bytes(name.into());
                page.records.extend(record.map(|record| (name, without_content(record))));
            }
            Ok(page)
        });
        self.replica().checked(page.await.map_err(|_| Stopped)?)
    }
}

/// Whether a search must see the record itself. No derived key is indexed, and operators search by
/// those of requests whose outcome was once unknown.
fn needs_scan(record: &Record) -> bool {
    record.search_terms().is_empty()
        || matches!(record, Record::Live(it) if it.lineage.is_some() || it.trail().is_some())
}

pub(crate) fn without_content(mut record: Record) -> Record {
    if let Record::Live(generation) = &mut record
        && let State::Done { revisions, .. } = &mut generation.state
    {
        for response in revisions.iter_mut().map(|revision| &mut revision.response) {
            (response.headers, response.body) = (Vec::new(), StoredBody::Omitted);
        }
    }
    record.without_request()
}
