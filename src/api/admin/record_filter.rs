//! The query of `GET /v1/admin/records`.

use std::ops::RangeInclusive;

use protocol::Timestamp;
use protocol::cause::Cause;
use protocol::next::{Actor, Reason};
use protocol::record::{Record, State};
use serde::Deserialize;

use super::next::NextView;
use crate::api::record_view::STATES;
use crate::config::{parse_duration, parse_time};
use crate::problem::Problem;

/// The default page size.
const LIST_DEFAULT: usize = 50;
pub(super) const LIST_MAX: usize = 100;

/// Longer than any key.
const VALUE_BYTES_MAX: usize = 4096;

/// The value of `next` that matches every actor.
pub(super) const ANY_ACTOR: &str = "any";

/// Pagination and filters. A record must match every filter.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// The page size, 1 to 100.
    limit: Option<usize>,
    /// The previous page's `next`.
    pub(super) after: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) operation: Option<String>,
    pub(super) cause: Option<String>,
    /// Lists the unfinished requests on which this actor acts next, even outside the indeterminate
    /// queue: `attempt`, `gateway`, `reconciler`, `client`, `operator` or `any`.
    pub(super) next: Option<String>,
    /// Only rejected requests that keep their journals.
    #[serde(default)]
    pub(super) keeps_journal: bool,
    /// The step at which a request with a journal has stopped, or `no step`.
    pub(super) step: Option<String>,
    /// The client's key, the key that the upstream received, or a step's provider key.
    pub(super) key: Option<String>,
    pub(super) request_id: Option<String>,
    /// The value of one of the operation's `references`, or else of a parameter of its route.
    pub(super) reference: Option<String>,
    pub(super) trace_id: Option<String>,
    /// A reference, route parameter, key, request ID or trace ID, or the `instance` of an unknown
    /// outcome.
    pub(super) q: Option<String>,
    /// Only records in this state. Any but `indeterminate` needs a value to search for.
    pub(super) state: Option<String>,
    /// Also looks for a `reference` in the records that are not indexed.
    #[serde(default)]
    pub(super) scan: bool,
    /// Lists the newest records in any state, on a single page.
    #[serde(default)]
    pub(super) recent: bool,
    pub(super) log_id: Option<String>,
    /// Only completed records with this stored status or class, such as `500` or `5xx`. Times and
    /// ages then refer to their completion.
    pub(super) status: Option<String>,
    /// Indeterminate since this time or later: RFC 3339, or an age such as `2h`. A request outside
    /// the queue counts from its first attempt.
    since: Option<String>,
    /// Indeterminate since this time or earlier.
    until: Option<String>,
    /// Indeterminate for at least this long, such as `10m`.
    older_than: Option<String>,
    /// Indeterminate for at most this long.
    newer_than: Option<String>,
}

/// The validated page size and range of `indeterminate_since`, or of `completed_at` with a status.
#[derive(Clone)]
pub(super) struct Bounds {
    pub(super) limit: usize,
    pub(super) earliest: Option<Timestamp>,
    pub(super) latest: Timestamp,
    statuses: Option<RangeInclusive<u16>>,
}

impl Bounds {
    /// Whether the record is in the period, and has stored a wanted status if the query names any.
    pub(super) fn admits(&self, record: &Record) -> bool {
        let period = self.earliest.unwrap_or_default()..=self.latest;
        let Some(statuses) = &self.statuses else {
            let Record::Live(generation) = record else { return true };
            return period.contains(&record.indeterminate_since().unwrap_or(generation.began_at()));
        };
        let state = record.generation().map(|it| &it.state);
        let Some(State::Done { completed_at, revisions, .. }) = state else { return false };
        period.contains(completed_at)
            && revisions.first().is_some_and(|it| statuses.contains(&it.response.status))
    }
}

impl ListQuery {
    /// A search for the records that have `key`.
    pub(super) fn for_key(key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..Self::default() }
    }

    /// Whether the query lists the requests that have failed and have no outcome, in any state.
    pub(super) fn lists_unfinished(&self) -> bool {
        self.next.is_some()
            && !(self.recent || self.keeps_journal)
            && self.state.as_deref() != Some("indeterminate")
    }

    /// Applies the filters `next` and `keeps_journal`.
    pub(super) fn admits_next(&self, next: Option<&NextView>) -> bool {
        let Some(next) = next else { return self.next.is_none() && !self.keeps_journal };
        self.next.iter().all(|wanted| wanted == ANY_ACTOR || *wanted == next.actor)
            && (!self.keeps_journal || next.reason == Reason::Rejected.name())
    }

    /// The valid range that `status` names.
    pub(super) fn statuses(&self) -> Option<RangeInclusive<u16>> {
        statuses(self.status.as_deref()?).ok()
    }

    /// Whether only indeterminate records can match.
    pub(super) fn is_limited_to_queue(&self) -> bool {
        let is_filtered = self.has_period()
            || [&self.cause, &self.step, &self.log_id].iter().any(|it| it.is_some());
        let has_other_source =
            self.status.is_some() || self.keeps_journal || self.lists_unfinished();
        !has_other_source && (is_filtered || self.state.as_deref() == Some("indeterminate"))
    }

    fn has_period(&self) -> bool {
        [&self.older_than, &self.newer_than, &self.since, &self.until].iter().any(|it| it.is_some())
    }

    fn validate_search(&self) -> Result<(), Problem> {
        let values = [&self.q, &self.reference, &self.key, &self.request_id, &self.trace_id];
        let values = Vec::from_iter(values.into_iter().flatten());
        if values.iter().any(|value| value.len() > VALUE_BYTES_MAX) {
            return Err(Problem::invalid(format!("a value has at most {VALUE_BYTES_MAX} bytes")));
        }
        if self.recent && (!values.is_empty() || self.after.is_some() || self.has_period()) {
            return Err(Problem::invalid("\"recent\" takes no value to search for, age or cursor"));
        }
        match self.state.as_deref() {
            None | Some("indeterminate") => Ok(()),
            Some(state) if !STATES.contains(&state) => {
                Err(Problem::invalid(format!("\"state\" must be one of {}", STATES.join(", "))))
            }
            Some(_) if self.recent || self.status.is_some() => Ok(()),
            Some(_) if self.keeps_journal || self.lists_unfinished() => Ok(()),
            Some(_) if values.is_empty() || self.is_limited_to_queue() => Err(Problem::invalid(
                "this \"state\" needs a value to search for, such as \"reference\", and no filter \
                 of the indeterminate queue",
            )),
            Some(_) => Ok(()),
        }
    }

    pub(super) fn validate(&self, now: Timestamp) -> Result<Bounds, Problem> {
        self.validate_search()?;
        let limit = self.limit.unwrap_or(LIST_DEFAULT);
        if !(1..=LIST_MAX).contains(&limit) {
            return Err(Problem::invalid(format!("\"limit\" must be 1 to {LIST_MAX}")));
        }
        if self.cause.as_deref().is_some_and(|cause| !Cause::NAMES.contains(&cause)) {
            let names = Cause::NAMES.join(", ");
            return Err(Problem::invalid(format!("\"cause\" must be one of {names}")));
        }
        let actors = Actor::ALL.map(Actor::name);
        if self.next.as_deref().is_some_and(|next| next != ANY_ACTOR && !actors.contains(&next)) {
            let actors = actors.join(", ");
            return Err(Problem::invalid(format!("\"next\" must be {actors} or {ANY_ACTOR}")));
        }
        let ago = |name: &str, age: Option<&str>| match age.map(parse_duration) {
            None => Ok(None),
            Some(Some(age)) => Ok(Some(now.minus(age).unwrap_or_default())),
            Some(None) => {
                Err(Problem::invalid(format!("\"{name}\" must be a duration such as 10m")))
            }
        };
        let earliest = ago("newer_than", self.newer_than.as_deref())?;
        let earliest = earliest.max(instant("since", self.since.as_deref(), now)?);
        let ends = [
            ago("older_than", self.older_than.as_deref())?,
            instant("until", self.until.as_deref(), now)?,
        ];
        let latest = ends.into_iter().flatten().min().unwrap_or(Timestamp::MAX);
        let statuses = self.status.as_deref().map(statuses).transpose()?;
        Ok(Bounds { limit, earliest, latest, statuses })
    }
}

/// Reads a time, or an age as of `now`.
pub(super) fn instant(
    name: &str,
    text: Option<&str>,
    now: Timestamp,
) -> Result<Option<Timestamp>, Problem> {
    let read = |text| match parse_duration(text) {
        Some(age) => Ok(now.minus(age).unwrap_or_default()),
        None => parse_time(text).map_err(|cause| Problem::invalid(format!("\"{name}\" {cause}"))),
    };
    text.map(read).transpose()
}

fn statuses(text: &str) -> Result<RangeInclusive<u16>, Problem> {
    let bound = |digit| text.replace(['x', 'X'], digit).parse().ok();
    let is_plain = text.trim_end_matches(['x', 'X']).bytes().all(|it| it.is_ascii_digit());
    match (bound("0"), bound("9")) {
        (Some(first @ 200..), Some(last @ ..600)) if is_plain => Ok(first..=last),
        _ => Err(Problem::invalid("\"status\" must be a status or a class, such as 500 or 5xx")),
    }
}
