//! Renders the result of an execution as an HTTP response.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use hyper::ext::ReasonPhrase;
use protocol::command::Replay;
use protocol::execution::{ClientResponse, UnknownCause};
use protocol::record::{Record, Retention, State};
use protocol::response::{StoredBody, StoredResponse};
use protocol::{Millis, Outcome, Timestamp};

use super::exchange::{UpstreamBody, UpstreamResponse};
use super::headers::response_headers;
use super::metrics;
use crate::claim::replay::{EXPIRES, REPLAYED, ReplayResponse, STALE};
use crate::config::{Redelivery, ReplayMode};
use crate::problem::{Code, Executed, PROBLEM, Problem, Style, read_problem_header};
use crate::protocols::effect::OUTCOME;
use crate::request::redirect;
use crate::stats::outage::Cause;
use crate::stats::traffic::OperationTraffic;

/// `Retry-After` while an outcome is pending.
const PENDING_RETRY: Millis = Millis::from_secs(1);

/// An operation's response settings.
#[derive(Clone, Debug)]
pub(crate) struct ResponseOptions {
    /// How long an outcome is kept.
    pub(crate) retention: Retention,
    /// The status of `outcome-indeterminate`.
    pub(crate) indeterminate_status: StatusCode,
    /// What a retry receives.
    pub(crate) replay: ReplayMode,
    /// The error format.
    pub(crate) style: Style,
    pub(crate) redelivery: Redelivery,
    /// The log ID of the record, once an error is to lead to it.
    pub(crate) log_id: Option<String>,
    /// Counts the response, even if its client has disconnected.
    pub(crate) traffic: Arc<OperationTraffic>,
    /// A digest that tells callers apart in those counts.
    pub(crate) caller: u64,
}

impl ResponseOptions {
    pub(super) fn render_problem(&self, mut problem: Problem) -> Response {
        if let Some(log_id) = &self.log_id {
            problem = problem.about(log_id);
        }
        self.style.render(self.redelivery.adapt(problem))
    }
}

/// Renders the client's response. `upstream_reply` is the upstream response, if any, and
/// `wall` is the current time, used to compute the remaining retention.
pub(crate) fn render(
    response: ClientResponse,
    upstream_reply: Option<Box<UpstreamResponse>>,
    terms: &ResponseOptions,
    wall: Timestamp,
) -> Response {
    match (response, upstream_reply) {
        (ClientResponse::Own, Some(upstream_reply)) => executed(*upstream_reply, terms),
        (ClientResponse::PassThrough, Some(upstream_reply)) => {
            metrics::released();
            terms.traffic.released.increment(1);
            let cause = match upstream_reply.head.status.as_u16() {
                // An RPC's error has the status 200.
                ..400 => Cause::Released,
                status => Cause::Status(status),
            };
            terms.traffic.money.count_failure(cause, terms.caller);
            passed_through(*upstream_reply)
        }
        (ClientResponse::Replay(replay), _) => replayed(*replay, terms, wall),
        (ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous), Some(upstream_reply))
            if upstream_reply.head.status.is_redirection() =>
        {
            terms.render_problem(unclear_redirect(upstream_reply.head.status))
        }
        (refusal, upstream_reply) => {
            let mut response = terms.render_problem(problem(refusal, terms));
            if let Some(reply) = upstream_reply.filter(|it| it.head.status.is_server_error()) {
                response.extensions_mut().insert(Cause::Status(reply.head.status.as_u16()));
            }
            response
        }
    }
}

/// Forwards the response that becomes the key's outcome.
pub(super) fn executed(upstream_reply: UpstreamResponse, terms: &ResponseOptions) -> Response {
    metrics::executed();
    terms.traffic.executed.increment(1);
    let mut response = own(upstream_reply);
    if let Retention::For(span) = terms.retention {
        expires(response.headers_mut(), span);
    }
    response
}

/// Forwards a response that released the key. A problem from another oncegate stays recognizable,
/// for the client and for any gateway in front of this one.
fn passed_through(upstream_reply: UpstreamResponse) -> Response {
    let headers = &upstream_reply.head.headers;
    let problem = read_problem_header(headers).and(headers.get(PROBLEM).cloned());
    let mut response = own(upstream_reply);
    response.headers_mut().extend(problem.map(|problem| (PROBLEM, problem)));
    response
}

/// Forwards the upstream's response to this request.
fn own(mut upstream_reply: UpstreamResponse) -> Response {
    let body = match upstream_reply.body {
        UpstreamBody::Whole(bytes) => Body::from(bytes),
        UpstreamBody::Flowing(rest) => rest.into_body(),
    };
    let mut response = Response::new(body);
    *response.status_mut() = upstream_reply.head.status;
    if let Some(reason) = upstream_reply.head.extensions.remove::<ReasonPhrase>() {
        response.extensions_mut().insert(reason);
    }
    *response.headers_mut() = response_headers(upstream_reply.head.headers);
    // The server recomputes the length, and the gateway sets the expiry.
    for rewritten in [&CONTENT_LENGTH, &EXPIRES] {
        response.headers_mut().remove(rewritten);
    }
    response
}

/// Replays the stored outcome.
fn replayed(replay: Replay, terms: &ResponseOptions, wall: Timestamp) -> Response {
    let left = replay.retain_until.map(|until| until.since(wall));
    let mut response = match ReplayResponse::by(terms.replay, replay) {
        Err(problem) => terms.render_problem(problem),
        Ok(ReplayResponse { response, stale }) => {
            metrics::replayed();
            terms.traffic.replayed.increment(1);
            let mut response = stored(response);
            response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
            if stale {
                response.headers_mut().insert(STALE, HeaderValue::from_static("true"));
            }
            response
        }
    };
    if let Some(left) = left {
        expires(response.headers_mut(), left);
    }
    response
}

/// Rebuilds an HTTP response from its stored form.
fn stored(stored: StoredResponse) -> Response {
    let body = match stored.body {
        StoredBody::Whole(body) => Body::from(body),
        StoredBody::Omitted | StoredBody::Measured(_) => Body::empty(),
    };
    let mut response = Response::new(body);
    *response.status_mut() =
        StatusCode::from_u16(stored.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    // The API's phrase is not stored, and hyper would write "<none>" for a status such as 299.
    if response.status().canonical_reason().is_none() {
        response.extensions_mut().insert(ReasonPhrase::from_static(b""));
    }
    for line in stored.headers {
        let name = HeaderName::from_bytes(line.name.as_bytes());
        // Stored headers were valid when received, so none is dropped here.
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(&line.value)) {
            response.headers_mut().append(name, value);
        }
    }
    response.headers_mut().remove(OUTCOME);
    response.headers_mut().remove(redirect::MARK);
    response
}

/// Maps a result without an upstream response to a problem.
pub(super) fn problem(response: ClientResponse, terms: &ResponseOptions) -> Problem {
    // These results carry durations, so any reference time works.
    let now = Timestamp::ZERO;
    let refused = match response {
        ClientResponse::InProgress { lease_left } => {
            Outcome::InProgress { lease_until: now.plus(lease_left) }
        }
        ClientResponse::Reused { stored } => Outcome::Reused { stored },
        ClientResponse::OtherOperation => Outcome::OtherOperation,
        ClientResponse::Indeterminate => Outcome::Indeterminate,
        ClientResponse::Forgetting { free_in } => Outcome::Forgetting { until: now.plus(free_in) },
        other => return failed(&other),
    };
    let problem = Problem::of_outcome(&refused, now)
        .unwrap_or_else(|| Problem::new(Code::Internal, "unexpected claim outcome"));
    match refused {
        Outcome::Indeterminate => problem.with_status(terms.indeterminate_status),
        _ => problem,
    }
}

/// A form redirects after a payment, but also to a sign-in page.
fn unclear_redirect(status: StatusCode) -> Problem {
    let detail = format!(
        "the upstream redirected with {}, which does not indicate whether the request was \
         executed; with a natural key, a redirect is stored only if the operation sets \"journal\" \
         and the handler finishes it",
        status.as_u16()
    );
    Problem::new(Code::OutcomeUnknown, detail)
}

/// The refusal of a new key while its service keeps failing.
pub(super) fn service_failing(unreachable: &ClientResponse, retry_after: Duration) -> Problem {
    let detail = "recent requests to the upstream have all failed, so this one was not sent";
    let retry_after = Millis::from_secs(retry_after.as_secs_f64().ceil() as u64);
    failed(unreachable).with_detail(detail).retry_after(retry_after)
}

fn failed(response: &ClientResponse) -> Problem {
    match response {
        ClientResponse::Unreachable { earlier_may_have_run } => {
            let detail = "the upstream could not be reached; this attempt was not executed";
            let problem = Problem::new(Code::UpstreamUnreachable, detail);
            match earlier_may_have_run {
                true => problem.with_executed(Executed::Unknown),
                false => problem,
            }
        }
        ClientResponse::ShardUnavailable => {
            Problem::unavailable("the key could not be claimed in time; nothing was executed")
        }
        ClientResponse::OutcomePending => Problem::new(
            Code::OutcomePending,
            "the request is still in progress; retry with the same key to get its outcome",
        )
        .retry_after(PENDING_RETRY),
        ClientResponse::OutcomeUnknown(UnknownCause::Reset) => Problem::new(
            Code::OutcomeUnknownReset,
            "the upstream response was missing or incomplete; the request may have been executed",
        ),
        ClientResponse::OutcomeUnknown(UnknownCause::TimedOut) => Problem::new(
            Code::OutcomeUnknown,
            "the upstream timed out; the request may have been executed",
        ),
        ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous) => Problem::new(
            Code::OutcomeUnknown,
            "the upstream response does not indicate whether the request was executed",
        ),
        ClientResponse::OutcomeUnknown(UnknownCause::NotDurable) => Problem::new(
            Code::OutcomeUnknown,
            "the upstream responded, but the outcome is not durable yet; retry with the same key",
        )
        .retry_after(PENDING_RETRY),
        ClientResponse::OutcomeUnknown(UnknownCause::GrantLost) => Problem::new(
            Code::OutcomeUnknown,
            "the key was resolved or taken over; retry with the same key to get its outcome",
        ),
        _ => Problem::new(Code::Internal, "the execution produced no response"),
    }
}

/// Sets the expiry header from `record`, or removes it if the expiry is unknown.
pub(crate) fn report_expiry(headers: &mut HeaderMap, record: Option<&Record>, wall: Timestamp) {
    headers.remove(EXPIRES);
    if let Some(Record::Live(generation)) = record
        && let State::Done { retain_until: Some(until), .. } = generation.state
    {
        expires(headers, until.since(wall));
    }
}

fn expires(headers: &mut HeaderMap, left: Millis) {
    headers.insert(EXPIRES, HeaderValue::from(left.get() / 1000));
}

#[cfg(test)]
mod tests;
