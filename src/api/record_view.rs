//! The JSON representation of records.

use protocol::Timestamp;
use protocol::decide::{RecordStatus, standing};
use protocol::next::{Actor, Next, Retry};
use protocol::record::{Generation, Record, Resolution, Revision, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::claims::response::ResponseView;

/// Every value of a record's `state`.
pub(crate) const STATES: [&str; 6] =
    ["claimed", "claimable", "indeterminate", "completed", "released", "forgotten"];

/// The media type in which the client libraries store a final error.
const FINAL_ERROR: &str = "application/vnd.oncegate.error+json-seq";

/// A record, without the fields that do not apply to its state.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct RecordView<'a> {
    /// `claimed`, `claimable`, `indeterminate`, `completed`, `released` or `forgotten`.
    pub(crate) state: &'a str,
    #[serde(flatten)]
    pub(crate) generation: Option<GenerationView>,
    #[serde(flatten)]
    claimed: Option<InFlightView>,
    #[serde(flatten)]
    pub(crate) completed: Option<CompletionView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) indeterminate_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    free_at: Option<String>,
    pub(crate) history: Vec<Decision<'a>>,
}

/// Fields of every generation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct GenerationView {
    pub(crate) generation: u64,
    pub(crate) fence: u64,
    pub(crate) attempts: u32,
    pub(crate) first_granted_at: String,
    pub(crate) granted_at: String,
    /// The value of `Idempotency-Journal`, if the operation resumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    /// The step whose outcome the handler cannot tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) blocked_step: Option<String>,
    /// Whether the next retry continues this unfinished request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) resumable: bool,
    /// Whether the request was rejected after effects, so that its retries continue its journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    keeps_journal: bool,
}

/// Fields of an in-flight generation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct InFlightView {
    lease_until: String,
    lease_expires_in_ms: u64,
}

/// Fields of a completed generation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CompletionView<'a> {
    pub(crate) completed_at: String,
    retain_until: Option<String>,
    expires_in_s: Option<u64>,
    by_operator: bool,
    /// Set if a worker's work failed for good. Such an error is stored with status 200.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) final_error: bool,
    #[serde(borrow)]
    pub(crate) revisions: Vec<RevisionView<'a>>,
}

/// One revision of the response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RevisionView<'a> {
    revision: usize,
    at: String,
    #[serde(borrow)]
    pub(crate) response: ResponseView<'a>,
}

/// An operator's decision.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Decision<'a> {
    at: String,
    pub(crate) generation: u64,
    pub(crate) fence: u64,
    pub(crate) verdict: &'a str,
    forced: bool,
    pub(crate) by: &'a str,
    pub(crate) reason: &'a str,
}

/// A record at shard time `now`, or `None` if it has expired or was released with no history.
pub(super) fn view(now: Timestamp, record: &Record) -> Option<RecordView<'_>> {
    let state = match standing(now, Some(record)) {
        RecordStatus::Absent => return None,
        RecordStatus::Released => "released",
        RecordStatus::Claimed => "claimed",
        RecordStatus::Claimable => "claimable",
        RecordStatus::Indeterminate => "indeterminate",
        RecordStatus::Completed => "completed",
        RecordStatus::Forgotten => "forgotten",
    };
    match record {
        Record::Live(rejected) if rejected.keeps_rejection() => {
            Some(generation_view(now, rejected, state))
        }
        Record::Live(it) if record.generation().is_none() && it.history.is_empty() => None,
        Record::Live(generation) => Some(generation_view(now, generation, state)),
        Record::Tombstone(tombstone) if tombstone.history.is_empty() => None,
        Record::Tombstone(tombstone) => Some(RecordView {
            state,
            history: history(&tombstone.history),
            ..RecordView::default()
        }),
    }
}

impl RecordView<'_> {
    /// Sets `resumable`, which depends on the record's operation.
    pub(super) fn with_next(mut self, next: Option<Next>) -> Self {
        let continues = next.is_some_and(|next| match next.retry {
            Retry::Granted => self.state != "released",
            // Otherwise, the retry only has to wait for the pause after a crash.
            Retry::Later => !matches!(next.actor(), Actor::Attempt | Actor::Reconciler),
            Retry::Refused => false,
        });
        if let Some(generation) = &mut self.generation {
            generation.resumable = continues && generation.journal.is_some();
        }
        self
    }
}

/// The operation stored in a record whose name omits it.
pub(super) fn unnamed_operation(record: &Record) -> Option<&str> {
    match record {
        Record::Live(generation) => generation.operation.as_deref(),
        Record::Tombstone(_) => None,
    }
}

fn generation_view<'a>(
    now: Timestamp,
    generation: &'a Generation,
    state: &'static str,
) -> RecordView<'a> {
    let journal = generation.journal.as_deref();
    let mut shown = RecordView {
        state,
        generation: Some(GenerationView {
            generation: generation.id.as_number(),
            fence: generation.fence.as_number(),
            attempts: generation.attempts,
            first_granted_at: time(generation.first_granted_at),
            granted_at: time(generation.granted_at),
            journal: journal.map(ToString::to_string),
            blocked_step: journal.and_then(|it| it.blocked_step()).map(str::to_owned),
            resumable: false,
            keeps_journal: generation.keeps_rejection(),
        }),
        indeterminate_since: generation.trail().and_then(|it| it.indeterminate_since).map(time),
        history: history(&generation.history),
        ..RecordView::default()
    };
    match &generation.state {
        State::InFlight { lease_until } => {
            let lease_expires_in_ms = lease_until.since(now).get();
            shown.claimed =
                Some(InFlightView { lease_until: time(*lease_until), lease_expires_in_ms });
        }
        State::Over { .. } => {}
        State::Indeterminate { since } => shown.indeterminate_since = Some(time(*since)),
        State::Done { completed_at, retain_until, revisions, by_operator } => {
            shown.completed = Some(CompletionView {
                completed_at: time(*completed_at),
                retain_until: retain_until.map(time),
                expires_in_s: retain_until.map(|end| end.since(now).get() / 1000),
                by_operator: *by_operator,
                final_error: revisions.last().is_some_and(is_final_error),
                revisions: revisions.iter().enumerate().map(revision).collect(),
            });
        }
        State::Forgotten { .. } if state == "released" => {}
        State::Forgotten { until } => shown.free_at = Some(time(*until)),
    }
    shown
}

fn is_final_error(revision: &Revision) -> bool {
    let mut headers = revision.response.headers.iter();
    headers.any(|header| header.name == "content-type" && header.value == FINAL_ERROR.as_bytes())
}

fn revision((revision, stored): (usize, &Revision)) -> RevisionView<'_> {
    RevisionView { revision, at: time(stored.at), response: ResponseView::new(&stored.response) }
}

fn history(resolutions: &[Resolution]) -> Vec<Decision<'_>> {
    let shown = resolutions.iter().map(|resolution| Decision {
        at: time(resolution.at),
        generation: resolution.generation.as_number(),
        fence: resolution.fence.as_number(),
        verdict: if resolution.released { "released" } else { "completed" },
        forced: resolution.forced,
        by: &resolution.by,
        reason: &resolution.reason,
    });
    shown.collect()
}

/// Shard time as RFC 3339 in UTC with milliseconds.
pub(crate) fn time(at: Timestamp) -> String {
    let since_epoch = protocol::Millis::new(at.as_millis()).to_std();
    match std::time::SystemTime::UNIX_EPOCH.checked_add(since_epoch) {
        // The formatter supports years up to 9999; clamp later times.
        Some(at) if since_epoch.as_secs() < 253_402_300_800 => {
            humantime::format_rfc3339_millis(at).to_string()
        }
        _ => "9999-12-31T23:59:59.999Z".to_owned(),
    }
}
