//! Resumes and pauses requests that have a journal, and decides their open steps.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use protocol::decide::steerable;
use protocol::journal::Stop;
use protocol::steps::{DecisionStatus, Obstacle, Steering, StepDecision, StepVerdict};
use protocol::{Command, Fence, Outcome, Record};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::approval::{ApprovalAction, ApprovalState, Proposal, Review};
use super::next::NextView;
use super::progress::{StepFinding, risk_of_resuming};
use super::{Call, Target, from_id, named, reason_of};
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::{Code, Problem};
use crate::recovery::journal::is_committed_without_result;

/// The longest result that fits into an attempt's header.
const RESULT_BYTES_MAX: usize = 2048;

/// The body of `resume` and `pause`.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SteerBody {
    /// The record's ID.
    pub(crate) record: String,
    /// Recorded in the audit log.
    pub(crate) reason: String,
    /// Resumes a request even if that may execute it twice, as after a restore.
    #[serde(default)]
    pub(crate) force: bool,
    /// The `id` of the pending request that this call approves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) approves: Option<String>,
}

/// The body of `decide`.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DecideBody {
    /// The record's ID.
    pub(crate) record: String,
    /// The record's fence before you asked the provider.
    pub(crate) fence: u64,
    /// The name of an open step.
    pub(crate) step: String,
    /// Its `start` before you asked the provider.
    pub(crate) start: String,
    /// `happened`, which needs `result_json`; or `again` or `new_key`, which need `process_ended`.
    #[schema(value_type = String)]
    pub(crate) verdict: StepVerdict,
    /// What the step would have returned, as JSON text of at most 2,048 bytes.
    pub(crate) result_json: Option<String>,
    /// Confirms that no process which started the step can still make its call.
    #[serde(default)]
    pub(crate) process_ended: bool,
    /// Recorded in the audit log.
    pub(crate) reason: String,
    /// The `id` of the pending request that this call approves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) approves: Option<String>,
}

/// The result of `resume`, `pause` and `decide`.
#[derive(Deserialize, Serialize, ToSchema)]
pub(crate) struct SteerResponse {
    /// `resumed`, `paused` or `decided`.
    pub(crate) state: String,
    /// The record's fence after the call.
    fence: u64,
    /// Whether only its client can send the next attempt, because the request is not stored.
    #[serde(default)]
    pub(crate) needs_retry: bool,
    /// Who acts next, unless the request has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<NextView>,
}

/// `POST /v1/admin/records/resume`: allows attempts again, and sends a stored request at once.
#[utoipa::path(
    post, path = "/v1/admin/records/resume", operation_id = "resume_record",
    request_body = SteerBody,
    responses(
        (status = 200, description = "Attempts are allowed", body = SteerResponse),
        (status = 202, description = "A second operator must approve", body = ApprovalState)
    )
)]
pub(in crate::api) async fn resume(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let SteerBody { record, reason, force, approves } = extract::body(&call.body)?;
    let mut reason = reason_of(&reason)?.to_owned();
    let (found, mut requested_by) = (Found::read(&api, &call, &record).await?, None);
    let generation = found.record.generation();
    let journal = generation.and_then(|generation| generation.journal.as_deref());
    let is_absent = journal.is_some_and(|journal| journal.stop == Some(Stop::Absent));
    let action = if is_absent { Steering::Begin } else { Steering::Resume };

    // Otherwise the journal decides what runs, so no second operator is needed.
    if let Some(risk) = generation.and_then(|it| risk_of_resuming(it, found.at.time)) {
        if !force {
            let detail = format!("{risk} Then set \"force\" (--force)");
            return Err(Problem::new(Code::StateConflict, detail));
        }
        let fence = found.check(&Steering::Resume)?.as_number();
        let proposal = Proposal::new(ApprovalAction::Resume, fence, &reason, approves.as_deref());
        let review = Proposal { force, ..proposal }.review(&api, &call, &found.target).await?;
        match review {
            Review::Approved(with_request, by) => (reason, requested_by) = (with_request, by),
            Review::Pending(response) => return Ok(response),
        }
    }
    let entry = call.record_entry(&api.backend, &found.target, "record.resume", &reason).await?;
    let entry = entry.detail("force", force.then_some(true));
    call.audit(entry.detail("requested_by", requested_by)).await?;
    found.submit(&api, &call, action).await
}

/// `POST /v1/admin/records/pause`: stops further attempts, including the client's retries.
#[utoipa::path(
    post, path = "/v1/admin/records/pause", operation_id = "pause_record",
    request_body = SteerBody,
    responses((status = 200, description = "No further attempt starts", body = SteerResponse))
)]
pub(in crate::api) async fn pause(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let SteerBody { record, reason, .. } = extract::body(&call.body)?;
    let reason = reason_of(&reason)?;
    let found = Found::read(&api, &call, &record).await?;
    let entry = call.record_entry(&api.backend, &found.target, "record.pause", reason).await?;
    call.audit(entry).await?;
    found.submit(&api, &call, Steering::Pause(call.admin.name.clone())).await
}

/// `POST /v1/admin/records/decide`: decides an open step, and resumes the request.
#[utoipa::path(
    post, path = "/v1/admin/records/decide", operation_id = "decide_step",
    request_body = DecideBody,
    responses(
        (status = 200, description = "The next attempt carries the decision", body = SteerResponse),
        (status = 202, description = "A second operator must approve", body = ApprovalState)
    )
)]
pub(in crate::api) async fn decide_step(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let body: DecideBody = extract::body(&call.body)?;
    let (finding, reason) = (body.finding()?, reason_of(&body.reason)?);
    let found = Found::read(&api, &call, &body.record).await?;
    if found.check(&Steering::Resume)?.as_number() != body.fence {
        return Err(stale());
    }
    if body.verdict != StepVerdict::Happened && found.has_committed(&body.step) {
        let detail = "this step's transaction has committed, so running it again would repeat its \
                      writes; do what its hook has left undone, and decide that it happened";
        return Err(Problem::new(Code::StateConflict, detail));
    }
    let action = Steering::Decide(Box::new(StepDecision {
        step: body.step.clone(),
        start: body.start.clone(),
        verdict: body.verdict,
        by: call.admin.name.clone(),
        at: found.at.time,
        status: DecisionStatus::Pending,
        result: finding.result_json.clone().unwrap_or_default().into_bytes(),
    }));
    found.check(&action)?;
    let proposal =
        Proposal::new(ApprovalAction::Decide, body.fence, reason, body.approves.as_deref());
    let proposal = Proposal { finding: Some(finding), ..proposal };
    let (reason, requested_by) = match proposal.review(&api, &call, &found.target).await? {
        Review::Approved(reason, by) => (reason, by),
        Review::Pending(response) => return Ok(response),
    };
    let entry = call.record_entry(&api.backend, &found.target, "record.decide", &reason).await?;
    let entry = entry.detail("step", body.step.as_str()).detail("start", body.start.as_str());
    let entry = entry.detail("verdict", body.verdict.name()).detail("fence", body.fence);
    call.audit(entry.detail("requested_by", requested_by)).await?;
    found.submit(&api, &call, action).await
}

impl DecideBody {
    fn finding(&self) -> Result<StepFinding, Problem> {
        let result = self.result_json.as_deref().map(str::trim);
        let error = match (self.verdict == StepVerdict::Happened, result) {
            (true, None) => "\"happened\" needs \"result_json\", such as \"null\"".to_owned(),
            (false, Some(_)) => "only \"happened\" takes \"result_json\"".to_owned(),
            (false, None) if !self.process_ended => {
                "a frozen process can still make its call; make sure that each one which started \
                 the step has ended, then set \"process_ended\" (--process-ended)"
                    .to_owned()
            }
            (_, Some(text)) if text.len() > RESULT_BYTES_MAX => {
                format!("the result exceeds {RESULT_BYTES_MAX} bytes; keep what the handler reads")
            }
            (_, Some(text)) if let Err(error) = serde_json::from_str::<IgnoredAny>(text) => {
                format!("the result is not JSON: {error}")
            }
            _ => {
                let (step, result_json) = (self.step.clone(), result.map(str::to_owned));
                let (start, verdict) = (self.start.clone(), self.verdict);
                return Ok(StepFinding { step, start, verdict, result_json });
            }
        };
        Err(Problem::invalid(error))
    }
}

/// The record that a call names.
struct Found<'a> {
    target: Target<'a>,
    record: Record,
    at: protocol::ShardPosition,
}

impl<'a> Found<'a> {
    async fn read(api: &Api, call: &Call<'a>, id: &str) -> Result<Self, Problem> {
        let mut target = named(call.policy, from_id(id)?)?;
        call.admin.require_tenant(&target.scope.tenant)?;
        target.learn_operation(call.policy, &api.backend, call.deadline).await?;
        let found = api.backend.read(&target.name, call.deadline).await?;
        let missing = || Problem::new(Code::NotFound, "there is no record of this key");
        Ok(Self { target, record: found.record.ok_or_else(missing)?, at: found.basis })
    }

    /// Returns the record's fence, if the record allows `action`.
    fn check(&self, action: &Steering) -> Result<Fence, Problem> {
        let generation = steerable(self.at.time, self.at.epoch, Some(&self.record), action);
        generation.map(|it| it.fence).map_err(refusal)
    }

    fn has_committed(&self, step: &str) -> bool {
        let journal = self.record.generation().and_then(|it| it.journal.as_ref());
        let report = journal.and_then(|journal| journal.steps.report.as_ref());
        report.is_some_and(|report| is_committed_without_result(report, step))
    }

    /// Submits the action once, because a repeat could undo another operator's.
    async fn submit(
        self,
        api: &Api,
        call: &Call<'_>,
        action: Steering,
    ) -> Result<Response, Problem> {
        let stored = self.record.generation().and_then(|it| it.stored.as_ref());
        let is_stored = stored.is_some_and(|it| it.is_kept());
        let (state, needs_retry) = match action {
            Steering::Resume | Steering::Accept | Steering::Begin => ("resumed", !is_stored),
            Steering::Pause(_) => ("paused", false),
            Steering::Decide(_) => ("decided", !is_stored),
        };
        let (fence, log_id) = (self.check(&action)?, api.backend.log_id(&self.target.name));
        let command = Command::Steer { name: self.target.name, fence, action };
        let next = NextView::after(api, &command, &self.record, self.at);
        let Outcome::Resolved { fence } = api.backend.submit(command, call.deadline).await?.outcome
        else {
            return Err(stale());
        };
        tracing::info!(by = call.admin.name, log_id, "record {state}");
        Ok(rendered(&SteerResponse {
            state: state.into(),
            fence: fence.as_number(),
            needs_retry,
            next,
        }))
    }
}

fn stale() -> Problem {
    let detail = "the record has changed, and a later attempt may have made the call; read it \
                  again, and pause it before you ask the provider. Nothing was changed";
    Problem::new(Code::StaleFence, detail)
}

fn refusal(obstacle: Obstacle) -> Problem {
    let detail = match obstacle {
        Obstacle::Ended => {
            let problem = Problem::new(Code::StateConflict, "the request has ended");
            return problem.member("ended", true);
        }
        Obstacle::NoJournal => "the request may have run without a journal; resolve it instead",
        Obstacle::Running => "attempts are still being made; pause the request first",
        Obstacle::Restored => "the steps are those of a backup; resume the request to update them",
        Obstacle::NotOpen => "the record has no open step with this name and start; read it again",
        Obstacle::NothingToAccept => "the request has met no database that lacks its steps",
        Obstacle::NoKey => "this step has no provider key; decide \"again\" instead",
        Obstacle::OtherDecision => "the decision about another step awaits the next attempt",
        Obstacle::Draining(until) => &format!(
            "the call may be in flight until {}; ask the provider after that, then decide",
            time(until)
        ),
    };
    Problem::new(Code::StateConflict, detail.to_owned())
}
