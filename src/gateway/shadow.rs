//! Shadow mode: reports what enforcement would do while passing every request through.
//!
//! A background task claims each request's key on the real shards, under a record name that
//! protected requests never use. Retries are therefore detected across gateways, by the same logic
//! that would enforce them.
//!
//! The task never delays or fails the request. If too many are running or the cluster is
//! unavailable, the request is counted as unobserved.

mod tee;
mod verdict;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, response};
use protocol::command::Grant;
use protocol::internal::record::{OnUnknown, RecordPolicy, Retention};
use protocol::internal::{Claim, Command, CommandOutput, Outcome, ReleaseEvidence};
use protocol::policy::Effect;
use protocol::response::{StoredBody, StoredResponse};
use protocol::{Millis, RecordName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use self::tee::BodyCopy;
use self::verdict::Verdict;
pub(super) use self::verdict::register_metrics;
use super::exchange::UNSTORED_BYTES_MAX;
use super::{Gateway, request};
use crate::auth::tenant::Identity;
use crate::config::{Mode, OperationSettings, ReplayMode, RouteMatch};
use crate::net::body::budget::BodyMemory;
use crate::net::listener::validate;
use crate::net::offload;
use crate::net::rpc::RpcProtocol;
use crate::problem::{Code, Problem};
use crate::protocols::effect::{EffectRules, ResponseParts};
use crate::service::backend::Store;
use crate::service::claim::{ClaimBuilder, PreparedClaim};
use crate::service::claim_input::{ClaimInput, HttpRequest};
use crate::service::naming::key::brings_key;
use crate::service::naming::{Located, NamedRecord, Subject};
use crate::service::submit;

/// Maximum concurrent observations.
const OBSERVED_MAX: usize = super::EXECUTIONS_MAX as usize;

/// Identical keyless requests within this window count as duplicates. It covers automatic retries
/// but not most deliberate repeat orders.
const TWIN_WINDOW: Millis = Millis::from_secs(60);

/// Caps the retention of shadow records to limit disk usage. Most clients retry within hours.
const KNOWN_MAX: Millis = Millis::from_secs(7 * 86_400);

/// Timeout for a shard command.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before rechecking an in-progress key. Shadow mode does not hold the first response until
/// its outcome is recorded, so a retry can arrive before that.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// Sentinel status for an unknown outcome. Real responses with this status are never stored.
const UNKNOWN: u16 = 504;

/// Limits concurrent observations.
pub(crate) struct Shadow {
    permits: Arc<Semaphore>,
}

/// Reports the upstream outcome to the observer. Dropping it unused means the outcome is unknown.
pub(crate) struct OutcomeReporter {
    memory: BodyMemory,
    /// Whether the body of a successful response can release the key.
    reads_success: bool,
    outcome: oneshot::Sender<UpstreamOutcome>,
}

/// The outcome of an observed request.
enum UpstreamOutcome {
    /// The upstream responded. Its body is captured only if that can affect the key.
    Response { status: u16, headers: HeaderMap, body: Option<oneshot::Receiver<BodyCopy>> },
    /// Nothing was sent.
    Unsent,
}

/// A key that an observed request would have executed under.
struct Granted {
    name: RecordName,
    grant: Grant,
    rules: EffectRules,
}

/// Evaluates one request.
struct Observer {
    gateway: Gateway,
    head: Parts,
}

/// The claim for an observed request.
struct ShadowRequest {
    prepared: PreparedClaim,
    store: Store,
    keyed: bool,
}

impl Default for Shadow {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(OBSERVED_MAX)) }
    }
}

/// Starts observing a request. Returns the body to forward and the outcome reporter, which is
/// `None` if the concurrency limit is reached.
pub(crate) fn observe(
    gateway: &Gateway,
    head: &Parts,
    body: Body,
    matched: &RouteMatch<'_>,
) -> (Body, Option<OutcomeReporter>) {
    let resources = &gateway.shared.resources;
    let Ok(permit) = Arc::clone(&resources.shadow.permits).try_acquire_owned() else {
        Verdict::Unobserved.count(matched);
        return (body, None);
    };
    let observer = Observer { gateway: gateway.clone(), head: head.clone() };
    let (copy, copied) = oneshot::channel();
    let (outcome, receiver) = oneshot::channel();
    tokio::spawn(Arc::new(observer).run(copied, receiver, permit));
    let limit = gateway.shared.settings.max_request_body.as_u64();
    let settings = matched.settings;
    let reads_success =
        settings.protocol != crate::protocols::Protocol::Http || settings.body_rules.is_some();
    let memory = resources.memory.for_unidentified();
    let watch = OutcomeReporter { memory, reads_success, outcome };
    (tee::tee(body, limit, resources.memory.for_unidentified().for_new_work(), copy), Some(watch))
}

impl OutcomeReporter {
    /// Reports a response, and returns the body to forward.
    pub(crate) fn on_response(self, head: &response::Parts, mut body: Body) -> Body {
        let mut copied = None;
        let protocol = RpcProtocol::of_body(&head.headers);
        if self.reads_success || !head.status.is_success() || protocol.is_some() {
            let (copy, receiver) = oneshot::channel();
            let tee = if protocol == Some(RpcProtocol::Grpc) { tee::tee_grpc } else { tee::tee };
            body = tee(body, UNSTORED_BYTES_MAX, self.memory.for_new_work(), copy);
            copied = Some(receiver);
        }
        let (status, headers) = (head.status.as_u16(), head.headers.clone());
        self.report(UpstreamOutcome::Response { status, headers, body: copied });
        body
    }

    /// Reports that nothing was sent, so the key would be released.
    pub(crate) fn unsent(self) {
        self.report(UpstreamOutcome::Unsent);
    }

    fn report(self, outcome: UpstreamOutcome) {
        // The observer may already have finished.
        let _ = self.outcome.send(outcome);
    }
}

impl UpstreamOutcome {
    /// The status that the key would keep, or `None` if it would be released.
    async fn kept_status(self, rules: &EffectRules) -> Option<u16> {
        let Self::Response { status, headers, body } = self else { return None };
        let copy = match body {
            Some(copied) => copied.await.ok(),
            None => Some(BodyCopy::Whole(Bytes::new())),
        };
        let body = match &copy {
            Some(BodyCopy::Whole(body)) => Some(&body[..]),
            Some(BodyCopy::TooLarge | BodyCopy::OutOfMemory) | None => None,
        };
        match rules.effect(&ResponseParts { status, headers: &headers, body, attempt_no: 1 }) {
            Effect::Store => Some(status),
            Effect::Release => None,
            Effect::Unknown => Some(UNKNOWN),
        }
    }
}

impl Observer {
    async fn run(
        self: Arc<Self>,
        copied: oneshot::Receiver<BodyCopy>,
        receiver: oneshot::Receiver<UpstreamOutcome>,
        _permit: OwnedSemaphorePermit,
    ) {
        let evaluation = match copied.await {
            Ok(BodyCopy::Whole(body)) => Arc::clone(&self).evaluate(body).await,
            Ok(BodyCopy::TooLarge) => Ok((Verdict::Refused(Code::BodyTooLarge), None)),
            Ok(BodyCopy::OutOfMemory) | Err(_) => Ok((Verdict::Unobserved, None)),
        };
        let (verdict, granted) = evaluation.unwrap_or_else(|problem| (Verdict::of(&problem), None));
        verdict.count(&self.matched());
        let Some(Granted { name, grant, rules }) = granted else { return };
        // After this the lease expires and the key is free.
        let longest = self.matched().settings.max_execution.to_std();
        let kept = async {
            let Ok(outcome) = receiver.await else { return Some(UNKNOWN) };
            outcome.kept_status(&rules).await
        };
        let command = match timeout(longest, kept).await.unwrap_or(Some(UNKNOWN)) {
            Some(status) => {
                let response =
                    StoredResponse { status, headers: vec![], body: StoredBody::Omitted };
                Command::Complete { name, grant, response }
            }
            None => Command::Release { name, grant, evidence: ReleaseEvidence::Shadow },
        };
        let backend = &self.gateway.shared.backend;
        if submit::command(backend, command, Instant::now() + SUBMIT_TIMEOUT).await.is_err() {
            tracing::debug!("failed to record a shadow mode outcome");
        }
    }

    fn matched(&self) -> RouteMatch<'_> {
        let Parts { method, uri, headers, .. } = &self.head;
        self.gateway.shared.policy.matching_request(method, uri.path(), headers)
    }

    fn effect_rules(&self, identity: &Identity) -> EffectRules {
        let (matched, source) = (self.matched(), self.gateway.shared.settings.answers_from);
        matched.effect_rules(matched.caller_kind(&identity.credential), source)
    }

    /// Returns the verdict, and the grant if the request would have executed under a key.
    async fn evaluate(self: Arc<Self>, body: Bytes) -> Result<(Verdict, Option<Granted>), Problem> {
        validate::check_protected(&self.head)?;
        let identity = self.gateway.identity(&self.head, &self.matched()).await?;
        let rules = self.effect_rules(&identity);
        let ShadowRequest { prepared, store: backend, keyed } =
            Arc::clone(&self).prepare(&body, identity).await?;
        let PreparedClaim { mut claim, input } = prepared;
        let rules = rules.for_request(input.shape().await);
        let mut decided = decide(&backend, &mut claim, &input).await?;
        if keyed && matches!(decided.outcome, Outcome::InProgress { .. }) {
            tokio::time::sleep(RECHECK_DELAY).await;
            decided = decide(&backend, &mut claim, &input).await?;
        }
        Ok(match decided.outcome {
            Outcome::Granted { .. } if !keyed => (Verdict::Keyless, None),
            Outcome::Granted { grant, .. } => {
                (Verdict::New, Some(Granted { name: claim.name, grant, rules }))
            }
            _ if !keyed => (Verdict::KeylessTwin, None),
            _ => (Verdict::by(&decided), None),
        })
    }

    /// Builds the claim as if the request were protected.
    async fn prepare(
        self: Arc<Self>,
        body: &Bytes,
        identity: Identity,
    ) -> Result<ShadowRequest, Problem> {
        request::reject_duplicate_content_type(&self.head.headers)?;
        let memory = self.gateway.shared.resources.memory.for_tenant(&identity.tenant);
        let request = self.gateway.decode(&self.head, body, &memory).await?;
        let (observer, bytes) = (Arc::clone(&self), request.content.body.len());
        let inspect = move || (observer.is_keyed(&request), request);
        let (keyed, request) = offload::run(bytes, inspect).await;
        let keyless = (!keyed).then(|| request.clone());
        let mut search = self.gateway.search(&self.head, Ok(&identity), Mode::Shadow);
        search.is_linearizable = true;
        let located = search.locate_if(keyed, Subject::Request(request)).await?;
        offload::run(bytes, move || self.build(located, keyless, &identity)).await
    }

    fn is_keyed(&self, request: &HttpRequest) -> bool {
        let matched = self.matched();
        let operation = matched.settings;
        if operation.protocol.message(&request.content.body).role()
            == crate::protocols::Role::Harmless
        {
            return false;
        }
        !operation.natural_key.is_empty()
            || operation.required
            || brings_key(&request.headers, &operation.headers)
            || request.has_field_key(&matched)
            || (matched.settings.money && request.unread_key(matched.settings, false).is_some())
    }

    /// Builds the claim of the `located` record, or else of the `keyless` request.
    fn build(
        &self,
        located: Option<Located>,
        keyless: Option<HttpRequest>,
        identity: &Identity,
    ) -> Result<ShadowRequest, Problem> {
        let (matched, shared) = (self.matched(), &self.gateway.shared);
        let (record, scope, store, subject) = match (located, keyless) {
            (Some(Located { record, store, subject, .. }), _) => (record, None, store, subject),
            (None, request) => {
                let request = request.expect("a request with a key has a record");
                let (record, scope) = NamedRecord::keyless(&matched, identity, &request)?;
                (record, Some(scope), shared.backend.clone(), Subject::Request(request))
            }
        };
        let keyed = scope.is_none();
        // Keyless records are never completed; they expire with their lease.
        let lease = if keyed { matched.settings.max_execution } else { TWIN_WINDOW };
        let prepared = ClaimBuilder::new(&shared.policy, &matched, &record)
            .lease(lease)
            .terms(terms(matched.settings))
            .build_shadow(&store, subject.into_content(), scope.as_ref())?;
        Ok(ShadowRequest { prepared, store, keyed })
    }
}

async fn decide(
    backend: &Store,
    claim: &mut Claim,
    input: &Arc<ClaimInput>,
) -> Result<CommandOutput, Problem> {
    let deadline = Instant::now() + SUBMIT_TIMEOUT;
    submit::claim(backend, claim, input, ReplayMode::Snapshot, deadline, &mut false).await
}

/// The policy for shadow records: capped retention, and unknown outcomes are forgotten.
fn terms(operation: &OperationSettings) -> RecordPolicy {
    let retention = match operation.retention {
        Retention::For(span) => span.min(KNOWN_MAX),
        Retention::Forever => KNOWN_MAX,
    };
    RecordPolicy {
        retention: Retention::For(retention),
        on_unknown: OnUnknown::Forget,
        max_execution: operation.max_execution,
    }
}
