//! `POST /v1/claims`: requests the right to execute.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use protocol::lease::LEASE_MIN;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::{Millis, Outcome, Timestamp};

use super::body::{ClaimBody, duration};
use super::outcome::{GrantResponse, ReplayBody};
use super::pending::{ClaimOptions, PendingClaim, Recipient};
use super::{Call, input, journal, locate, outcome};
use crate::admission::Reservation;
use crate::advice::JobCounter;
use crate::api::extract;
use crate::api::{Api, json, metrics};
use crate::claim::review::Decided;
use crate::claim::{ClaimBuilder, PreparedClaim};
use crate::claim::{blocked_key, other_operation};
use crate::config::{OperationSettings, ReplayMode, duration_text};
use crate::net::offload;
use crate::policy::retry::Handled;
use crate::problem::Problem;
use crate::recovery::journal::{Proof, note_grant, wire};
use crate::request::input::Mismatch;
use crate::request::naming::{self, Located};
use crate::store::Store;

/// The maximum attempt ID length in bytes, enough for two UUIDs and a host name.
const ATTEMPT_MAX: usize = 128;

/// A validated claim request.
pub(super) struct ClaimRequest {
    prepared: PreparedClaim,
    store: Store,
    /// The operation's name in the policy.
    pub(super) operation: String,
    /// Which response a retry receives.
    replay: ReplayMode,
    /// The status of `outcome-indeterminate`.
    indeterminate: StatusCode,
    counter: JobCounter,
}

/// A claim that was not rejected.
pub(super) enum Claimed {
    Granted(GrantResponse, Box<PendingClaim>),
    /// A serialized [`ReplayBody`].
    Replayed(Vec<u8>),
}

/// `POST /v1/claims`: claims a key for an attempt.
///
/// Returns `201` with the grant's `fence` and `token`, or `200` with a replay.
#[utoipa::path(
    post,
    path = "/v1/claims",
    operation_id = "claim",
    params(ClaimOptions),
    request_body = ClaimBody,
    responses(
        (status = 201, description = "The caller may execute", body = GrantResponse),
        (status = 200, description = "The stored response", body = ReplayBody),
    )
)]
pub(in crate::api) async fn claim(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Handled, Problem> {
    let (call, buffered) = Call::receive_new_work(&api, request).await?;
    Ok(buffered.retry_if_outdated(respond(&api, call).await.into_response()))
}

async fn respond(api: &Arc<Api>, call: Call) -> Result<Response, Problem> {
    let (started, deadline, recipient) = (Instant::now(), call.deadline, call.recipient.clone());
    let request = prepare(api, call).await?;
    match decide(api, request, &recipient, started, deadline).await? {
        Claimed::Granted(grant, pending) => {
            pending.deliver();
            Ok(json(StatusCode::CREATED, outcome::serialize(&grant)))
        }
        Claimed::Replayed(body) => {
            api.memory.hold_response(json(StatusCode::OK, body)).map_err(outcome::undelivered)
        }
    }
}

/// Submits a claim that was received at `started`.
pub(super) async fn decide(
    api: &Api,
    request: ClaimRequest,
    recipient: &Recipient,
    started: Instant,
    deadline: Instant,
) -> Result<Claimed, Problem> {
    let ClaimRequest { prepared, store, operation, replay, indeterminate, counter } = request;
    let PreparedClaim { claim, input } = prepared;
    let (lease, mut pending) = (claim.lease, PendingClaim::new(&store, claim));
    let traffic = api.traffic.of(&operation);
    let decided = pending.decide(&input, replay, recipient, deadline).await;
    let Decided { output: decided, mismatch } = decided.map_err(|it| traffic.failed(it))?;
    metrics::decided(started.elapsed());
    let now = decided.basis.time;
    let replayed_status = match &decided.outcome {
        Outcome::Replay(retry) => Some(retry.response.status),
        _ => None,
    };
    // A claim that describes a request shares its keys with the gateway on purpose.
    if decided.outcome == Outcome::OtherOperation && input.request().is_none() {
        counter.collided(&api.policy);
    }
    let claimed = match decided.outcome {
        Outcome::Granted { grant, attempt_no, lease_until, journal, .. } => {
            metrics::granted();
            traffic.executed.increment(1);
            api.lease_stats.granted(grant.token, &operation, lease);
            let rest = remaining_lease(lease_until, now, started);
            let journal =
                journal.inspect(|journal| note_grant(&store, &operation, pending.name(), journal));
            // Only the worker itself releases its rejections.
            let header = journal.map(|journal| wire::header(&journal, true));
            let granted = outcome::granted(&grant, attempt_no, lease, rest, header);
            Ok(Claimed::Granted(granted, pending))
        }
        Outcome::Replay(retry) => {
            metrics::replayed();
            let bytes = retry.response.bytes();
            let body = offload::run(bytes, move || outcome::replayed(replay, *retry, now));
            body.await.map(Claimed::Replayed).inspect(|_| traffic.replayed.increment(1))
        }
        Outcome::InProgress { lease_until } => {
            Err(api.lease_stats.in_progress(&operation, lease_until.since(now)))
        }
        Outcome::Indeterminate => {
            let problem = outcome::refused(&decided, indeterminate);
            Err(blocked_key::with_expiry(problem, &store, pending.name()).await)
        }
        _ if let Some(mismatch) = mismatch => match *mismatch {
            Mismatch::Operation => Err(other_operation::explain(&store, pending.name()).await),
            mismatch => Err(mismatch.report(&input)),
        },
        _ => Err(outcome::refused(&decided, indeterminate)),
    };
    counter.claimed(claimed.as_ref().map(|_| replayed_status).map_err(Problem::code));
    claimed.map_err(|problem| traffic.failed(problem))
}

/// The fields of a claim that do not concern its record's name.
struct ClaimTerms {
    attempt: String,
    lease: Option<String>,
    retention: Option<String>,
    on_unknown: Option<String>,
    journal_database: Option<String>,
}

/// Applies the rate limit, validates a claim and finds its record.
pub(super) async fn prepare(api: &Api, call: Call) -> Result<ClaimRequest, Problem> {
    call.admit(api)?;
    let Call { identity, origin, body, deadline, is_retry, .. } = call;
    let reservation = api.memory.for_workers(&identity.tenant).for_new_work();
    let (named, wanted) = offload::run(body.len(), move || parse(&body, reservation)).await?;
    let traffic = api.traffic.of(&api.policy.current_name(&named.operation));
    let located = locate(api, &identity, named, is_retry, deadline).await;
    let Located { record, store, subject, .. } = located.map_err(|it| traffic.failed(it))?;
    let policy = Arc::clone(&api.policy);
    offload::run(subject.bytes(), move || {
        let route = subject.settings(&policy)?;
        let operation = route.settings;
        check_attempt(&wanted.attempt)?;
        let requested = wanted.lease.as_ref().map(|text| lease(operation, text)).transpose()?;
        let prepared = ClaimBuilder::new(&policy, &route, &record)
            .attempt(&wanted.attempt)
            .origin(origin.as_ref())
            .lease(requested.unwrap_or(operation.lease))
            .terms(terms(operation, &wanted)?)
            .may_resume(wanted.on_unknown.is_none())
            .proof(Proof::declared(wanted.journal_database.as_deref()))
            .build(&store, subject.into_content())?;
        let (replay, indeterminate) = (operation.replay, operation.indeterminate_status);
        Ok(ClaimRequest {
            prepared,
            store,
            operation: operation.name.clone(),
            replay,
            indeterminate,
            counter: JobCounter::of(&route),
        })
    })
    .await
    .map_err(|problem| traffic.failed(problem))
}

fn parse(body: &[u8], reservation: Reservation) -> Result<(naming::Call, ClaimTerms), Problem> {
    let body: ClaimBody<'_> = extract::body(body)?;
    let call = input::call(&body, input::of(&body, reservation)?);
    let terms = ClaimTerms {
        attempt: body.attempt.into_owned(),
        lease: body.lease.map(Cow::into_owned),
        retention: body.retention.map(Cow::into_owned),
        on_unknown: body.on_unknown.map(Cow::into_owned),
        journal_database: journal::database(body.journal_database)?,
    };
    Ok((call, terms))
}

pub(super) fn check_attempt(attempt: &str) -> Result<(), Problem> {
    if attempt.is_empty() || attempt.len() > ATTEMPT_MAX {
        let detail = format!("\"attempt\" must be 1 to {ATTEMPT_MAX} bytes, chosen by the client");
        return Err(Problem::invalid(detail));
    }
    Ok(())
}

/// The time left on a lease requested at `started` and granted at shard time `now`. Counting from
/// before submission ensures that the holder never overestimates it.
pub(super) fn remaining_lease(until: Timestamp, now: Timestamp, started: Instant) -> Millis {
    let elapsed = started.elapsed().as_micros().div_ceil(1000);
    until.since(now).minus(Millis::new(u64::try_from(elapsed).unwrap_or(u64::MAX)))
}

/// Parses a requested lease.
///
/// # Errors
///
/// Fails unless it is between `LEASE_MIN` and the operation's `max_execution`.
pub(super) fn lease(operation: &OperationSettings, text: &str) -> Result<Millis, Problem> {
    let lease = duration("lease", text)?;
    if lease < LEASE_MIN || lease > operation.max_execution {
        return Err(Problem::invalid(format!(
            "\"lease\" must be {} to {}, the operation's max_execution",
            duration_text(LEASE_MIN),
            duration_text(operation.max_execution)
        )));
    }
    Ok(lease)
}

/// Applies the caller's overrides, which may only be stricter than the operation's settings.
/// Retention can be shortened down to the policy's minimum, but not extended.
fn terms(operation: &OperationSettings, body: &ClaimTerms) -> Result<RecordPolicy, Problem> {
    let mut terms = operation.record_policy();
    terms.expires_unknown = operation.on_unknown.expires_workers() && body.on_unknown.is_none();
    if let Some(text) = &body.retention {
        let wanted = duration("retention", text)?;
        let allowed = match terms.retention {
            Retention::For(most) => wanted <= most,
            Retention::Forever => true,
        };
        if !allowed || wanted < operation.retention_min {
            return Err(Problem::invalid(format!(
                "\"retention\" must be {} to the operation's retention",
                duration_text(operation.retention_min)
            )));
        }
        terms.retention = Retention::For(wanted);
    }
    match (body.on_unknown.as_deref(), terms.on_unknown) {
        (None, _) => {}
        (Some("fail_closed"), _) => terms.on_unknown = OnUnknown::FailClosed,
        (Some("takeover"), OnUnknown::Takeover { .. }) => {}
        (Some("takeover"), OnUnknown::FailClosed | OnUnknown::Forget) => {
            return Err(Problem::invalid(
                "\"on_unknown\" may only be stricter than the operation's \"fail_closed\"",
            ));
        }
        (Some(_), _) => {
            return Err(Problem::invalid("\"on_unknown\" must be \"fail_closed\" or \"takeover\""));
        }
    }
    Ok(terms)
}
