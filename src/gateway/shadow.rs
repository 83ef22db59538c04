//! Shadow mode: reports what enforcement would do while passing every request through.
//!
//! A background task claims each request's key on the real shards, under a record name that
//! protected requests never use. Retries are therefore detected across gateways, by the same logic
//! that would enforce them.
//!
//! The task never delays or fails the request. If too many are running or the cluster is
//! unavailable, the request is counted as unobserved.

mod outcome;
mod tee;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::request::Parts;
use protocol::command::Grant;
use protocol::record::OnUnknown;
use protocol::{Command, CommandOutput, Outcome, RecordName, ReleaseEvidence};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep_until};

pub(super) use self::outcome::OutcomeReporter;
use self::outcome::{Prediction, SentRequest, UNKNOWN, UpstreamOutcome, marker, predict};
use self::tee::{BodyCopy, End, Tee};
use self::verdict::Verdict;
pub(super) use self::verdict::register_metrics;
use super::Gateway;
use super::decision::{BodyFacts, Reason, Routed};
use super::prepare::{self, Admitted, Mode, Prepared, Request, Source};
use super::store_policy::StorePolicy;
use crate::advice::{Advisor, declared_length};
use crate::auth::tenant::Identity;
use crate::claim::PreparedClaim;
use crate::claim::submit;
use crate::config::{ReplayMode, RouteMatch};
use crate::net::body::decompress::TooLarge;
use crate::net::listener::validate;
use crate::net::offload;
use crate::problem::{Code, Problem};
use crate::protocols::Extent;
use crate::protocols::grpc::{self, RequestStream};
use crate::request::details::Origin;
use crate::request::input::{HttpRequest, Mismatch};
use crate::request::naming::{Located, NamedRecord, Subject};
use crate::request::redirect::follower;
use crate::store::Store;

/// Maximum concurrent observations.
const OBSERVED_MAX: usize = crate::admission::EXECUTIONS_MIN;

/// Timeout for a shard command.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before rechecking an in-progress key. Shadow mode does not hold the first response until
/// its outcome is recorded, so a retry can arrive before that.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// Limits concurrent observations.
pub(crate) struct Shadow {
    permits: Arc<Semaphore>,
}

/// A key that an observed request would have executed under.
struct Granted {
    store: Store,
    name: RecordName,
    grant: Grant,
    policy: StorePolicy,
}

/// Evaluates one request.
struct Observer<'a> {
    gateway: &'a Gateway,
    head: &'a Parts,
    route: RouteMatch<'a>,
    advisor: Advisor,
    body: BodyCopy,
    /// Why enforcement could not have buffered the body.
    unbuffered: Option<Problem>,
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
        Verdict::Unobserved.count(matched, head);
        return (body, None);
    };
    let limit = gateway.shared.settings.max_request_body.as_u64();
    let reservation = || resources.memory.for_unidentified().for_new_work();
    let (body, stream) = grpc::watch_stream(head, body);
    let (body, copied) = Tee::new(body, limit, reservation());
    let (outcome, reported) = oneshot::channel();
    let (gateway, head) = (gateway.clone(), head.clone());
    tokio::spawn(async move {
        if let Some(observer) = Observer::receive(&gateway, &head, copied, stream).await {
            observer.run(reported).await;
        }
        drop(permit);
    });
    (Body::new(body), Some(OutcomeReporter { reservation: reservation(), outcome }))
}

impl<'a> Observer<'a> {
    /// Waits for the copy of the request body.
    async fn receive(
        gateway: &'a Gateway,
        head: &'a Parts,
        mut copied: oneshot::Receiver<BodyCopy>,
        stream: Option<RequestStream>,
    ) -> Option<Self> {
        let (body, open) = tokio::select! {
            biased;
            body = &mut copied => (body.ok()?, None),
            Some(open) = async { Some(stream?.stays_open().await) } => {
                (copied.await.ok()?, Some(open))
            }
        };
        let policy = &gateway.shared.policy;
        let route = policy.matching_request(&head.method, head.uri.path(), &head.headers);

        // Enforcement may accept more than was copied. Then only a declared length shows a refusal.
        let limit = gateway.body_limit(head, route.settings);
        let is_refused = body.end == End::TooLarge
            && (limit == gateway.shared.settings.max_request_body.as_u64()
                || declared_length(&head.headers).is_some_and(|length| length > limit));
        let unbuffered = open.or_else(|| is_refused.then(|| TooLarge { limit }.into()));
        let advisor = gateway.advisor(&route, head);
        Some(Self { gateway, head, route, advisor, body, unbuffered })
    }

    /// Counts the request's verdict, and records what its retries would meet.
    async fn run(self, reported: oneshot::Receiver<UpstreamOutcome>) {
        let evaluation = match (self.body.end, &self.unbuffered) {
            (End::Failed | End::Abandoned | End::TooLarge, None) => Ok((Verdict::Unobserved, None)),
            _ => self.evaluate().await,
        };
        if let Err(problem) = &evaluation {
            self.advise_on(problem);
        }
        let (verdict, granted) = evaluation.unwrap_or_else(|problem| (Verdict::of(&problem), None));
        verdict.count(&self.route, self.head);
        if matches!(verdict, Verdict::New | Verdict::Replay | Verdict::Refused(_)) {
            self.advisor.received(&self.head.headers);
        }
        if let Verdict::Refused(code) = verdict {
            self.advisor.predicted_refusal(code);
        }
        let Some(Granted { store, name, grant, policy }) = granted else { return };
        let (operation, started) = (self.route.settings, self.body.ended);
        drop(self.body);
        let takes_over = matches!(operation.record_policy().on_unknown, OnUnknown::Takeover { .. });
        let path = self.head.uri.path();
        let advisor = &self.advisor;
        let headers = &self.head.headers;
        let request = SentRequest { policy: &policy, operation, advisor, path, headers, started };
        let prediction = predict(reported, request).await;
        if matches!(prediction, Prediction::Unknown) {
            advisor.lost();
        }
        let command = match prediction {
            Prediction::Stored(response) => Command::Complete { name, grant, response },
            Prediction::Unknown if !takes_over => {
                Command::Complete { name, grant, response: marker(UNKNOWN) }
            }
            Prediction::Unknown | Prediction::Released => {
                Command::Release { name, grant, evidence: ReleaseEvidence::Shadow }
            }
        };
        if submit::command(&store, command, deadline()).await.is_err() {
            tracing::debug!("failed to record a shadow mode outcome");
        }
    }

    fn advise_on(&self, refusal: &Problem) {
        self.advisor.refused(refusal, &self.head.headers);
        if refusal.code() == Code::BodyTooLarge {
            let limit = self.gateway.body_limit(self.head, self.route.settings);
            self.advisor.too_large(declared_length(&self.head.headers), limit);
        }
    }

    /// Returns the verdict, and the grant if the request would have executed under a key.
    async fn evaluate(&self) -> Result<(Verdict, Option<Granted>), Problem> {
        let Self { gateway, head, route, .. } = self;
        let mut request = Request::new(Mode::Shadow, &gateway.shared.policy, route, head, self);
        match request.prepare(gateway.records()).await {
            Ok(prepare::Verdict::Protect(prepared)) => self.protect(request, prepared).await,
            Ok(prepare::Verdict::Pass(pass)) => {
                let symptom = pass.symptom(&head.headers, route.settings);
                pass.show(&self.advisor, symptom, &head.headers, route.settings);
                let is_twin = pass.reason != Reason::Harmless && self.has_twin(request).await?;
                Ok((if is_twin { Verdict::KeylessTwin } else { Verdict::Keyless }, None))
            }
            // Its former record has just ended, so enforcement would pass it.
            Err(rejection) if rejection.problem.serves_again() => Ok((Verdict::Keyless, None)),
            Err(rejection) => Err(rejection.problem),
        }
    }

    /// Claims the request's key, and waits for an earlier request as long as a duplicate would.
    async fn protect(
        &self,
        mut request: Request<'_, &Self>,
        mut prepared: Box<Prepared>,
    ) -> Result<(Verdict, Option<Granted>), Problem> {
        let mut decided = claim_record(&mut prepared).await?;
        if follower::is_possible(&decided, &prepared.claim.input) {
            request.is_retry = true;
            match Box::pin(request.prepare(self.gateway.records())).await {
                Ok(prepare::Verdict::Protect(again)) => {
                    prepared = again;
                    decided = claim_record(&mut prepared).await?;
                }
                Err(rejection) if !rejection.problem.serves_again() => return Err(rejection.into()),
                // Its former record has ended since the claim, whose answer stands.
                _ => {}
            }
        }

        let Prepared { claim: mut prepared, store, caller, .. } = *prepared;
        let (operation, began) = (self.route.settings, Instant::now());
        let ends = began + RECHECK_DELAY + operation.timing.wait.to_std();
        while matches!(decided.outcome, Outcome::InProgress { .. }) && Instant::now() < ends {
            sleep_until(ends.min(Instant::now() + began.elapsed().max(RECHECK_DELAY))).await;
            decided = claim(&store, &mut prepared).await?;
        }
        if let Outcome::Reused { stored } = &decided.outcome {
            let advisor = self.advisor.clone();
            let input = Arc::clone(&prepared.input);
            let stored = stored.clone();
            offload::run(input.bytes(), move || advisor.reused(&input, &stored)).await;
        }
        let Outcome::Granted { grant, .. } = decided.outcome else {
            let status = match &decided.outcome {
                Outcome::Replay(replay) => Some(replay.response.status),
                _ => None,
            };
            let verdict = Verdict::by(decided, operation.replay);
            if let (Verdict::Replay, Some(status)) = (verdict, status) {
                self.advisor.predicted_replay(status);
            }
            return Ok((verdict, None));
        };
        self.advisor.granted(&prepared.claim);
        let memory = self.gateway.shared.resources.memory.clone();
        let request = (&self.head.uri, prepared.input.shape().await);
        let policy = self.gateway.store_policy(&self.route, &caller, request, memory);
        Ok((Verdict::New, Some(Granted { store, name: prepared.claim.name, grant, policy })))
    }

    /// Whether the same caller has just sent the same unprotected request. Enforcement neither
    /// authenticates nor buffers such a request, so failing at that is no rejection.
    async fn has_twin(&self, mut request: Request<'_, &Self>) -> Result<bool, Problem> {
        let records = self.gateway.records();
        let named = async {
            let caller = request.source.identify(&request.routed).await?;
            let admitted = Admitted { caller, only_existing: false };
            let read = request.source.read(&request.routed, &admitted).await?;
            let policy = Arc::clone(records.policy);
            offload::run(read.content.body.len(), move || {
                let set = policy.set_of(&admitted.caller.tenant);
                NamedRecord::keyless(&read.route(&policy), &admitted.caller, &read, set)
                    .map(|it| (it, Subject::Request(read.into())))
            })
            .await
        };
        let Ok(((record, scope), subject)) = named.await else { return Ok(false) };

        let located = Located { record, store: records.store.clone(), subject, is_former: false };
        let origin = Origin::of(&self.head.headers);
        let (mut prepared, store, _) = request.build(records, located, origin, Some(scope)).await?;
        Ok(matches!(claim(&store, &mut prepared).await?.outcome, Outcome::InProgress { .. }))
    }
}

impl Source for &Observer<'_> {
    async fn peek(&mut self, _: &Routed<'_>, extent: Extent) -> Result<BodyFacts, Problem> {
        let mut body = Body::from(self.body.bytes.clone());
        self.gateway.read_body(self.head, &mut body, &self.route, extent).await
    }

    async fn read(&mut self, _: &Routed<'_>, of: &Admitted) -> Result<HttpRequest, Problem> {
        self.unbuffered.clone().map_or(Ok(()), Err)?;
        let holder = self.gateway.holder(&of.caller, &self.route);
        let memory = self.gateway.shared.resources.memory.for_holder(holder);
        let limit = self.gateway.body_limit(self.head, self.route.settings);
        self.gateway.decode(self.head, &self.body.bytes, limit, &memory).await
    }

    /// Enforcement might not authenticate the request, so its credential may be ambiguous.
    async fn identify(&mut self, _: &Routed<'_>) -> Result<Identity, Problem> {
        validate::check_protected(self.head)?;
        self.gateway.identity(self.head, &self.route).await
    }
}

async fn claim_record(prepared: &mut Prepared) -> Result<CommandOutput, Problem> {
    let Prepared { claim: prepared, store, .. } = prepared;
    match claim(store, prepared).await {
        // The claim may have removed a router's answer to another spelling.
        Err(problem) if problem.serves_again() => {
            prepared.claim.seen = store.seen(&prepared.claim.name)?;
            claim(store, prepared).await
        }
        decided => decided,
    }
}

async fn claim(store: &Store, prepared: &mut PreparedClaim) -> Result<CommandOutput, Problem> {
    let PreparedClaim { claim, input } = prepared;
    let decided =
        submit::claim(store, claim, input, ReplayMode::Snapshot, deadline(), &mut false).await?;
    match decided.mismatch.as_deref() {
        // Another sender's request does not wait for the key.
        Some(Mismatch::Pending(left)) => Err(Problem::in_progress(*left)),
        _ => Ok(decided.output),
    }
}

fn deadline() -> std::time::Instant {
    std::time::Instant::now() + SUBMIT_TIMEOUT
}
