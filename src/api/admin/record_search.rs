//! Finds records in any state by reference, key, request ID, trace ID or stored status.
//!
//! A search has three stages, and each record belongs to one of them. The index has the records of
//! operations that list references, and of money routes with parameters. The indeterminate queue is
//! read next, because it is short and its derived keys are not indexed. The rest must be scanned.
//!
//! A scan takes minutes in a large store, so the first page starts with *early* matches: the
//! records that a key names, and the requests that are being retried. Their stages leave them out.
//!
//! A list of unfinished requests has two stages: the queue, and those that are being retried.

mod by_name;
mod cursor;

use std::time::{Duration, Instant};

use cluster::SearchPage;
use cluster::failpoint::is_armed;
use protocol::{IdempotencyKey, Record, RecordName, Scope, Timestamp};

use self::cursor::{Cursor, EARLY_MAX, Stage};
use super::record_filter::{LIST_MAX, ListQuery};
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::problem::{Code, Problem, instance};
use crate::recovery::journal::wire;
use crate::recovery::next::is_listed_as_retried;
use crate::request::details::{Details, Kind};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// How long one call searches before it returns a partial page: with records to show, and without.
const TIME_WITH_RESULTS: Duration = Duration::from_millis(200);
const TIME_MAX: Duration = Duration::from_millis(800);

/// A store up to this size is also scanned for references, which finds the records from before the
/// index. A larger one is scanned for them only on request.
const SMALL_STORE_BYTES: u64 = 16 << 20;

const LOG_ID_DIGITS: usize = 16;

/// Early matches only save time, so a search goes on without them if a shard does not respond.
const EARLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A value that a record must have, as one of these kinds.
type Needle<'a> = (&'static [Kind], &'a str);

/// The kinds of a search for any value, which also matches the IDs of a record itself.
const ANY_KIND: &[Kind] = &[
    Kind::Reference,
    Kind::Parameter,
    Kind::Key,
    Kind::RequestId,
    Kind::TraceId,
    Kind::DerivedKey,
];

/// The records of one step, and the position after it unless its stage has ended.
type Step = (Vec<(RecordName, Record)>, Option<(Timestamp, RecordName)>);

/// The result of one call.
pub(super) struct Page {
    pub(super) records: Vec<(RecordName, Record)>,
    pub(super) next: Option<String>,
    /// Whether only the scan is left, and no record in it has the value as its client's key.
    pub(super) has_all_keys: bool,
}

impl Page {
    pub(super) fn new(records: Vec<(RecordName, Record)>, next: Option<String>) -> Self {
        Self { records, next, has_all_keys: false }
    }
}

pub(super) struct Search<'a> {
    backend: &'a Store,
    query: &'a ListQuery,
    needles: Vec<Needle<'a>>,
}

impl<'a> Search<'a> {
    /// `None` if the query only lists the indeterminate queue.
    pub(super) fn of(backend: &'a Store, query: &'a ListQuery) -> Option<Self> {
        let needles = needles(query);
        let is_search = !needles.is_empty()
            || query.lists_unfinished()
            || ((query.status.is_some() || query.keeps_journal) && !query.recent);
        (is_search && !query.is_limited_to_queue()).then_some(Self { backend, query, needles })
    }

    /// Returns up to `limit` matching records that `accepts` also accepts.
    pub(super) async fn run(
        &self,
        limit: usize,
        accepts: impl FnMut(&RecordName, &Record) -> bool,
    ) -> Result<Page, Problem> {
        let cursor = match &self.query.after {
            Some(text) => Cursor::open(text, self.backend, self.stages()).ok_or_else(|| {
                Problem::invalid("\"after\" must be this search's \"next\" cursor")
            })?,
            None => Cursor::at(self.stages()[0]),
        };
        self.fill(cursor, Vec::new(), limit, accepts).await
    }

    /// Like [`Self::run`], but a first page starts with the early matches.
    pub(super) async fn run_with_early_matches(
        &self,
        policy: &ClusterPolicy,
        limit: usize,
        mut accepts: impl FnMut(&RecordName, &Record) -> bool,
    ) -> Result<Page, Problem> {
        if self.backend.client().is_none()
            || self.query.after.is_some()
            || self.stages()[0] != Stage::Index
        {
            return self.run(limit, accepts).await;
        }

        let deadline = Instant::now() + EARLY_TIMEOUT;
        let named = by_name::find(self.backend, policy, self.query, deadline);
        let (named, retried) = tokio::join!(named, self.retried_matches(deadline));
        let named = named.unwrap_or_default();

        let mut cursor = Cursor::at(Stage::Index);
        cursor.has_all_keys = named.is_complete;
        let mut found = Vec::new();
        for (name, record) in named.records.into_iter().chain(retried) {
            let is_match = self.stage_of(&name, &record).is_some() && accepts(&name, &record);
            if !is_match || cursor.was_early(&name) {
                continue;
            }
            if found.len() == limit.min(EARLY_MAX) {
                cursor.has_all_keys = false;
                break;
            }
            cursor.note_early(&name);
            found.push((name, record));
        }
        self.fill(cursor, found, limit, accepts).await
    }

    /// The requests that are being retried and that only the scan would find, as time allows.
    async fn retried_matches(&self, deadline: Instant) -> Vec<(RecordName, Record)> {
        let started = Instant::now();
        let mut found = Vec::new();
        let mut after = None;
        while let Ok(mut page) = self.backend.retried(after, deadline).await {
            page.records.retain(|(name, record)| self.stage_of(name, record) == Some(Stage::Scan));
            found.append(&mut page.records);
            after = page.next;
            if after.is_none() || started.elapsed() >= TIME_WITH_RESULTS {
                break;
            }
        }
        found
    }

    /// Adds the matches after `cursor` to `found`, until the page is full or its time is over.
    async fn fill(
        &self,
        mut cursor: Cursor,
        mut found: Vec<(RecordName, Record)>,
        limit: usize,
        mut accepts: impl FnMut(&RecordName, &Record) -> bool,
    ) -> Result<Page, Problem> {
        let started = Instant::now();
        'page: while found.len() < limit {
            let (records, next) = self.step(&cursor).await?;
            for (name, record) in records {
                let is_match = self.stage_of(&name, &record) == Some(cursor.stage);
                if is_match && !cursor.was_early(&name) && accepts(&name, &record) {
                    let since = record.indeterminate_since().unwrap_or_default();
                    cursor.after = Some((since, name.clone()));
                    found.push((name, record));
                    if found.len() == limit {
                        break 'page;
                    }
                }
            }

            cursor.after = next;
            let time = if found.is_empty() { TIME_MAX } else { TIME_WITH_RESULTS };
            if cursor.after.is_none() {
                let following = self.stages().iter().skip_while(|it| **it != cursor.stage).nth(1);
                let Some(stage) = following else { return Ok(Page::new(found, None)) };
                cursor.stage = *stage;
                if *stage == Stage::Scan && is_armed("page-before-scan") {
                    break;
                }
            } else if started.elapsed() >= time {
                break;
            }
        }

        let has_all_keys = cursor.has_all_keys && cursor.stage == Stage::Scan;
        Ok(Page { records: found, next: Some(cursor.seal(self.backend)), has_all_keys })
    }

    fn stages(&self) -> &'static [Stage] {
        if self.query.lists_unfinished() {
            &[Stage::Queue, Stage::Retried]
        } else if self.needles.is_empty() {
            &[Stage::Scan]
        } else {
            &[Stage::Index, Stage::Queue, Stage::Scan]
        }
    }

    async fn step(&self, cursor: &Cursor) -> Result<Step, Problem> {
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        let name = cursor.after.as_ref().map(|(_, name)| name.clone());
        let step = |page: SearchPage| (page.records, page.next.map(|it| (Timestamp::ZERO, it)));
        let (kinds, value) = self.needles.first().copied().unwrap_or_default();
        Ok(match cursor.stage {
            Stage::Index => {
                let terms = Vec::from_iter(kinds.iter().flat_map(|kind| kind.terms(value)));
                step(self.backend.search(Some(terms), name, deadline).await?)
            }
            Stage::Queue => {
                let page = self.backend.unsettled(cursor.after.clone(), LIST_MAX, deadline).await?;
                let next = page.get(LIST_MAX - 1).map(|last| (last.since, last.name.clone()));
                (page.into_iter().map(|it| (it.name, it.record)).collect(), next)
            }
            Stage::Retried => step(self.backend.retried(name, deadline).await?),
            // No other stage has covered the indexed records.
            Stage::Scan
                if self.needles.is_empty()
                    && let Some(statuses) = self.query.statuses() =>
            {
                step(self.backend.with_statuses(statuses, name, deadline).await?)
            }
            Stage::Scan => {
                let is_optional = self.query.reference.is_some() && !self.query.scan;
                // A search without terms only reports the size.
                let size = || self.backend.search(Some(Vec::new()), None, deadline);
                if is_optional && name.is_none() && size().await?.total_bytes > SMALL_STORE_BYTES {
                    return Ok((Vec::new(), None));
                }
                step(self.backend.search(None, name, deadline).await?)
            }
        })
    }

    /// The stage that returns a record; `None` if it does not match.
    fn stage_of(&self, name: &RecordName, record: &Record) -> Option<Stage> {
        let is_indexed =
            !self.needles.is_empty() && first_match(self.backend, &self.needles, name, record)?;
        if self.query.lists_unfinished() {
            return Some(if is_listed_as_retried(record) { Stage::Retried } else { Stage::Queue });
        }
        Some(match record.indeterminate_since() {
            _ if is_indexed => Stage::Index,
            Some(_) => Stage::Queue,
            None => Stage::Scan,
        })
    }
}

/// Finds the record of `key` among the callers that have their own key spaces within `shared`.
///
/// # Errors
/// Asks for the credential if several callers used the key, or if the search did not finish.
pub(super) async fn of_only_caller(
    backend: &Store,
    shared: &Scope,
    key: &str,
) -> Result<Option<RecordName>, Problem> {
    const ADVICE: &str = "give its \"credential\", which `oncegate records list --key KEY` shows";
    let query = ListQuery::for_key(key);
    let Some(search) = Search::of(backend, &query) else { return Ok(None) };
    let accepts = |name: &RecordName, record: &Record| {
        matches!(record, Record::Live(_))
            && name
                .parts()
                .is_some_and(|(mut scope, _)| scope.credential.take().is_some() && scope == *shared)
    };
    match search.run(2, accepts).await.map(|page| (page.records, page.next)) {
        Ok((found, _)) if found.len() > 1 => {
            Err(Problem::invalid(format!("several callers used this key. To select one, {ADVICE}")))
        }
        Ok((mut found, None)) => Ok(found.pop().map(|(name, _)| name)),
        Ok((_, Some(_))) | Err(_) => Err(Problem::new(
            Code::NotFound,
            format!("there is no shared record of this key. If it is one caller's, {ADVICE}"),
        )),
    }
}

/// The values that a query searches for. The first is looked up in the index.
pub(super) fn needles(query: &ListQuery) -> Vec<Needle<'_>> {
    use Kind::{DerivedKey, Key, Reference, RequestId, TraceId};

    let given: [(&'static [Kind], _); 5] = [
        (&[RequestId], &query.request_id),
        (&[TraceId], &query.trace_id),
        (&[Reference], &query.reference),
        (&[Key, DerivedKey], &query.key),
        (ANY_KIND, &query.q),
    ];
    given.into_iter().filter_map(|(kinds, value)| Some((kinds, value.as_deref()?))).collect()
}

/// Whether the index has the value that matches the first needle, provided that each needle matches
/// the record or one of its attempts.
pub(super) fn first_match(
    backend: &Store,
    needles: &[Needle<'_>],
    name: &RecordName,
    record: &Record,
) -> Option<bool> {
    let (details, attempts) = match record {
        Record::Live(it) => (Details::of(name, it), it.recorded_attempts()),
        Record::Tombstone(_) => (Details::default(), &[][..]),
    };
    let has_key = details.key.is_some();
    let mut requests = Vec::from_iter(
        attempts.iter().map(|it| (Details::of_attempt(name, it), !it.search_terms.is_empty())),
    );
    requests.push((details, attempts.is_empty() && !record.search_terms().is_empty()));
    // An imported or erased record has its key only in its name, possibly as a digest.
    let is_named = |key: &str| {
        let Some((scope, own)) = name.parts() else { return false };
        let sent = IdempotencyKey::from_text(key, key.len()).ok().filter(|_| backend.hides_keys());
        let stored = sent.and_then(|key| backend.stored_name(&RecordName::new(&scope, &key)).ok());
        own == key || stored.as_ref() == Some(name)
    };
    let matches = |(kinds, value): &Needle<'_>| {
        let found = requests.iter().filter_map(|(details, is_indexed)| {
            let has =
                |kind: &&Kind| details.searchable().any(|it| it == (**kind, kind.stored(value)));
            kinds.iter().find(has).map(|kind| *is_indexed && *kind != Kind::DerivedKey)
        });
        let by_name = || kinds.contains(&Kind::Key) && !has_key && is_named(value);
        let by_step = || kinds.contains(&Kind::DerivedKey) && has_provider_key(record, value);
        let by_instance = || {
            kinds.contains(&Kind::RequestId)
                && instance::log_id_of(value).is_some_and(|id| id == backend.log_id(name))
        };
        let by_id = || *kinds == ANY_KIND && has_id(backend, name, record, value.trim());
        found
            .max()
            .or_else(|| (by_name() || by_step() || by_instance() || by_id()).then_some(false))
    };
    let (first, others) = needles.split_first()?;
    matches(first).filter(|_| others.iter().all(|needle| matches(needle).is_some()))
}

/// Whether `text` is the record's ID, its log ID or its journal.
fn has_id(backend: &Store, name: &RecordName, record: &Record, text: &str) -> bool {
    let journal = record.generation().and_then(|generation| generation.journal.as_deref());
    (text.len() == LOG_ID_DIGITS && text == backend.log_id(name))
        || by_name::names_of_id(backend, text).contains(name)
        || journal.is_some_and(|journal| journal.to_string() == text)
}

/// A report gives its record a lineage, so the scan sees it after it has left the queue.
fn has_provider_key(record: &Record, key: &str) -> bool {
    let Record::Live(generation) = record else { return false };
    generation.journal.as_deref().is_some_and(|journal| {
        journal.steps.list().iter().any(|it| !key.is_empty() && it.key == key.as_bytes())
            || wire::new_key(journal).as_deref() == Some(key)
    })
}
