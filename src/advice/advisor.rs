//! Recognizes symptoms, by the same rules for the gateway, shadow mode and middleware. `counting`
//! adds each request to the counts of its route.
//!
//! Every protected request comes through here, so each rule starts with its cheapest test.

mod counting;

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RETRY_AFTER};
use http::{HeaderMap, Method, StatusCode, Uri, request, response};
use protocol::{Claim, RequestDigest};

use super::{Subject, Symptom, callers, headers, ledger, secrets};
use crate::config::operation::SNAPSHOT_MAX;
use crate::config::policy::reserved::ABSENT_CREDENTIAL;
use crate::config::process::REQUEST_BODY_MAX;
use crate::config::{OperationSettings, ReplayMode, RouteMatch, STORED_BODY_MAX, parse_unlisted};
use crate::net::json::{member, string};
use crate::net::raw_json;
use crate::problem::{NO_CREDENTIAL, Problem};
use crate::protocols::effect::OUTCOME;
use crate::protocols::{Message, Protocol};
use crate::request::input::ClaimInput;
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;

/// The media types whose clients act on each part as it arrives.
const STREAMS: [&str; 4] =
    ["text/event-stream", "application/x-ndjson", "application/jsonl", "application/json-seq"];

/// Notes the symptoms of one request.
#[derive(Clone)]
pub(crate) struct Advisor {
    policy: Arc<ClusterPolicy>,
    settings: Arc<OperationSettings>,
    service: Option<String>,
    method: Method,
    target: Uri,
    /// Whether the request may come from a client without a credential.
    may_be_anonymous: bool,
}

impl Advisor {
    pub(crate) fn new(
        policy: &Arc<ClusterPolicy>,
        route: &RouteMatch<'_>,
        head: &request::Parts,
    ) -> Self {
        Self::at(policy, route, head.method.clone(), head.uri.clone())
    }

    /// For a request of which only the operation is known.
    pub(crate) fn of_operation(
        policy: &Arc<ClusterPolicy>,
        route: &RouteMatch<'_>,
    ) -> Option<Self> {
        let (method, path) = match &route.settings.route {
            // Its site has the path of its `match`.
            Some(listed) => (listed.method().clone(), "/"),
            None => parse_unlisted(route.name_in_policy())?,
        };
        Some(Self::at(policy, route, method, path.parse().ok()?))
    }

    fn at(
        policy: &Arc<ClusterPolicy>,
        route: &RouteMatch<'_>,
        method: Method,
        target: Uri,
    ) -> Self {
        Self {
            policy: Arc::clone(policy),
            settings: Arc::clone(route.settings),
            service: route.service.map(str::to_owned),
            method,
            target,
            may_be_anonymous: route.settings.callers.anonymous_tenant().is_some(),
        }
    }

    /// Notes the name of the caller's credential.
    pub(crate) fn of_caller(self, credential: &str) -> Self {
        Self { may_be_anonymous: self.may_be_anonymous || credential == ABSENT_CREDENTIAL, ..self }
    }

    fn site(&self) -> Site {
        Site::new(&self.settings, self.service.as_deref(), &self.method, self.target.path())
    }

    pub(crate) fn note(&self, symptom: Symptom, measure: u64) {
        ledger::note(&self.policy, &(self.site(), symptom), &self.settings, measure, || None);
    }

    /// The request runs without a key, and shows this symptom.
    pub(crate) fn note_unprotected(&self, symptom: Symptom, sent: &HeaderMap) {
        let is_payment = symptom == Symptom::KeylessPayment;
        let id = || headers::likely_id(sent).filter(|_| is_payment).map(str::to_owned);
        ledger::note(&self.policy, &(self.site(), symptom), &self.settings, 0, id);
    }

    /// The request is refused before its key is claimed.
    pub(crate) fn refused(&self, problem: &Problem, headers: &HeaderMap) {
        if problem.cause() == Some(NO_CREDENTIAL) {
            let site = &self.site();
            let subject = Subject { policy: &self.policy, settings: &self.settings, site };
            let sent = callers::likely_credentials(subject, headers);
            self.note(Symptom::UnlistedCredential { sent }, 0);
        } else if problem.detail() == Message::UNPROTECTABLE {
            self.note(Symptom::KeyedBatch, 0);
        }
    }

    /// The request's body is refused by a gateway whose `max_request_body` is `limit`.
    pub(crate) fn too_large(&self, declared: Option<u64>, limit: u64) {
        // A body within the limit has exceeded it when it was decompressed.
        let bytes = declared.filter(|bytes| *bytes > limit);
        let at_least = bytes.unwrap_or(limit.saturating_add(1));
        let symptom = if self.settings.resume_for().is_some() && at_least > STORED_BODY_MAX as u64 {
            Symptom::LargeStoredRequest
        } else if at_least > REQUEST_BODY_MAX.as_u64() {
            Symptom::OversizedRequest
        } else {
            Symptom::LargeRequest { limit }
        };
        self.note(symptom, bytes.unwrap_or(0));
    }

    /// The key's record has another fingerprint. This may parse the whole body.
    pub(crate) fn reused(&self, input: &ClaimInput, stored: &RequestDigest) {
        if input.is_other_caller(stored) {
            return self.note(Symptom::OtherCredential, 0);
        }

        let is_plain_call = self.settings.protocol() == Protocol::Http
            && input.request().is_some_and(|request| is_json_rpc(&request.content.body));
        if !is_plain_call {
            return;
        }

        // MCP's clients repeat the ID as a progress token.
        let mut differences = input.differences(stored);
        differences.retain(|pointer| !pointer.starts_with("/params/_meta"));
        if differences == ["/id"] {
            self.note(Symptom::JsonRpcId, 0);
        }
    }

    /// The request is about to run.
    pub(crate) fn granted(&self, claim: &Claim) {
        if self.settings.lacks_references {
            self.note(Symptom::NoReferences, 0);
        }
        self.count_references(claim);
    }

    /// The API has kept the client waiting for this long.
    pub(crate) fn waited(&self, time: Duration) {
        if millis(time) >= self.settings.answer_within.min(self.settings.max_execution).get() {
            self.note(Symptom::SlowResponse, millis(time));
        }
    }

    /// The response is stored. `bytes` is the size of its body, if that is known.
    pub(crate) fn stored(&self, head: &response::Parts, bytes: Option<u64>) {
        // With a 202, it says when to poll.
        if head.status.is_success()
            && head.status != StatusCode::ACCEPTED
            && head.headers.contains_key(RETRY_AFTER)
            && !head.headers.contains_key(OUTCOME)
        {
            self.note(Symptom::RoutineRetryAfter, 0);
        }
        if let Some(bytes) = bytes.filter(|_| self.replays_body(head)) {
            self.measured(bytes);
        }
    }

    /// The response is stored, and this is its whole body.
    pub(crate) fn stored_body(&self, head: &response::Parts, body: &[u8]) {
        // Logins are routes for guests, and an error issues nothing.
        let may_issue_credential = self.may_be_anonymous
            && head.status.as_u16() < 400
            && (1..=self.settings.max_snapshot.as_u64()).contains(&(body.len() as u64));
        if may_issue_credential
            && (secrets::forbids_storing(&head.headers) || secrets::has_token(body))
        {
            self.note(Symptom::StoredCredential, 0);
        }
    }

    /// Whether a retry is meant to get the body of this response.
    pub(crate) fn replays_body(&self, head: &response::Parts) -> bool {
        let is_redirected = self.settings.replay == ReplayMode::Redirect
            && head.status.is_success()
            && head.headers.contains_key(LOCATION);
        self.settings.max_snapshot.as_u64() > 0 && !is_redirected
    }

    /// A body that retries are meant to get has this size.
    pub(crate) fn measured(&self, bytes: u64) {
        if bytes > SNAPSHOT_MAX.as_u64() {
            self.note(Symptom::OversizedResponse, 0);
        } else if bytes > self.settings.max_snapshot.as_u64() {
            self.note(Symptom::LargeResponse, bytes);
        }
    }

    /// Whether the headers announce a stream, which the policy holds back.
    pub(crate) fn buffers_stream(&self, headers: &HeaderMap) -> bool {
        let is_stream = |media_type: &[u8]| {
            STREAMS.iter().any(|name| {
                let start = media_type.get(..name.len());
                start.is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
            })
        };
        !self.is_live()
            && !headers.contains_key(CONTENT_LENGTH)
            && headers.get(CONTENT_TYPE).is_some_and(|value| is_stream(value.as_bytes()))
    }

    /// Whether a stream reaches the client as it arrives.
    fn is_live(&self) -> bool {
        self.settings.stream || self.settings.protocol().relays_progress()
    }

    /// A stream was still open this long after its request was sent.
    pub(crate) fn streamed(&self, time: Duration) {
        if millis(time) >= self.settings.max_execution.get() {
            self.note(Symptom::LongStream, millis(time));
        }
    }
}

/// The value of `Content-Length`.
pub(crate) fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Whether a body is a call. `id` and `method` alone could also be those of a payment.
pub(crate) fn is_json_rpc(body: &[u8]) -> bool {
    raw_json::parse(body).is_some_and(|document| {
        let has = |name| member(document, name).is_some();
        let has_method = member(document, "method").and_then(string).is_some();
        has_method && has("id") && (has("jsonrpc") || has("params"))
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
