//! `/v1/claims/http`: the gateway's decisions, for middleware inside an application.
//!
//! An error for the application's client is a successful call that describes a response. A call
//! fails only if it is malformed, or if the middleware should resend it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};
use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::journal::{Marker, Miss, Progress};
use protocol::record::Generation;
use protocol::steps::Report;
use protocol::{Command, CommandOutput, Millis, Outcome, RecordName, ReleaseEvidence, Timestamp};

use super::claim::{check_attempt, lease, remaining_lease};
use super::journal::Relay;
use super::outcome::{self, RenewResponse, StateResponse, rendered};
use super::pending::{ClaimOptions, PendingClaim};
use super::{Call, grant, journal};
use crate::advice::{Advisor, declared_length};
use crate::api::{Api, extract, json, metrics};
use crate::claim::PreparedClaim;
use crate::claim::blocked_key;
use crate::claim::review::Decided;
use crate::config::RouteMatch;
use crate::gateway::embedded::{self, Delivery, Finished, Incoming};
use crate::gateway::prepare::{Prepared, Verdict};
use crate::gateway::{error_pages, grant_proof};
use crate::net::{json_rpc, offload};
use crate::policy::retry::Handled;
use crate::problem::{Audience, Code, Problem};
use crate::protocols::Recipient;
use crate::protocols::effect::timing;
use crate::recovery::journal::{blocked, note_grant, wire};
use crate::request::redirect::RedirectSource;
use crate::store::Store;
use host::Interpretation;
use messages::{
    Handle, HeaderLines, HttpClaimBody, HttpCompleteBody, HttpDecision, HttpGrant, HttpReleaseBody,
    HttpRenewBody, HttpResponse, decode_body,
};
use routing::Routing;

mod host;
mod messages;
mod routing;

const CALLER_BYTES_MAX: usize = 255;

/// `POST /v1/claims/http`: decides an HTTP request as the gateway would.
///
/// A `201` is a grant, with a `handle` and the `headers` to set on the request. After a `200` with
/// `state: "pass"`, call the application unprotected, and add `headers` to its response.
#[utoipa::path(
    post,
    path = "/v1/claims/http",
    operation_id = "claim_http",
    params(ClaimOptions, Routing),
    request_body = HttpClaimBody,
    responses(
        (status = 201, description = "Call the application, then complete", body = HttpGrant),
        (status = 200, description = "Unprotected, replayed or rejected", body = HttpDecision),
    )
)]
pub(super) async fn claim(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Handled, Problem> {
    let uri = request.uri().clone();
    let (call, buffered) = Call::receive_new_work(&api, request).await?;
    let response = serve_claim(api, call, extract::query(&uri)?).await;
    Ok(buffered.retry_if_outdated(response.into_response()))
}

async fn serve_claim(api: Arc<Api>, call: Call, routing: Routing) -> Result<Response, Problem> {
    let body: HttpClaimBody = extract::body(&call.body)?;
    check_attempt(&body.attempt)?;
    if body.caller.as_ref().is_some_and(|caller| caller.len() > CALLER_BYTES_MAX) {
        return Err(Problem::invalid(format!("\"caller\" exceeds {CALLER_BYTES_MAX} bytes")));
    }
    let Some(head) = body.head() else {
        let problem = Problem::invalid("the method, target or headers are malformed or too large");
        return respond(&api, problem.into_response(), HeaderMap::new()).await;
    };
    let mut incoming = Arc::new(Incoming {
        head,
        route_path: None,
        framework: None,
        is_former: false,
        body: decode_body(body.body_base64.as_deref())?,
        service: call.identity.clone(),
        caller: body.caller.filter(|caller| !caller.is_empty()),
        attempt: body.attempt,
        journal_database: journal::database(body.journal_database)?,
        memory: api.memory.for_workers(&call.identity.tenant),
        is_retry: call.is_retry,
    });
    let routed = host::select(&api, &call, &routing, &mut incoming).await;
    let (route, added) = incoming.matched(&api.policy);
    let rpc_call = incoming.call(route.settings.protocol()).await;
    let rpc_call = rpc_call.as_ref();
    let decided = async { decide(&api, &call, &incoming, &route, &added, routed?, rpc_call).await };
    let problem = match decided.await {
        Ok(response) => return Ok(response),
        Err(problem) => api.traffic.of(&route.settings.name).failed(problem),
    };
    // The call is served again under the newer policy.
    if problem.code() != Code::ConfigMismatch {
        let advisor = Advisor::new(&api.policy, &route, &incoming.head);
        advisor.received(&incoming.head.headers);
        advisor.failed(problem.code());
    }
    let audience = Audience::of(&incoming.head.headers);
    let response = audience.adapt(route.settings.render_problem(problem.clone()));
    let mut response = Recipient::new(route.settings.protocol(), rpc_call).deliver(response).await;
    route.settings.echo.set_defaults(response.headers_mut());
    if matches!(problem.code(), Code::ShardUnavailable | Code::ConfigMismatch) {
        // The middleware tries other processes, and sends this response if they all fail.
        let response = HttpResponse::of(response, added).await?;
        return Err(problem.member("response", serde_json::json!(response)));
    }
    let is_blocked = problem.code() == Code::OutcomeIndeterminate;
    let added = Relay::of(&incoming.head.headers)
        .marked(added, is_blocked.then_some(&Marker::Blocked(None)));
    respond(&api, response, added).await
}

/// Claims the request's key. Errors are meant for the application's client.
async fn decide(
    api: &Arc<Api>,
    call: &Call,
    incoming: &Arc<Incoming>,
    route: &RouteMatch<'_>,
    added: &HeaderMap,
    rival: Option<Interpretation>,
    rpc_call: Option<&json_rpc::Call>,
) -> Result<Response, Problem> {
    let (started, operation) = (Instant::now(), route.settings);
    let advisor = || Advisor::new(&api.policy, route, &incoming.head);
    let prepared = match incoming.prepare(&api.policy, &api.backend, call.deadline).await? {
        Verdict::Protect(prepared) => prepared,
        Verdict::Pass(unprotected) => {
            let traffic = api.traffic.of(&operation.name);
            let added =
                embedded::pass(unprotected, &incoming.head.headers, operation, traffic, advisor);
            return Ok(pass(&added, None));
        }
    };
    let Prepared { claim: PreparedClaim { claim, input }, store, forwarding, .. } = *prepared;
    call.admit(api)?;
    let (shape, lease) = (input.shape().await, claim.lease);
    let mut pending = PendingClaim::new(&store, claim);
    let Decided { output: decided, mismatch } =
        pending.decide(&input, operation.replay, &call.recipient, call.deadline).await?;
    metrics::decided(started.elapsed());
    let (now, sent) = (decided.basis.time, &incoming.head.headers);
    let relay = Relay::of(sent);
    let header = |journal: &_| wire::header(journal, embedded::stores_rejections(route, shape));
    let held = held_in_front(&store, &pending, &decided.outcome, sent, call).await?;
    let (grant, attempt_no, rest, headers, journal) = match decided.outcome {
        Outcome::Granted { grant, ref journal, .. }
            if let Some(marker) =
                relay.mismatch(incoming.journal_database.as_deref(), journal.as_deref()) =>
        {
            // The gateway's next attempt follows at once, and must find the key free.
            let release = Command::Release {
                name: pending.name().clone(),
                grant,
                evidence: ReleaseEvidence::NotSent,
            };
            grant::submit(api, &store, release, call.deadline).await?;
            let problem =
                Problem::journal_required("the gateway's journal is not in this database");
            return respond(
                api,
                problem.into_response(),
                journal::with_marker(added.clone(), &marker),
            )
            .await;
        }
        Outcome::Granted { grant, journal: Some(journal), .. }
            if journal::is_ended_in_front(sent, &journal) =>
        {
            grant::submit(
                api,
                &store,
                block_as_ended(pending.name().clone(), grant),
                call.deadline,
            )
            .await?;
            return Err(blocked(operation.indeterminate_status));
        }
        Outcome::Granted { grant, generation, attempt_no, lease_until, journal } => {
            host::yield_to(rival.filter(|_| attempt_no == 1), call).await?;
            let advisor = advisor();
            advisor.received(sent);
            advisor.granted(pending.claim());
            api.lease_stats.granted(grant.token, &operation.name, lease);
            let headers = forwarding.headers(sent, grant.fence, generation, attempt_no);
            let journal = match journal {
                Some(own) if relay.needs_journal => Some(Box::new(own.behind_prefix())),
                journal => journal,
            };
            (grant, attempt_no, remaining_lease(lease_until, now, started), headers, journal)
        }
        // The middleware releases a grant that has no time left, and claims again.
        Outcome::Spent { grant } => (grant, 1, Millis::ZERO, HeaderMap::new(), None),
        Outcome::Replay(replay) => {
            let response = embedded::replay(operation, *replay, now, &api.traffic);
            let advisor = advisor();
            advisor.received(sent);
            advisor.answered(&response);
            let response = Recipient::new(operation.protocol(), rpc_call).deliver(response).await;
            let mut response = Audience::of(sent).adapt(response);
            operation.echo.set_defaults(response.headers_mut());
            let added = relay.marked(added.clone(), Some(&Marker::Complete));
            return respond(api, response, added).await;
        }
        _ if let Some(held) = held => return Ok(pass(added, held.journal.as_deref().map(header))),
        Outcome::InProgress { lease_until } => {
            return Err(api.lease_stats.in_progress(&operation.name, lease_until.since(now)));
        }
        Outcome::Indeterminate if operation.resume().is_none() => {
            let problem = outcome::refused(&decided, operation.indeterminate_status);
            return Err(blocked_key::with_expiry(problem, &store, pending.name()).await);
        }
        Outcome::Indeterminate => return Err(blocked(operation.indeterminate_status)),
        outcome if let Some(mismatch) = mismatch => {
            let problem = mismatch.report(&input);
            if let Outcome::Reused { stored } = outcome {
                let advisor = advisor();
                offload::run(input.bytes(), move || advisor.reused(&input, &stored)).await;
            }
            return Err(problem);
        }
        _ => return Err(outcome::refused(&decided, operation.indeterminate_status)),
    };
    let (operation, added) = (route.name.to_string(), HeaderLines::of(added));
    let (name, rpc_call) = (pending.name().clone(), rpc_call.cloned());
    if rest > Millis::ZERO {
        pending.deliver();
    }
    let granted = outcome::granted(&grant, attempt_no, lease, rest, journal.as_deref().map(header));
    let journal =
        journal.inspect(|journal| note_grant(&store, &route.settings.name, &name, journal));
    let journal = journal.map(|journal| journal.expectation());
    let handle = Handle {
        name,
        operation,
        grant,
        attempt_no,
        added,
        shape,
        target: Some(incoming.received_target().to_string()),
        granted_at: Some(api.backend.time()),
        rpc_call,
        journal,
        relay,
        is_unverified: incoming.is_unverified(route),
    };
    Ok(json(StatusCode::CREATED, outcome::serialize(&HttpGrant::new(granted, &handle, &headers))))
}

/// The key's generation, if the gateway in front holds it for this request. That gateway has
/// compared the client's context, which the proxies after it may have changed.
async fn held_in_front(
    store: &Store,
    pending: &PendingClaim,
    outcome: &Outcome,
    sent: &HeaderMap,
    call: &Call,
) -> Result<Option<Generation>, Problem> {
    match outcome {
        Outcome::InProgress { .. } => {}
        Outcome::Reused { stored } if stored.differs_only_in_context(&pending.claim().print) => {}
        _ => return Ok(None),
    }
    grant_proof::held_by_sender(store, pending.name(), sent, call.deadline).await
}

/// Leaves a request to the operator who has ended it at the gateway. A header proves too little to
/// end this record's journal as well.
fn block_as_ended(name: RecordName, grant: Grant) -> Command {
    let steps = Some(Box::new(Report { reason: Some("ended".to_owned()), ..Report::default() }));
    Command::Report {
        name,
        grant,
        marker: Marker::Blocked(None),
        keeps_journal: false,
        steps,
        starts_over: false,
    }
}

/// `POST /v1/claims/http/complete`: stores, releases or fails the key as the gateway would.
///
/// Omit `response` if the application failed. After `state: "pass"`, send the application's
/// response with exactly the returned `headers`.
#[utoipa::path(
    post,
    path = "/v1/claims/http/complete",
    operation_id = "complete_http",
    request_body = HttpCompleteBody,
    responses((status = 200, description = "The outcome is durable", body = HttpDecision))
)]
pub(super) async fn complete(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let HttpCompleteBody { handle, response, journal: marker } = extract::body(&call.body)?;
    let Handle {
        name,
        operation,
        grant,
        attempt_no,
        added,
        shape,
        target,
        granted_at,
        rpc_call,
        journal,
        relay,
        is_unverified,
    } = Handle::decode(&handle, &api.policy, &call.identity)?;
    api.policy.disabled.check_operation(&operation)?;
    let route = api.policy.of_stored(&operation);
    let body = decode_body(response.as_ref().and_then(|it| it.body_base64.as_deref()))?;
    // Like the gateway, treat a malformed response as none.
    let mut response = response.and_then(|it| it.head()).map(|head| (head, body));
    if let Some((head, _)) = &mut response {
        timing::note_delay(head, time_in_application(&api, &call, granted_at));
    }
    let target = target.and_then(|target| target.parse().ok());
    let redirects = target.map(|target| RedirectSource::new(&api.policy, &route, target));
    let length = response.as_ref().and_then(|(head, _)| head.headers.get(CONTENT_LENGTH).cloned());
    let mut finished = Finished {
        route,
        name,
        grant,
        attempt_no,
        shape,
        redirects,
        response,
        journal,
        progress: None,
        steps: marker.as_deref().and_then(wire::report),
    };
    finished.read_marker(&api.backend, journal::marker(marker.as_deref())?, api.memory.clone());
    let command = finished.command(api.memory.clone());
    let decided = submit_outcome(&api, command, is_unverified, call.deadline).await?;
    api.lease_stats.completed(&grant.token);
    advise_on(&api, &finished, &decided.outcome);
    let added = added.parse().unwrap_or_default();
    let added = match (&finished.progress, relay.absence()) {
        (Some(Progress::Missed(Miss::Absent)), Some(marker)) => {
            journal::with_marker(added, &marker)
        }
        _ => relay.marked(added, relayed_marker(&finished, &decided.outcome, &relay)),
    };
    let recipient = Recipient::new(finished.route.settings.protocol(), rpc_call.as_ref());
    let echo = &finished.route.settings.echo;
    match finished.delivery(decided, &api.backend, &api.traffic) {
        Delivery::Own(mut headers) => {
            echo.set_defaults(&mut headers);
            headers.extend(added);
            headers.extend(length.map(|length| (CONTENT_LENGTH, length)));
            Ok(pass(&headers, None))
        }
        Delivery::Replaced(mut response) => {
            echo.set_defaults(response.headers_mut());
            respond(&api, recipient.deliver(response).await, added).await
        }
    }
}

/// The time between a grant and the first byte of its completion. It excludes the commit of the
/// claim and the upload of the response, but not the round trip to the application.
fn time_in_application(api: &Api, call: &Call, granted_at: Option<Timestamp>) -> Duration {
    let Some(granted_at) = granted_at else { return Duration::MAX };
    let until_now = api.backend.time().since(granted_at).to_std();
    until_now.saturating_sub(call.arrived.elapsed())
}

/// Submits the end of an execution, without an error page for which there is no room.
async fn submit_outcome(
    api: &Api,
    mut command: Command,
    is_unverified: bool,
    deadline: Instant,
) -> Result<CommandOutput, Problem> {
    let alternative = match &mut command {
        Command::Complete { name, grant, response } if is_unverified => {
            error_pages::fit_with_alternative(response, &api.backend, name)
                .map(|response| Command::Complete { name: name.clone(), grant: *grant, response })
        }
        _ => None,
    };

    let decided = grant::submit(api, &api.backend, command, deadline).await?;
    match (&decided.outcome, alternative) {
        // The middleware may be repeating a call that stored the other form.
        (Outcome::Stale { .. }, Some(other)) => {
            grant::submit(api, &api.backend, other, deadline).await
        }
        _ => Ok(decided),
    }
}

fn advise_on(api: &Api, finished: &Finished<'_>, outcome: &Outcome) {
    let Some(advisor) = Advisor::of_operation(&api.policy, &finished.route) else { return };
    match (outcome, &finished.response) {
        (Outcome::Completed, Some((head, body))) => {
            advisor.completed(head, body.as_deref(), None);
            let buffered = body.as_ref().map(|body| body.len() as u64);
            advisor.stored(head, buffered.or_else(|| declared_length(&head.headers)));
            if let Some(body) = body {
                advisor.stored_body(head, body);
            }
        }
        (Outcome::Unknown { .. }, response) => {
            advisor.lost();
            if let Some((head, _)) = response {
                advisor.left_unknown(head);
            }
        }
        _ => {}
    }
}

/// The marker for a gateway in front that holds another record.
fn relayed_marker<'a>(
    finished: &'a Finished<'_>,
    outcome: &Outcome,
    relay: &Relay,
) -> Option<&'a Marker> {
    match (&finished.progress, outcome) {
        // The response becomes a replay, or a server error that no marker can finish.
        (_, Outcome::Stale { .. }) => Some(&Marker::Complete),
        (Some(progress), _) if progress.marker().is_some() => progress.marker(),
        _ if finished.is_blocked(outcome) => Some(&Marker::Blocked(None)),
        // This record has seen every attempt that reached the handler.
        (Some(Progress::Missed(miss)), _) if miss.is_outcome() => Some(&Marker::Complete),
        _ => relay.is_required().then_some(&Marker::Incomplete),
    }
}

/// `POST /v1/claims/http/renew`: extends the lease of an HTTP request.
#[utoipa::path(
    post,
    path = "/v1/claims/http/renew",
    operation_id = "renew_http",
    request_body = HttpRenewBody,
    responses((status = 200, description = "The lease was extended", body = RenewResponse))
)]
pub(super) async fn renew(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let body: HttpRenewBody = extract::body(&call.body)?;
    let Handle { name, operation, grant, .. } =
        Handle::decode(&body.handle, &api.policy, &call.identity)?;
    let (started, operation) = (Instant::now(), api.policy.of_stored(&operation).settings);
    let command = Command::Renew { name, grant, lease: lease(operation, &body.lease)? };
    let decided = grant::submit(&api, &api.backend, command, call.deadline).await?;
    let Outcome::Renewed { lease_until } = decided.outcome else {
        return Err(grant::refused(&api, operation, &decided));
    };
    api.lease_stats.renewed(&grant.token);
    let rest = remaining_lease(lease_until, decided.basis.time, started);
    Ok(rendered(&outcome::renewed(grant.fence, rest)))
}

/// `POST /v1/claims/http/release`: frees the key because the application was not called.
#[utoipa::path(
    post,
    path = "/v1/claims/http/release",
    operation_id = "release_http",
    request_body = HttpReleaseBody,
    responses((status = 200, description = "The grant was released", body = StateResponse))
)]
pub(super) async fn release(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let HttpReleaseBody { handle } = extract::body(&call.body)?;
    let Handle { name, grant, operation, .. } =
        Handle::decode(&handle, &api.policy, &call.identity)?;
    api.lease_stats.forget(&grant.token);
    // The libraries also call this after `NothingSent`, which speaks only of its own step.
    let command = if api.policy.of_stored(&operation).settings.lacks_journal() {
        Command::Unknown { name, grant, cause: Cause::Reported }
    } else {
        Command::Release { name, grant, evidence: ReleaseEvidence::Holder }
    };
    let decided = grant::submit(&api, &api.backend, command, call.deadline).await?;
    match decided.outcome {
        Outcome::Released => Ok(outcome::state("released")),
        Outcome::Unknown { .. } => Ok(outcome::state("indeterminate")),
        _ => Err(outcome::refused(&decided, StatusCode::CONFLICT)),
    }
}

/// Tells the middleware to use the application's own response.
fn pass(headers: &HeaderMap, journal: Option<String>) -> Response {
    rendered(&HttpDecision::Pass { headers: HeaderLines::of(headers), journal })
}

/// Tells the middleware to send `response` with the `added` headers.
async fn respond(api: &Api, response: Response, added: HeaderMap) -> Result<Response, Problem> {
    let response = HttpResponse::of(response, added).await?;
    let held = api.memory.hold_response(rendered(&HttpDecision::Respond { response }));
    held.map_err(|full| Problem::from(full).may_have_executed())
}
