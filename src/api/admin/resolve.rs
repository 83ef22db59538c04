//! Resolves indeterminate records and corrects completed ones.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::features::CALLER_TAGS;
use cluster::{Certainty, SubmitError};
use protocol::command::Verdict;
use protocol::decide::{Context, RecordStatus, decide, standing};
use protocol::lineage::Handover;
use protocol::next::{Next, Retry};
use protocol::record::{Record, Resolution};
use protocol::{Command, CommandOutput, Fence, Outcome, ReleaseEvidence, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::approval::{ApprovalAction, ApprovalState, Proposal, Review};
use super::next::NextView;
use super::{Call, RecordSelector, Target, earlier_decision, reason_of, sender};
use crate::api::Api;
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::body::ResponseBody;
use crate::api::claims::outcome::rendered;
use crate::api::claims::response;
use crate::api::extract;
use crate::api::record_view::{time, view};
use crate::audit::Entry;
use crate::config::Role;
use crate::problem::{Code, Executed, Problem};
use crate::request::details::Details;
use crate::store::Store;

/// The body of `resolve`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ResolveBody<'a> {
    record: Option<String>,
    tenant: Option<String>,
    credential: Option<String>,
    operation: Option<String>,
    key: Option<String>,
    sub_account: Option<String>,
    fence: u64,
    /// `completed` or `corrected`, which need `response`, or `released`.
    #[serde(borrow)]
    verdict: Cow<'a, str>,
    #[serde(borrow)]
    response: Option<ResponseBody<'a>>,
    #[serde(borrow)]
    reason: Cow<'a, str>,
    #[serde(default)]
    force: bool,
    /// Gives the retry of a released request a new derived key.
    #[serde(default)]
    new_key: bool,
    /// Frees the key of a released request even if its steps may have taken effect, or of a
    /// rejection that keeps its journal. The next request gets a new journal.
    #[serde(default)]
    abandon: bool,
    /// The `id` of the pending request that this call approves.
    approves: Option<String>,
    /// Checks the request against the record without changing it.
    #[serde(default)]
    dry_run: bool,
}

/// The result of `resolve`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ResolveResponse<'a> {
    pub(crate) state: &'a str,
    /// The record's fence after the call.
    pub(crate) fence: u64,
    /// Whether the released request stays in the queue until a retry has finished its steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) stays_queued: bool,
    /// Who acts next, unless the request has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<NextView>,
    /// Set if only the status is stored, because a stranger may have sent the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// `POST /v1/admin/records/resolve`: records the outcome of an indeterminate key, or corrects a
/// stored one.
///
/// A correction keeps the record's expiry.
#[utoipa::path(
    post,
    path = "/v1/admin/records/resolve",
    operation_id = "resolve_record",
    request_body = ResolveBody,
    responses(
        (status = 200, description = "The key is resolved", body = ResolveResponse),
        (status = 202, description = "A second operator must approve", body = ApprovalState)
    )
)]
pub(in crate::api) async fn resolve(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let body: ResolveBody<'_> = extract::body(&call.body)?;
    let ResolveBody { record, tenant, credential, operation, key, sub_account, .. } = body;
    let ResolveBody { fence, verdict, response, reason, force, new_key, abandon, dry_run, .. } =
        body;
    let mut target = RecordSelector { record, tenant, credential, operation, key, sub_account }
        .find(&api, &call.admin)
        .await?;
    target.learn_operation(call.policy, &api.backend, call.deadline).await?;
    let corrects = verdict == "corrected";
    let mut verdict = read_verdict(&verdict, response, new_key, &target)?;
    let (mut reason, mut requested_by) = (reason_of(&reason)?.to_owned(), None);
    let (action, response) = match &verdict {
        Verdict::Released(_) => (Some(ApprovalAction::Release), None),
        Verdict::Completed(it) => (corrects.then_some(ApprovalAction::Correct), Some(it)),
    };
    let ending = match response {
        Some(_) => Ending::Outcome,
        None if abandon => Ending::Abandonment,
        None => Ending::Release,
    };
    let completes = response.is_some() && !corrects;
    let found = api.backend.read(&target.name, call.deadline).await?;
    let record = found.record.as_ref();
    let handover = handover(&api.backend, &target, record, ending, new_key);
    let stays_queued = handover == Handover::Queued;
    if let Some(action) = action {
        if !force && !corrects {
            refuse_pending(record)?;
        }
        // Waiting cannot make a second release possible, so nobody is asked to approve it in vain.
        let is_released = standing(found.basis.time, record) == RecordStatus::Released;
        if is_released && !corrects && target.matched.settings.second_approval {
            let verdict = verdict.clone();
            let decision = AdminDecision { verdict, corrects, reason: &reason, force, handover };
            let command = decision.command(&call, &target, Fence::from_number(fence));
            rehearse(&api, &call, &command).await?;
        }
        let plain = Proposal::new(action, fence, &reason, body.approves.as_deref());
        let proposal = Proposal { force, new_key, abandon, response, dry_run, ..plain };
        match proposal.review(&api, &call, &target).await? {
            Review::Approved(with_request, by) => (reason, requested_by) = (with_request, by),
            Review::Pending(response) => return Ok(response),
        }
    }
    let sender_unproven =
        completes && sender::find_unproven(&api.backend, &call, &target.name).await?;
    let is_withheld = match &mut verdict {
        Verdict::Completed(response) if sender_unproven => sender::withhold_content(response),
        _ => false,
    };
    let warning = is_withheld.then(|| sender::WARNING.to_owned());
    let decision = AdminDecision { verdict, corrects, reason: &reason, force, handover };
    let (state, seen) = (decision.word(), Fence::from_number(fence));
    let next = match stays_queued {
        true => {
            NextView::predict(&api, &decision.command(&call, &target, seen), call.deadline).await?
        }
        false => None,
    };
    if dry_run {
        rehearse(&api, &call, &decision.command(&call, &target, seen)).await?;
        return Ok(rendered(&ResolveResponse {
            state,
            fence,
            stays_queued,
            next,
            warning,
            dry_run,
        }));
    }
    let entry = call.record_entry(&api.backend, &target, "record.resolve", &reason).await?;
    let entry = entry.detail("abandon", abandon.then_some(true));
    let entry = entry.detail("sender_unproven", sender_unproven.then_some(true));
    call.audit(decision.describe(entry, fence).detail("requested_by", requested_by)).await?;
    let resolved = decision.apply_decision(&api, &call, &target, seen).await?;
    tracing::info!(
        by = call.admin.name,
        log_id = api.backend.log_id(&target.name),
        tenant = target.scope.tenant,
        operation = %target.matched.name,
        fence,
        verdict = state,
        reason = decision.reason,
        force,
        "record resolved"
    );
    Ok(rendered(&ResolveResponse {
        state,
        fence: resolved.as_number(),
        stays_queued,
        next,
        warning,
        dry_run,
    }))
}

fn read_verdict(
    word: &str,
    response: Option<ResponseBody<'_>>,
    new_key: bool,
    target: &Target<'_>,
) -> Result<Verdict, Problem> {
    let error = match (word, response) {
        ("released", None) => return Ok(Verdict::Released(ReleaseEvidence::Operator)),
        ("released", Some(_)) => "omit \"response\" to release".to_owned(),
        ("completed" | "corrected", _) if new_key => "\"new_key\" needs a release".to_owned(),
        ("completed" | "corrected", Some(response)) => {
            let stored = response::stored(&target.matched, &response)?;
            response::check_encoding(&stored)?;
            return Ok(Verdict::Completed(stored));
        }
        ("completed" | "corrected", None) => format!("{word:?} needs the \"response\" to store"),
        _ => "\"verdict\" must be \"completed\", \"released\" or \"corrected\"".to_owned(),
    };
    Err(Problem::invalid(error))
}

/// What an operator does with a request.
#[derive(Clone, Copy)]
enum Ending {
    Outcome,
    Release,
    Abandonment,
}

/// What becomes of the request's journal and derived key.
fn handover(
    backend: &Store,
    target: &Target<'_>,
    record: Option<&Record>,
    ending: Ending,
    new_key: bool,
) -> Handover {
    let usual = if new_key { Handover::NewKey } else { Handover::SameKey };
    let Some(Record::Live(generation)) = record else { return usual };
    // A rejection's journal would go on under another key, so it has to be abandoned first.
    let can_drop_keys = generation.keeps_derived_key() && !generation.keeps_rejection();
    let drops_keys = new_key && can_drop_keys && backend.supports(CALLER_TAGS);
    match ending {
        Ending::Release if drops_keys => Handover::DropKeys,
        Ending::Release => {
            // Only a new generation gets another derived key.
            let needs_generation = new_key && Details::of(&target.name, generation).is_key_derived;
            let stays = generation.may_have_steps() && !needs_generation;
            if stays { Handover::Queued } else { usual }
        }
        Ending::Abandonment | Ending::Outcome => Handover::EndJournal { new_key },
    }
}

/// Refuses to release a request that the API has reported as neither executed nor unknown.
fn refuse_pending(record: Option<&Record>) -> Result<(), Problem> {
    let record = record.filter(|record| record.indeterminate_since().is_some());
    let trail = record.and_then(|record| record.generation()?.trail());
    if trail.is_some_and(|trail| trail.may_be_pending) {
        let detail = "a lookup has found an outcome, or the last one was inconclusive, so the \
                      request may be pending or paid at the API, and a release may execute it \
                      twice; check there, then set \"force\" (--force)";
        return Err(Problem::new(Code::StateConflict, detail));
    }
    Ok(())
}

/// An admin's resolution of a record.
struct AdminDecision<'a> {
    verdict: Verdict,
    /// Whether the response replaces a stored one.
    corrects: bool,
    reason: &'a str,
    force: bool,
    handover: Handover,
}

impl AdminDecision<'_> {
    fn word(&self) -> &'static str {
        match self.verdict {
            Verdict::Completed(_) if self.corrects => "corrected",
            Verdict::Completed(_) => "completed",
            Verdict::Released(_) => "released",
        }
    }

    fn describe(&self, entry: Entry, fence: u64) -> Entry {
        entry
            .detail("verdict", self.word())
            .detail("fence", fence)
            .detail("force", self.force)
            .detail("new_key", self.handover.changes_key().then_some(true))
    }

    fn command(&self, call: &Call<'_>, target: &Target<'_>, fence: Fence) -> Command {
        let Self { force, handover, .. } = *self;
        let (name, by, reason) = (target.name.clone(), call.admin.name.clone(), self.reason.into());
        match self.verdict.clone() {
            Verdict::Completed(response) if self.corrects => {
                Command::Correct { name, fence, response, by, reason }
            }
            verdict => Command::Resolve { name, fence, verdict, by, reason, force, handover },
        }
    }

    /// Commits the resolution and returns the new fence.
    async fn apply_decision(
        &self,
        api: &Api,
        call: &Call<'_>,
        target: &Target<'_>,
        fence: Fence,
    ) -> Result<Fence, Problem> {
        let command = self.command(call, target, fence);
        match api.backend.submit(command.clone(), call.deadline).await {
            Ok(CommandOutput { outcome: Outcome::Resolved { fence }, .. }) => Ok(fence),
            Ok(decided) => Err(refused(api, &command, &decided).await),
            Err(error) if error.certainty() == Certainty::Definite => Err(error.into()),
            Err(error) => self.look_for_it(&api.backend, call, target, fence, error).await,
        }
    }

    /// Checks the history after a lost response. A retry would conflict with its own effect.
    async fn look_for_it(
        &self,
        backend: &Store,
        call: &Call<'_>,
        target: &Target<'_>,
        seen: Fence,
        error: SubmitError,
    ) -> Result<Fence, Problem> {
        let unclear = || Problem::from(error.clone()).with_executed(Executed::Unknown);
        let found = backend.read(&target.name, Instant::now() + SUBMIT_TIMEOUT).await;
        let record = found.map_err(|_| unclear())?.record;
        let history = match &record {
            Some(Record::Live(generation)) => &generation.history[..],
            Some(Record::Tombstone(tombstone)) => &tombstone.history[..],
            None => &[],
        };
        let ours = |it: &&Resolution| {
            it.by == call.admin.name
                && it.reason == self.reason
                && it.released == matches!(self.verdict, Verdict::Released(_))
                && it.fence > seen
        };
        history.last().filter(ours).map(|it| it.fence).ok_or_else(unclear)
    }
}

/// Decides a command on a copy of its record, and fails as committing it would.
pub(super) async fn rehearse(api: &Api, call: &Call<'_>, command: &Command) -> Result<(), Problem> {
    let found = api.backend.read(command.name(), call.deadline).await?;
    let (now, record) = (found.basis.time, found.record.as_ref());
    let (epoch, index) = (found.basis.epoch, found.basis.index);
    let next_fence = Fence::from_number(0);
    let context = Context { now, index, epoch, next_fence, quarantine: None, claimable_from: 0 };
    match decide(&context, record, command).outcome {
        Outcome::Resolved { .. } | Outcome::Forgotten { .. } => Ok(()),
        outcome => Err(rejection(api, &outcome, now, record, command)),
    }
}

/// Explains a rejected command using the record's current state.
pub(super) async fn refused(api: &Api, command: &Command, decided: &CommandOutput) -> Problem {
    if let Outcome::Stale { record } = &decided.outcome {
        return rejection(api, &decided.outcome, decided.basis.time, record.as_deref(), command);
    }
    match api.backend.read(command.name(), Instant::now() + SUBMIT_TIMEOUT).await {
        Ok(found) => {
            rejection(api, &decided.outcome, decided.basis.time, found.record.as_ref(), command)
        }
        // The rejection is definite. Only its explanation is unavailable.
        Err(error) => Problem::new(
            Code::StateConflict,
            format!(
                "the record's state does not allow this and could not be read ({error}); \
                 nothing was changed"
            ),
        ),
    }
}

fn rejection(
    api: &Api,
    outcome: &Outcome,
    now: Timestamp,
    record: Option<&Record>,
    command: &Command,
) -> Problem {
    let Some(record) = record.filter(|record| view(now, record).is_some()) else {
        return Problem::new(Code::NotFound, "there is no record of this key");
    };
    let problem = match outcome {
        Outcome::Stale { .. } => Problem::new(
            Code::StaleFence,
            "the record has changed: read it again for its current fence; nothing was changed",
        ),
        _ => conflict(now, record, api.forecast.next(command.name(), record, now), command),
    };
    let earlier = match command {
        Command::Resolve { fence, .. }
        | Command::Correct { fence, .. }
        | Command::Forget { fence, .. } => earlier_decision::describe(now, record, *fence),
        _ => None,
    };
    match earlier {
        Some(detail) => Problem::new(problem.code(), detail),
        None => problem,
    }
}

fn conflict(now: Timestamp, record: &Record, next: Option<Next>, command: &Command) -> Problem {
    let drained = match (record, record.indeterminate_since()) {
        (Record::Live(generation), Some(_)) => Some(generation.drained_at()),
        (Record::Live(it), None)
            if it.is_resumable() && matches!(it.state, protocol::record::State::Over { .. }) =>
        {
            Some(it.drained_at())
        }
        _ => None,
    };
    let early = drained.filter(|at| *at > now);
    let is_resent = next.is_some_and(|next| {
        next.finishes_alone || (next.resend_at.is_some() && next.retry != Retry::Refused)
    });
    let detail = match (early, command) {
        _ if matches!(record, Record::Live(released) if released.keeps_rejection()) => {
            "the request was rejected, and its retries continue its journal; to let them start \
             over, release it with \"abandon\" (--released --abandon)"
                .to_owned()
        }
        // Each attempt postpones the end of the drain period, so waiting would not help.
        (_, Command::Resolve { .. }) if is_resent => {
            "the cluster is resending the request, which may still be executing; pause it, and \
             resolve it after its \"releasable_at\""
                .to_owned()
        }
        (Some(at), Command::Resolve { .. }) => format!(
            "the last holder's request may still be executing until {}; release the key after that \
             or set \"force\" (--force)",
            time(at)
        ),
        (_, Command::Resolve { .. }) => {
            let state = view(now, record).map_or("gone", |shown| shown.state);
            format!("only an indeterminate record can be resolved, and this one is {state}")
        }
        (_, Command::Correct { .. }) => "only a completed record can be corrected".to_owned(),
        _ => "only a completed record can be forgotten".to_owned(),
    };
    Problem::new(Code::StateConflict, detail)
}
