//! Shows a record's attempts.

use protocol::cause::Cause;
use protocol::lineage::{Attempt, AttemptOutcome};
use protocol::record::Record;
use protocol::{RecordName, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::record_view::time;
use crate::request::details::Details;

/// One grant of a key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct AttemptView {
    /// Counts from 1, across releases.
    pub(super) attempt: u32,
    fence: u64,
    at: String,
    /// `in_flight`, `completed`, `not_executed` or `unknown`.
    outcome: String,
    /// Why the outcome is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream_status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway: Option<String>,
    /// The step that failed or was blocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<String>,
    /// The type of the handler's error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Successive entries of a timeline that ended alike.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct AttemptRun {
    pub(crate) first: u32,
    pub(crate) last: u32,
    pub(crate) outcome: String,
    pub(crate) cause: Option<String>,
    pub(crate) step: Option<String>,
    pub(crate) error: Option<String>,
}

pub(super) fn runs(timeline: &[AttemptView]) -> Vec<AttemptRun> {
    let runs = timeline.chunk_by(|a, b| {
        (&a.outcome, &a.cause, a.upstream_status, &a.step, &a.error)
            == (&b.outcome, &b.cause, b.upstream_status, &b.step, &b.error)
    });
    let ends = runs.filter_map(|run| run.first().zip(run.last()));
    Vec::from_iter(ends.map(|(first, last)| AttemptRun {
        first: first.attempt,
        last: last.attempt,
        outcome: last.outcome.clone(),
        cause: last.cause.clone(),
        step: last.step.clone(),
        error: last.error.clone(),
    }))
}

pub(super) fn timeline(name: &RecordName, now: Timestamp, record: &Record) -> Vec<AttemptView> {
    let Record::Live(generation) = record else { return Vec::new() };
    generation.timeline(now).iter().map(|attempt| view(name, attempt)).collect()
}

fn view(name: &RecordName, attempt: &Attempt) -> AttemptView {
    let (outcome, cause) = match attempt.outcome {
        AttemptOutcome::Unknown(cause) => ("unknown", Some(cause)),
        AttemptOutcome::NotExecuted => ("not_executed", None),
        AttemptOutcome::InFlight => ("in_flight", None),
        AttemptOutcome::Completed => ("completed", None),
    };
    let details = Details::of_attempt(name, attempt);
    AttemptView {
        attempt: attempt.number,
        fence: attempt.fence.as_number(),
        at: time(attempt.at),
        outcome: outcome.to_owned(),
        cause: cause.map(|it| it.name().to_owned()),
        upstream_status: cause.and_then(Cause::status),
        upstream_key: details.upstream_key,
        request_id: details.request_id.clone(),
        trace_id: details.trace.map(|it| it.trace_id_hex()),
        gateway: details.gateway.map(str::to_owned),
        step: attempt.step.clone(),
        error: attempt.error.clone(),
    }
}
