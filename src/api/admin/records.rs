//! Reads single records, lists indeterminate ones and serves searches.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::IndeterminateRecord;
use futures_util::future::try_join_all;
use protocol::cause::Cause;
use protocol::decide::{RecordStatus, standing};
use protocol::record::State as RecordState;
use protocol::{Millis, Record, RecordName, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::approval::{self, PendingApproval};
use super::holder::Holder;
use super::next::NextView;
use super::progress::{ProgressView, progress};
use super::record_filter::{Bounds, LIST_MAX, ListQuery};
use super::record_search::{Page, Search, first_match, needles, of_only_caller};
use super::timeline::{AttemptRun, AttemptView, runs, timeline};
use super::{RecordSelector, Target, id, named, recent_records, sender};
use crate::api::Api;
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::api::record_view::{RecordView, time, unnamed_operation, view};
use crate::auth::admin::Principal;
use crate::config::Role;
use crate::problem::{Code, Problem};
use crate::request::details::Details;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// How long one call searches for matching records before it returns a partial page.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// A page of records.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RecordPage)]
struct List<'a> {
    records: Vec<Item<'a>>,
    /// The next page's cursor, or `null` on the last page.
    next: Option<String>,
    /// Set if only a scan is left, and no later page has a record whose client sent this key. The
    /// value may still be another record's request ID, trace ID, reference or derived key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_all_keys: bool,
}

/// A record with its identity.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AdminRecord)]
pub(crate) struct Item<'a> {
    #[serde(borrow, flatten)]
    pub(crate) named: RecordIdentity<'a>,
    #[serde(flatten)]
    pub(crate) record: RecordView<'a>,
    #[serde(flatten)]
    pub(crate) details: DetailsView<'a>,
    /// Who acts next. Absent once the request has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<NextView>,
    /// Set on a held key that strangers share. Its sender may not be the lost request's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) sender_unproven: bool,
    /// The key's attempts, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    timeline: Vec<AttemptView>,
    /// The attempts of a request with a journal, with repeats collapsed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attempt_runs: Vec<AttemptRun>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<ProgressView>,
    /// The earliest time at which a release does not require `force`.
    pub(crate) releasable_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reconciler: Option<ReconcilerView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_approval: Option<PendingApproval>,
}

/// The lookups that did not resolve a record.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ReconcilerView<'a> {
    lookups: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_at: Option<String>,
    /// `not_found`, `unproven`, `inconclusive`, `ambiguous`, `declined`, `error` or `skipped`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) result: Option<&'a str>,
    /// The status of the API's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    /// The values of that response that the lookup's settings test, by JSON pointer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    answer: BTreeMap<String, String>,
    /// Absent if no further lookup is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_at: Option<String>,
    /// Whether the API's latest answer was inconclusive or ambiguous, or `found_at` is set. A
    /// release may then execute the request twice.
    pub(crate) may_be_pending: bool,
    /// When a lookup first matched `found`. Only an operator can then release the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) found_at: Option<String>,
}

/// A record's ID, scope and key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RecordIdentity<'a> {
    pub(crate) record: String,
    /// Identifies the record in logs. Unlike `record`, it does not contain the key.
    #[serde(default)]
    #[schema(required)]
    pub(crate) log_id: String,
    pub(crate) tenant: &'a str,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sub_account: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) credential: Option<&'a str>,
    pub(crate) operation: Option<&'a str>,
    /// `digest:…` if only a digest of the key is known.
    #[schema(value_type = String)]
    pub(crate) key: Cow<'a, str>,
}

/// The request behind a record, and why its outcome is or was unknown.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct DetailsView<'a> {
    /// Shown in the identity, in place of a digest.
    #[serde(skip)]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) method: Option<&'a str>,
    /// The path without its query.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) path: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trace_id: Option<String>,
    /// The process that received the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<&'a str>,
    /// The node whose gateway sent the latest attempt. A standalone gateway has only a region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gateway_node: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gateway_region: Option<String>,
    /// Set if the outcome is unknown because that gateway is unreachable. It may still deliver one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) gateway_unreachable: bool,
    /// The `Idempotency-Key` that the upstream received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upstream_key: Option<String>,
    /// Whether that is a derived key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    key_derived: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upstream_status: Option<u16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) references: BTreeMap<&'a str, &'a str>,
}

/// `GET /v1/admin/record`: returns one record.
///
/// Without a passthrough `credential`, it searches briefly for the one caller that used the key.
#[utoipa::path(
    get,
    path = "/v1/admin/record",
    operation_id = "get_record",
    params(RecordSelector),
    responses((status = 200, description = "The record", body = Item))
)]
pub(in crate::api) async fn get(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(request.headers(), Role::Viewer).await?;
    let wanted: RecordSelector = extract::query(request.uri())?;
    let target = wanted.find(&api, &admin).await?;
    let mut shown = show(&api, &target).await?;
    if let (None, Some(key), None) = (&shown, &wanted.key, &wanted.credential)
        && let Some(name) = of_only_caller(&api.backend, &target.scope, key).await?
    {
        shown = show(&api, &named(&api.policy, name)?).await?;
    }
    shown.ok_or_else(|| Problem::new(Code::NotFound, "there is no record of this key"))
}

async fn show(api: &Api, target: &Target<'_>) -> Result<Option<Response>, Problem> {
    let found = api.backend.read(&target.name, Instant::now() + SUBMIT_TIMEOUT).await?;
    let item = with_approval(api, target, found.basis.time, found.record.as_ref()).await?;
    Ok(item.map(|item| rendered(&item)))
}

/// `GET /v1/admin/records`: lists the indeterminate records, oldest first, or searches.
///
/// A search finds records in any state that are recent or have a reference, key, request ID, trace
/// ID or status. Its results are unordered, and omit response headers and bodies. The filters
/// `status` and `keeps_journal` scan all records. The filter `next` also lists the unfinished
/// requests outside the queue, unless `state` is `indeterminate`.
#[utoipa::path(
    get,
    path = "/v1/admin/records",
    operation_id = "list_records",
    params(ListQuery),
    responses((status = 200, description = "A page of records", body = List))
)]
pub(in crate::api) async fn list(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(request.headers(), Role::Viewer).await?;
    let (query, now): (ListQuery, _) = (extract::query(request.uri())?, api.backend.time());
    query.tenant.iter().try_for_each(|tenant| admin.require_tenant(tenant))?;
    let bounds = query.validate(now)?;
    let accepts = |name: &RecordName, record: &Record| {
        bounds.admits(record) && with_match(&api, &admin, &query, name, record, |_| ()).is_some()
    };
    let Page { records: found, next, has_all_keys } = match Search::of(&api.backend, &query) {
        Some(search) => search.run_with_early_matches(&api.policy, bounds.limit, accepts).await?,
        None if query.recent => {
            let found = recent_records::list(&api.backend, &admin, &query, bounds.limit, accepts);
            Page::new(found.await?, None)
        }
        None => {
            let (found, next) =
                list_queue(&api.backend, &admin, &query, bounds.clone(), accepts).await?;
            Page::new(found, next)
        }
    };
    let targets = found.iter().map(|(name, _)| named(&api.policy, name.clone()));
    let targets: Vec<_> = targets.collect::<Result<_, _>>()?;
    let records = found.iter().zip(&targets);
    let records =
        Vec::from_iter(records.map(|((_, it), target)| with_approval(&api, target, now, Some(it))));
    let records = try_join_all(records).await?.into_iter().flatten().collect();
    Ok(rendered(&List { records, next, has_all_keys }))
}

/// Passes a record's view to `then`, if the admin may see it and it passes the query's filters.
pub(super) fn with_match(
    api: &Api,
    admin: &Principal,
    query: &ListQuery,
    name: &RecordName,
    record: &Record,
    then: impl FnOnce(Item<'_>),
) -> Option<()> {
    let target =
        named(&api.policy, name.clone()).ok().filter(|it| admin.may_access(&it.scope.tenant))?;
    item(api, &target, api.backend.time(), record)
        .filter(|it| it.matches(query, &api.policy))
        .map(then)
}

/// Returns the indeterminate records that match, and the cursor at which to continue.
pub(super) async fn list_queue(
    backend: &Store,
    admin: &Principal,
    query: &ListQuery,
    Bounds { limit, earliest, latest, .. }: Bounds,
    mut accepts: impl FnMut(&RecordName, &Record) -> bool,
) -> Result<(Vec<(RecordName, Record)>, Option<String>), Problem> {
    let start = earliest.map(|since| (since, RecordName::from_bytes(Vec::new())));
    let mut after = query.after.as_deref().map(from_cursor).transpose()?.max(start);
    let (first, needles, mut last_found) = (after.clone(), needles(query), None);
    let (started, mut found, mut size) = (Instant::now(), Vec::new(), limit);
    loop {
        let page = backend.unsettled(after, size, Instant::now() + SUBMIT_TIMEOUT).await?;
        for listed in page.iter().take_while(|listed| listed.since <= latest) {
            let IndeterminateRecord { name, record, .. } = listed;
            if (needles.is_empty() || first_match(backend, &needles, name, record).is_some())
                && accepts(name, record)
            {
                found.push((name.clone(), record.clone()));
                last_found = Some(position(listed));
                if found.len() == limit {
                    return Ok((found, Some(cursor(&position(listed)))));
                }
            }
        }
        let Some(last) = page.get(size - 1).filter(|last| last.since <= latest) else {
            return Ok((found, None));
        };
        let next = visible_position(admin, position(last), last_found.clone());
        if started.elapsed() >= SEARCH_TIME && Some(&next) > first.as_ref() {
            return Ok((found, Some(cursor(&next))));
        }
        (after, size) = (Some(position(last)), LIST_MAX);
    }
}

/// A place in the list of indeterminate records.
type Position = (Timestamp, RecordName);

fn position(listed: &IndeterminateRecord) -> Position {
    (listed.since, listed.name.clone())
}

/// Where to continue after scanning up to `last` and returning up to `found`. A cursor reveals a
/// key, so it stops short of another tenant's record.
pub(super) fn visible_position(
    admin: &Principal,
    last: Position,
    found: Option<Position>,
) -> Position {
    if admin.may_access(last.1.tenant().unwrap_or_default()) {
        return last;
    }
    found.into_iter().fold((last.0, RecordName::from_bytes(Vec::new())), Ord::max)
}

impl Item<'_> {
    /// The group of an unfinished request with a journal. No step's name has a space.
    pub(super) fn failing_step(&self) -> Option<&str> {
        let progress = self.progress.as_ref().filter(|it| it.can_resume)?;
        Some(progress.step.as_deref().unwrap_or("no step"))
    }

    /// Applies the filters other than the values that are searched for.
    fn matches(&self, query: &ListQuery, policy: &ClusterPolicy) -> bool {
        let Self { named, details, .. } = self;
        let is = |wanted: &Option<String>, value: Option<&str>| {
            wanted.is_none() || wanted.as_deref() == value
        };
        let is_operation = |wanted: &str| {
            named
                .operation
                .is_some_and(|own| policy.current_name(own) == policy.current_name(wanted))
        };
        is(&query.tenant, Some(named.tenant))
            && query.operation.as_deref().is_none_or(is_operation)
            && is(&query.cause, details.cause)
            && is(&query.step, self.failing_step())
            && is(&query.state, Some(self.record.state))
            && is(&query.log_id, Some(&named.log_id))
            && query.admits_next(self.next.as_ref())
    }
}

fn details<'a>(name: &RecordName, now: Timestamp, record: &'a Record) -> DetailsView<'a> {
    let Record::Live(generation) = record else { return DetailsView::default() };
    // A correction is later than the completion.
    let is_resolved = matches!(&generation.state,
        RecordState::Done { by_operator: true, completed_at, revisions, .. }
            if revisions.first().is_some_and(|it| it.at <= *completed_at));
    let was_unknown = is_resolved
        || generation.trail().is_some_and(|trail| trail.indeterminate_since.is_some())
        || matches!(
            standing(now, Some(record)),
            RecordStatus::Indeterminate | RecordStatus::Claimable
        );
    let cause = was_unknown.then(|| generation.cause());
    let details = Details::of(name, generation);
    let Details { key, method, path, request_id, trace, gateway, upstream_key, references, .. } =
        details;
    DetailsView {
        key,
        method,
        path,
        request_id,
        trace_id: trace.map(|trace| trace.trace_id_hex()),
        gateway,
        upstream_key,
        key_derived: details.is_key_derived,
        cause: cause.map(Cause::name),
        upstream_status: cause.and_then(Cause::status),
        references,
        ..DetailsView::default()
    }
}

/// Like [`item`], but also reads the request that awaits a second approval.
async fn with_approval<'a>(
    api: &Api,
    target: &'a Target<'_>,
    now: Timestamp,
    record: Option<&'a Record>,
) -> Result<Option<Item<'a>>, Problem> {
    let Some(record) = record else { return Ok(None) };
    let pending_approval = approval::pending(api, target, now, record).await?;
    Ok(item(api, target, now, record).map(|item| Item { pending_approval, ..item }))
}

fn item<'a>(
    api: &Api,
    target: &'a Target<'_>,
    now: Timestamp,
    record: &'a Record,
) -> Option<Item<'a>> {
    let releasable_at = match record {
        Record::Live(generation) => {
            record.indeterminate_since().map(|_| time(generation.drained_at()))
        }
        Record::Tombstone(_) => None,
    };
    let mut named = target.named(api.backend.log_id(&target.name));
    named.operation = named.operation.or(unnamed_operation(record));
    let mut details = details(&target.name, now, record);
    if let Some(key) = details.key.take() {
        named.key = key.into();
    }
    let settings = api.policy.of_stored(named.operation.unwrap_or_default()).settings;
    let next = api.forecast.next(&target.name, record, now);
    let mut reconciler = reconciler(record, settings.reconcile.as_ref().map(|it| it.max_age));
    if let Some(lookups) = &mut reconciler {
        lookups.next_at.take_if(|_| !next.is_some_and(|next| next.allows_lookup));
    }
    let timeline = timeline(&target.name, now, record);
    let progress = progress(now, record, next);
    let has_journal = matches!(record, Record::Live(it) if it.journal.is_some());
    let is_collapsed = progress.is_some() || (has_journal && timeline.len() > 1);
    let mut shown_next = next.and_then(|next| NextView::of(next, record));
    let sender_unproven = sender::is_unproven(&api.policy, &target.name, record);
    if let Some(next) = shown_next.as_mut().filter(|it| sender_unproven && it.needs_operator()) {
        sender::ADVICE.clone_into(&mut next.advice);
    }
    let client = api.backend.client();
    if let Some(holder) = client.and_then(|it| Holder::of(it, &target.name, record, now)) {
        if let Some(next) =
            shown_next.as_mut().filter(|it| holder.is_cut_off && it.needs_operator())
        {
            next.advice = format!("{} {}", holder.warning(), next.advice);
        }
        details.gateway_unreachable = holder.is_cut_off;
        details.gateway_node = holder.node;
        details.gateway_region = holder.region;
    }
    let mut record = view(now, record)?.with_next(next);
    if let Some((generation, last)) = record.generation.as_mut().zip(timeline.last()) {
        generation.attempts = generation.attempts.max(last.attempt);
    }
    Some(Item {
        named,
        record,
        details,
        next: shown_next,
        sender_unproven,
        attempt_runs: if is_collapsed { runs(&timeline) } else { Vec::new() },
        progress,
        timeline,
        releasable_at,
        reconciler,
        pending_approval: None,
    })
}

/// `max_age` is that of the operation's reconciler, if it has one.
fn reconciler(record: &Record, max_age: Option<Millis>) -> Option<ReconcilerView<'static>> {
    let Record::Live(generation) = record else { return None };
    let trail = generation.trail().copied().unwrap_or_default();
    let max_age = max_age.filter(|_| record.indeterminate_since().is_some());
    let next_at = trail.lookup.map_or(record.indeterminate_since(), |lookup| lookup.next_at);
    let next_at = next_at.filter(|at| Some(at.since(generation.first_granted_at)) <= max_age);
    (max_age.is_some() || trail.lookup.is_some()).then(|| ReconcilerView {
        lookups: trail.lookups,
        last_at: trail.lookup.map(|lookup| time(lookup.at)),
        result: trail.lookup.map(|lookup| lookup.result.name()),
        status: trail.lookup.and_then(|lookup| lookup.status),
        answer: serde_json::from_slice(generation.lookup_answer()).unwrap_or_default(),
        next_at: next_at.map(time),
        may_be_pending: trail.may_be_pending,
        found_at: trail.found_at.map(time),
    })
}

impl Target<'_> {
    fn named(&self, log_id: String) -> RecordIdentity<'_> {
        RecordIdentity {
            record: id(&self.name),
            log_id,
            tenant: &self.scope.tenant,
            sub_account: crate::config::sub_account_of(&self.scope).to_vec(),
            credential: self.scope.credential.as_deref(),
            operation: self.scope.operation.as_deref(),
            key: Cow::Borrowed(&self.key),
        }
    }
}

/// The cursor of the page after this position.
fn cursor((since, name): &Position) -> String {
    let since = since.as_millis().to_be_bytes();
    URL_SAFE_NO_PAD.encode([&since, name.as_bytes()].concat())
}

fn from_cursor(cursor: &str) -> Result<(Timestamp, RecordName), Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(cursor).ok();
    let parts = bytes.as_deref().and_then(|bytes| bytes.split_first_chunk());
    let (since, name) =
        parts.ok_or_else(|| Problem::invalid("\"after\" must be a page's \"next\" cursor"))?;
    let since = Timestamp::from_millis(u64::from_be_bytes(*since));
    let name = RecordName::from_bytes(name.to_vec());
    if name.is_too_long() {
        return Err(Problem::invalid("\"after\" must be a page's \"next\" cursor"));
    }
    Ok((since, name))
}
