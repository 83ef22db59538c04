//! The `renew`, `complete`, `release`, `unknown` and `revise` endpoints.

use std::sync::Arc;
use std::time::Instant;

use axum::response::Response;
use cluster::SubmitError;
use http::header::CONTENT_LOCATION;
use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::journal::{Miss, Progress};
use protocol::naming::Qualifier;
use protocol::record::REVISIONS_MAX;
use protocol::response::StoredResponse;
use protocol::steps::Report;
use protocol::{Command, CommandOutput, Outcome, RecordName, ReleaseEvidence};

use super::body::{CompleteBody, GrantBody, RenewBody, ResponseBody, ReviseBody, grant};
use super::claim::{lease, remaining_lease};
use super::outcome::{RenewResponse, ReviseResponse, StateResponse};
use super::{Call, journal, locate, outcome, response};
use crate::advice::JobCounter;
use crate::api::Api;
use crate::api::extract;
use crate::claim::submit;
use crate::config::{OperationSettings, RouteMatch};
use crate::net::offload;
use crate::problem::{Code, Problem};
use crate::recovery::journal::{ResumingOperation, reported, wire};
use crate::request::naming::{self, Located};
use crate::schemes::ClusterPolicy;
use crate::stats::outage;
use crate::store::Store;

/// `POST /v1/claims/renew`: extends the lease.
#[utoipa::path(
    post,
    path = "/v1/claims/renew",
    operation_id = "renew",
    request_body = RenewBody,
    responses((status = 200, description = "The lease was extended", body = RenewResponse))
)]
pub(super) async fn renew(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    Ok(outcome::rendered(&extend_lease(&api, call).await?))
}

pub(super) async fn extend_lease(api: &Api, call: Call) -> Result<RenewResponse, Problem> {
    let started = Instant::now();
    let body: RenewBody<'_> = extract::body(&call.body)?;
    let target = Target::find(api, &call, &body.operation, &body.key, body.sub_account).await?;
    let lease = lease(target.matched.settings, &body.lease)?;
    let grant = grant(body.fence, &body.token)?;
    let command = Command::Renew { name: target.name, grant, lease };
    let decided = submit(api, &target.store, command, call.deadline).await?;
    match &decided.outcome {
        Outcome::Renewed { lease_until } => {
            api.lease_stats.renewed(&grant.token);
            let rest = remaining_lease(*lease_until, decided.basis.time, started);
            Ok(outcome::renewed(grant.fence, rest))
        }
        _ => Err(refused(api, target.matched.settings, &decided)),
    }
}

/// `POST /v1/claims/complete`: stores a `response`, or `json` with the status 200.
#[utoipa::path(
    post,
    path = "/v1/claims/complete",
    operation_id = "complete",
    request_body = CompleteBody,
    responses((status = 200, description = "The response is durable", body = StateResponse))
)]
pub(super) async fn complete(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    Ok(outcome::rendered(&commit(&api, call).await?))
}

pub(super) async fn commit(api: &Api, call: Call) -> Result<StateResponse<'static>, Problem> {
    let (policy, body) = (Arc::clone(&api.policy), call.body.clone());
    let parsed = offload::run(body.len(), move || completion(&policy, &body));
    let Completion { named, grant, response, journal: field } = parsed.await?;
    let target = Target::of(api, &call, named).await?;
    let Some(response) = response else {
        return end_attempt(api, &call, target, grant, field.as_deref()).await;
    };
    let progress =
        target.progress(&call, grant, journal::status(&response), field.as_deref()).await?;
    if progress.as_ref().is_some_and(|progress| !progress.is_outcome()) {
        leave_unknown(api, &call, target, grant, progress, None).await?;
        return Err(journal::not_stored());
    }
    let status = response.status;
    let caller = target.name.scope();
    let command = Command::Complete { name: target.name, grant, response };
    let decided = submit(api, &target.store, command, call.deadline).await?;
    match &decided.outcome {
        Outcome::Completed => {
            api.traffic.of(&target.matched.settings.name).count_stored(status, status, caller);
            JobCounter::of(&target.matched).completed(status);
            api.lease_stats.completed(&grant.token);
            Ok(StateResponse { state: "completed" })
        }
        _ => Err(refused(api, target.matched.settings, &decided)),
    }
}

/// The body of `complete`, validated.
struct Completion {
    named: naming::Call,
    grant: Grant,
    /// `None` if the marker says that the journal is unfinished.
    response: Option<StoredResponse>,
    /// The marker as it was sent.
    journal: Option<String>,
}

/// Parses and validates a completion.
fn completion(policy: &ClusterPolicy, body: &[u8]) -> Result<Completion, Problem> {
    let body: CompleteBody<'_> = extract::body(body)?;
    let named = naming::Call::reference(&body.operation, &body.key, body.sub_account);
    let grant = grant(body.fence, &body.token)?;
    let marker = journal::marker(body.journal.as_deref())?;
    if journal::is_unfinished(marker) {
        return Ok(Completion { named, grant, response: None, journal: body.journal });
    }
    let response = match (body.response, body.json) {
        (Some(response), None) => response,
        // A top-level `json` is shorthand for a 200 response.
        (None, Some(json)) => ResponseBody {
            status: 200,
            headers: vec![],
            body_base64: None,
            json: Some(json),
            body_omitted: false,
        },
        _ => return Err(Problem::invalid("set one of \"response\" and \"json\"")),
    };
    let response = response::stored(&named.settings(policy)?, &response)?;
    Ok(Completion { named, grant, response: Some(response), journal: body.journal })
}

/// `POST /v1/claims/release`: frees the key because nothing was executed.
///
/// The key is not freed if an earlier attempt may have executed.
#[utoipa::path(
    post,
    path = "/v1/claims/release",
    operation_id = "release",
    request_body = GrantBody,
    responses((status = 200, description = "The grant was released", body = StateResponse))
)]
pub(super) async fn release(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let body: GrantBody<'_> = extract::body(&call.body)?;
    let target = Target::find(&api, &call, &body.operation, &body.key, body.sub_account).await?;
    let grant = grant(body.fence, &body.token)?;
    let marker = journal::marker(body.journal.as_deref())?;
    if journal::is_unfinished(marker) || target.matched.settings.lacks_journal() {
        let ended = end_attempt(&api, &call, target, grant, body.journal.as_deref()).await?;
        return Ok(outcome::rendered(&ended));
    }
    api.lease_stats.forget(&grant.token);
    let progress = match marker {
        Some(_) => target.progress(&call, grant, 400, marker).await?,
        None => None,
    };
    if let Some(Progress::Missed(Miss::LostRejection(_))) = progress {
        return Ok(outcome::rendered(
            &leave_unknown(&api, &call, target, grant, progress, None).await?,
        ));
    }
    let command = Command::Release { name: target.name, grant, evidence: ReleaseEvidence::Holder };
    let command = reported(command, progress.as_ref(), None);
    let decided = submit(&api, &target.store, command, call.deadline).await?;
    match &decided.outcome {
        Outcome::Released => {
            api.traffic.of(&target.matched.settings.name).money.count_isolated_failure();
            Ok(outcome::state("released"))
        }
        _ => Err(refused(&api, target.matched.settings, &decided)),
    }
}

/// `POST /v1/claims/unknown`: reports that the work may have executed.
///
/// The key becomes `indeterminate`, or `claimable` with takeover.
#[utoipa::path(
    post,
    path = "/v1/claims/unknown",
    operation_id = "report_unknown",
    request_body = GrantBody,
    responses((status = 200, description = "Indeterminate or claimable", body = StateResponse))
)]
pub(super) async fn unknown(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let body: GrantBody<'_> = extract::body(&call.body)?;
    let target = Target::find(&api, &call, &body.operation, &body.key, body.sub_account).await?;
    let grant = grant(body.fence, &body.token)?;
    Ok(outcome::rendered(&end_attempt(&api, &call, target, grant, body.journal.as_deref()).await?))
}

/// Ends an attempt whose outcome is unknown.
async fn end_attempt(
    api: &Api,
    call: &Call,
    target: Target<'_>,
    grant: Grant,
    marker: Option<&str>,
) -> Result<StateResponse<'static>, Problem> {
    let progress = match journal::marker(marker)? {
        Some(_) => target.progress(call, grant, 503, marker).await?,
        None => None,
    };
    leave_unknown(api, call, target, grant, progress, marker.and_then(wire::report)).await
}

async fn leave_unknown(
    api: &Api,
    call: &Call,
    target: Target<'_>,
    grant: Grant,
    progress: Option<Progress>,
    steps: Option<Box<Report>>,
) -> Result<StateResponse<'static>, Problem> {
    api.lease_stats.forget(&grant.token);
    let command = Command::Unknown { name: target.name, grant, cause: Cause::Reported };
    let command = reported(command, progress.as_ref(), steps.as_deref());
    let decided = submit(api, &target.store, command, call.deadline).await?;
    match &decided.outcome {
        Outcome::Unknown { takeover } => {
            let traffic = api.traffic.of(&target.matched.settings.name);
            traffic.money.count_failure(outage::Cause::Unknown, ());
            Ok(StateResponse { state: if *takeover { "claimable" } else { "indeterminate" } })
        }
        _ => Err(refused(api, target.matched.settings, &decided)),
    }
}

/// `POST /v1/claims/revise`: stores a new revision of the response.
///
/// A revision may not have `Content-Location`.
#[utoipa::path(
    post,
    path = "/v1/claims/revise",
    operation_id = "revise",
    request_body = ReviseBody,
    responses((status = 200, description = "The revision is durable", body = ReviseResponse))
)]
pub(super) async fn revise(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let (policy, body) = (Arc::clone(&api.policy), call.body.clone());
    let (named, response) = offload::run(body.len(), move || revision(&policy, &body)).await?;
    let Target { name, operation, store, matched } = Target::of(&api, &call, named).await?;
    let command = Command::Revise { name, generation: None, operation, response };
    let decided = submit(&api, &store, command, call.deadline).await?;
    match &decided.outcome {
        Outcome::Revised { revision } => Ok(outcome::revised(*revision)),
        Outcome::Conflict => {
            let detail = format!(
                "the key has no stored response, or already has the maximum of {REVISIONS_MAX} \
                 revisions; nothing was changed"
            );
            Err(Problem::new(Code::StateConflict, detail))
        }
        _ => Err(refused(&api, matched.settings, &decided)),
    }
}

/// Parses a revision, like [`completion`].
fn revision(
    policy: &ClusterPolicy,
    body: &[u8],
) -> Result<(naming::Call, StoredResponse), Problem> {
    let body: ReviseBody<'_> = extract::body(body)?;
    let named = naming::Call::reference(&body.operation, &body.key, body.sub_account);
    let response = response::stored(&named.settings(policy)?, &body.response)?;
    if response.headers.iter().any(|header| header.name == CONTENT_LOCATION.as_str()) {
        let detail = "\"Content-Location\" is reserved for revisions fetched by a gateway: omit it";
        return Err(Problem::invalid(detail));
    }
    Ok((named, response))
}

/// The record that a call refers to, and its operation's settings.
struct Target<'a> {
    name: RecordName,
    /// The operation, if the name omits it.
    operation: Option<String>,
    store: Store,
    matched: RouteMatch<'a>,
}

impl<'a> Target<'a> {
    /// What the end of an attempt shows, if it has a journal and its operation resumes. `status` is
    /// that of its response, or of one that would have the same effect.
    async fn progress(
        &self,
        call: &Call,
        grant: Grant,
        status: u16,
        marker: Option<&str>,
    ) -> Result<Option<Progress>, Problem> {
        let operation = self.matched.settings;
        if operation.resume().is_none() {
            return Ok(None);
        }
        // Whether a rejection is an outcome depends on the record.
        let conclusive = marker.filter(|_| !(300..500).contains(&status));
        let expected = match conclusive.and_then(journal::implied_by) {
            None => journal::expectation(&self.store, &self.name, grant, call.deadline).await?,
            implied => implied,
        };
        Ok(expected.map(|expected| {
            let steps = marker.and_then(wire::report);
            let mut progress = expected.read(status, marker, steps.as_deref());
            ResumingOperation::named(&operation.name).observe(
                &self.store,
                &self.name,
                &expected,
                &mut progress,
            );
            progress
        }))
    }

    async fn find(
        api: &'a Api,
        call: &Call,
        operation: &str,
        key: &str,
        sub_account: Option<Vec<String>>,
    ) -> Result<Self, Problem> {
        Self::of(api, call, naming::Call::reference(operation, key, sub_account)).await
    }

    async fn of(api: &'a Api, call: &Call, named: naming::Call) -> Result<Self, Problem> {
        let matched = named.settings(&api.policy)?;
        let Located { record, store, .. } =
            locate(api, &call.identity, named, true, call.deadline).await?;
        Ok(Self { name: record.name, operation: record.operation, store, matched })
    }
}

/// The error for a command that the shard refused. It is counted against the operation.
pub(super) fn refused(
    api: &Api,
    operation: &OperationSettings,
    decided: &CommandOutput,
) -> Problem {
    let problem = outcome::refused(decided, operation.indeterminate_status);
    api.traffic.of(&operation.name).failed(problem)
}

/// Submits a command that follows a grant.
///
/// # Errors
///
/// As for [`submit::command`]. `config-mismatch` if the command failed and the naming has changed:
/// another process may have granted the key under a name that this one does not know yet.
pub(super) async fn submit(
    api: &Api,
    store: &Store,
    command: Command,
    deadline: Instant,
) -> Result<CommandOutput, Problem> {
    let name = command.name().clone();
    let decided = submit::command(store, command, deadline).await?;
    if matches!(decided.outcome, Outcome::Stale { .. } | Outcome::Conflict)
        && let store = store.qualified(Qualifier::Naming(api.policy.naming_version()))
        && let Err(outdated @ SubmitError::ConfigMismatch) =
            Box::pin(store.submit(Command::Expire { name }, deadline)).await
    {
        return Err(outdated.into());
    }
    Ok(decided)
}
