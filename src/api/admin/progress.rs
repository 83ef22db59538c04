//! Shows how far a request with a journal has come. Only admins see this.

use protocol::Timestamp;
use protocol::decide::steerable;
use protocol::journal::Stop;
use protocol::next::Next;
use protocol::record::{Generation, Record};
use protocol::steps::{DecisionStatus, Steering, Step, StepVerdict};
use protocol::stored::Obstacle;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::record_view::time;
use crate::recovery::journal::wire;

/// The steps of a request, as its last unfinished attempt reported them.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ProgressView {
    pub(crate) steps: Vec<StepView>,
    /// The steps that were reported before the request moved to a database that may lack them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost_steps: Vec<StepView>,
    /// The number of the attempt that listed the steps. A later one may have come further.
    pub(crate) as_of_attempt: Option<u32>,
    /// How many steps have a result.
    pub(crate) finished: u32,
    /// How many steps did not fit into the report.
    pub(crate) omitted: u32,
    /// The step that failed or is blocked.
    pub(crate) step: Option<String>,
    /// The type of the failure.
    pub(crate) error: Option<String>,
    /// Its message, if the application opts in.
    pub(crate) message: Option<String>,
    /// Why the handler is blocked.
    pub(crate) reason: Option<String>,
    /// The database to which a request with a required journal is pinned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) database: Option<String>,
    /// The database that its latest attempt met instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) other_database: Option<String>,
    pub(crate) paused_by: Option<String>,
    pub(crate) decision: Option<StepDecisionView>,
    /// `null` if only its client can send the request again.
    pub(crate) stored_request: Option<StoredRequestView>,
    /// Whether the request can be resumed and paused.
    pub(crate) can_resume: bool,
    /// What an operator must check first, if resuming needs `force`.
    #[serde(skip_serializing_if = "Option::is_none")]
    risk_of_resuming: Option<String>,
    /// Whether a release leaves the request in the queue, unless it is abandoned.
    stays_queued: bool,
}

/// The state of a request that `resume_for` has stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StoredRequestView {
    pub(crate) resends_until: String,
    /// Whether the cluster goes on resending it.
    pub(crate) scheduled: bool,
    /// What keeps it from being resent, such as `time_passed` or `credential_rejected`.
    pub(crate) obstacle: Option<String>,
    /// The obstacle's cause and remedy.
    pub(crate) advice: Option<String>,
    /// Whether resuming it may execute it twice, and so needs `force`.
    needs_force: bool,
}

/// One step of a journal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepView {
    pub(crate) name: String,
    /// `finished`, `open` (it may have taken effect), `failed` (for good) or `pending`.
    pub(crate) state: String,
    /// `call`, `call_once` or `transaction`.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    /// Identifies the latest start of an open step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) provider_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// The beginning of its JSON result, if the application opts in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) result: Option<String>,
}

/// What an operator has found out about an open step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepFinding {
    pub(crate) step: String,
    pub(super) start: String,
    /// `happened`, `again` or `new_key`.
    #[schema(value_type = String)]
    pub(crate) verdict: StepVerdict,
    /// The result of a step that happened, as JSON text.
    pub(super) result_json: Option<String>,
}

/// The latest decision about a step.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepDecisionView {
    #[serde(flatten)]
    pub(crate) finding: StepFinding,
    pub(crate) by: String,
    at: String,
    /// `pending`, `library_too_old`, `applied`, `stale` or `refused`, as last reported.
    #[schema(value_type = String)]
    pub(crate) status: DecisionStatus,
    /// The key that `new_key` gives the call.
    pub(crate) provider_key: Option<String>,
}

/// `None` without a journal, and for a request that has ended without any report.
pub(super) fn progress(
    now: Timestamp,
    record: &Record,
    next: Option<Next>,
) -> Option<ProgressView> {
    let Record::Live(generation) = record else { return None };
    let journal = generation.journal.as_deref()?;
    let can_resume = steerable(now, 0, Some(record), &Steering::Resume).is_ok();
    let steps = Some(&journal.steps).filter(|it| can_resume || it.report.is_some())?;
    let report = steps.report.clone().unwrap_or_default();
    let step = report.step.as_deref().or(journal.blocked_step());
    let failed = steps.list().iter().find(|it| Some(&*it.name) == step);
    let mut attempts = generation.recorded_attempts().iter();
    let obstacle = generation.stored_obstacle(now);
    Some(ProgressView {
        steps: steps.list().iter().map(step_view).collect(),
        as_of_attempt: attempts.find(|it| Some(it.fence) == steps.listed_by).map(|it| it.number),
        finished: report.finished,
        omitted: report.omitted,
        lost_steps: steps
            .lost
            .iter()
            .flat_map(|lost| &lost.steps)
            .flatten()
            .map(step_view)
            .collect(),
        database: journal.pin.as_ref().map(|pin| pin.database.clone()),
        other_database: journal.other_database().map(str::to_owned),
        step: step.map(str::to_owned),
        error: report.error.clone().or_else(|| failed?.error.clone()),
        message: text(&report.message).or_else(|| text(&failed?.message)),
        reason: report.reason.clone().filter(|_| journal.stop.is_some()),
        paused_by: steps.paused_by.clone().filter(|_| can_resume),
        decision: steps.decision.as_deref().map(|it| StepDecisionView {
            finding: StepFinding {
                step: it.step.clone(),
                start: it.start.clone(),
                verdict: it.verdict,
                result_json: text(&it.result),
            },
            by: it.by.clone(),
            at: time(it.at),
            status: it.status,
            provider_key: wire::new_key(journal),
        }),
        stored_request: generation.stored.as_ref().map(|it| StoredRequestView {
            resends_until: time(it.until()),
            scheduled: next.is_some_and(|next| next.finishes_alone),
            obstacle: obstacle.map(|it| it.name().to_owned()),
            advice: obstacle.map(|it| it.advice().to_owned()),
            needs_force: obstacle.is_some_and(needs_force),
        }),
        can_resume,
        risk_of_resuming: risk_of_resuming(generation, now)
            .filter(|_| can_resume)
            .map(str::to_owned),
        stays_queued: can_resume && generation.may_have_steps(),
    })
}

/// What an operator must check before resuming, because the journal cannot show it.
pub(super) fn risk_of_resuming(generation: &Generation, now: Timestamp) -> Option<&'static str> {
    let journal = generation.journal.as_ref()?;
    Some(match journal.stop {
        Some(Stop::Absent) => {
            "This request has no journal, so resuming runs it from the start. Make sure that no \
             code without the journal has served it."
        }
        Some(Stop::Unmarked) => {
            "Code that sent no marker may have served this request. Make sure that it had no \
             effect outside the journal."
        }
        _ if journal.has_lost_rejection() => {
            "Resuming lets the handler's response stand. Make sure that nothing remains of the \
             calls that its database has lost."
        }
        _ => generation.stored_obstacle(now).filter(|obstacle| needs_force(*obstacle))?.advice(),
    })
}

/// Whether no journal would prevent a second payment if the request were sent despite this.
fn needs_force(obstacle: Obstacle) -> bool {
    matches!(obstacle, Obstacle::Restored | Obstacle::NoJournal)
}

fn step_view(step: &Step) -> StepView {
    StepView {
        name: step.name.clone(),
        state: step.state.clone(),
        kind: step.kind.clone(),
        start: step.start.clone(),
        provider_key: text(&step.key),
        error: step.error.clone(),
        message: text(&step.message),
        result: text(&step.result),
    }
}

/// `None` for a value that is absent or still encrypted.
fn text(value: &[u8]) -> Option<String> {
    str::from_utf8(value).ok().filter(|it| !it.is_empty()).map(str::to_owned)
}
