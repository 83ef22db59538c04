//! One background attempt. It passes the stages of a client's retry, under the active policy, and
//! is made only if they lead to the same tenant, service and record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::SubmitError;
use protocol::background::{Candidate, Conclusion};
use protocol::next::Hold;
use protocol::record::Generation;
use protocol::stored::Obstacle;
use protocol::{Command, Millis, Record};
use tokio::sync::oneshot;
use tracing::Instrument;

use crate::auth::tenant::Identity;
use crate::config::{Mode, RouteMatch};
use crate::gateway::Gateway;
use crate::gateway::decision::{Decision, EntryPoint, Facts, Routed, decide};
use crate::gateway::pipeline::Context;
use crate::gateway::stored_request::Original;
use crate::problem::{Code, Problem};
use crate::service::backend::latest_metadata;
use crate::service::details::Origin;
use crate::service::next::handler_state;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Bounds on the pause before an obstacle is checked again, which is a quarter of the request's
/// age. A credential seldom becomes valid again, and checking it may call the API.
const RECHECK_MIN: Millis = Millis::from_secs(2);
const RECHECK_MAX: Millis = Millis::from_secs(20);
const CREDENTIAL_RECHECK_MAX: Millis = Millis::from_secs(600);

/// Why a request is not sent.
enum Refusal {
    /// This gateway cannot tell yet.
    Unavailable,
    ForNow(Obstacle),
    /// Until a client or an operator asks for it.
    UntilAsked(Obstacle),
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        match problem.code() {
            Code::Unauthenticated | Code::Forbidden => Self::ForNow(Obstacle::CredentialRejected),
            code if code.retryable() => Self::Unavailable,
            _ => Self::ForNow(Obstacle::Rerouted),
        }
    }
}

impl From<SubmitError> for Refusal {
    fn from(_: SubmitError) -> Self {
        Self::Unavailable
    }
}

impl Gateway {
    /// Resends a stored request, or notes in its record why not. `version` is the policy's.
    pub(super) async fn resend(&self, candidate: &Candidate, version: u64) -> Conclusion {
        let Candidate { name, fence, since, .. } = candidate;
        let store = &self.shared.backend;
        let Ok(read) = store.read_stored(name, Instant::now() + TIMEOUT).await else {
            return Conclusion::Failed;
        };
        let now = read.basis.time;

        // Another gateway may have resent or postponed the request since our scan.
        let is_due = |record: &Record| {
            let next = self.shared.forecast.next(name, record, now);
            next.and_then(|next| next.resend_at).is_some_and(|at| at <= now)
        };
        let record = read.record.filter(is_due);
        let generation = record.as_ref().and_then(Record::generation);
        let Some(generation) = generation.filter(|generation| generation.fence == *fence) else {
            return Conclusion::Overtaken;
        };

        let (obstacle, longest) = match self.send_stored(candidate, generation, version).await {
            Ok(conclusion) => return conclusion,
            Err(Refusal::Unavailable) => return Conclusion::Failed,
            Err(Refusal::ForNow(it @ Obstacle::CredentialRejected)) => {
                (it, Some(CREDENTIAL_RECHECK_MAX))
            }
            Err(Refusal::ForNow(it)) => (it, Some(RECHECK_MAX)),
            Err(Refusal::UntilAsked(it)) => (it, None),
        };
        if generation.stored_obstacle(now) != Some(obstacle) {
            let (log_id, reason) = (name.log_id(), obstacle.name());
            let operation = generation.operation.clone().or_else(|| name.parts()?.0.operation);
            tracing::warn!(log_id, operation, reason, "a stored request is not resent");
        }
        let pause = Millis::new(now.since(*since).get() / 4);
        let retry_at = longest.map(|longest| now.plus(pause.clamp(RECHECK_MIN, longest)));
        let (name, fence) = (name.clone(), *fence);
        let command = Command::Postpone { name, fence, obstacle: Some(obstacle), retry_at };
        let noted = store.submit(command, Instant::now() + TIMEOUT).await;
        noted.map_or(Conclusion::Failed, |_| Conclusion::Postponed(obstacle))
    }

    async fn send_stored(
        &self,
        Candidate { name, fence, .. }: &Candidate,
        generation: &Generation,
        version: u64,
    ) -> Result<Conclusion, Refusal> {
        let (store, policy) = (&self.shared.backend, &self.shared.policy);
        let plain = generation.stored.as_ref().and_then(|it| store.open_request(name, &it.sealed));
        let original = plain.as_deref().and_then(Original::decode);
        let original = original.ok_or(Refusal::ForNow(Obstacle::Unreadable))?;
        let head = &original.head;
        let route = policy.matching_request(&head.method, head.uri.path(), &head.headers);
        if route.service.unwrap_or_default() != original.service {
            return Err(Refusal::ForNow(Obstacle::Rerouted));
        }
        let identity = self.admit_stored(&original, &route).await?;
        self.check_operation(&route, generation, version).await?;
        let holder = self.holder(&identity, &route);
        let memory = self.shared.resources.memory.for_holder(holder.clone());
        let body = original.body.clone().into();
        let limit = self.body_limit(head, route.settings);
        let (body, slot, reservation) =
            self.reserve(&holder, &memory, body, limit, route.settings).await?;
        let context = Context::without_client(&route, &original.client);
        let mut located = self.locate(head, &body, context, &identity, &memory).await?;
        if store.stored_name(&located.record.name)? != *name {
            let search = self.search(head, Ok(&identity), Mode::Enforce);
            located = Box::pin(search.follow_redirects(located)).await?;
        }
        // The request is the record's own, also if its claim did not compare cookie pieces.
        if !located.record.is_bound_like(&generation.print) {
            located.record.pieces = None;
        }
        let origin = Origin::of(&head.headers);
        let prepared = self.prepare(located, head, &route, &origin).await?;
        let request = (&Arc::new(head.clone()), body, origin.request_id);
        let mut job = self.job(request, context, &identity, prepared, memory).await;
        let is_same = identity.tenant == original.identity.tenant
            && job.backend.stored_name(&job.claim.name)? == *name;
        let journal = job.claim.journal.as_mut().filter(|_| is_same);
        let journal = journal.ok_or(Refusal::ForNow(Obstacle::Rerouted))?;
        (journal.resends, journal.is_background) = (Some(*fence), true);
        (job.reservation, job.timing.early) = (Some(reservation), false);
        let (client, outcome) = oneshot::channel();
        let span = tracing::info_span!("execution", operation = %route.name);
        job.run(client, slot).instrument(span).await;
        Ok(outcome.await.map_or(Conclusion::Failed, |_| Conclusion::Finished))
    }

    /// Feeds the edge's decision, as a retry of the request would, and returns its caller.
    async fn admit_stored(
        &self,
        original: &Original,
        route: &RouteMatch<'_>,
    ) -> Result<Identity, Refusal> {
        let head = &original.head;
        let request = Routed::new(EntryPoint::Gateway, &self.shared.policy, route, head);
        let mut facts = Facts::none();
        loop {
            match decide(&request, &facts) {
                Decision::NeedBody(extent) => {
                    let mut body = original.body.clone().into();
                    facts.body = Some(self.read_body(head, &mut body, route, extent).await);
                }
                // The request comes from its record, and is sent only if it leads back there.
                Decision::NeedFormerRecord => facts.has_former_record = Some(true),
                Decision::NeedCaller => {
                    facts.caller = Some(self.identify_again(original, route).await)
                }
                Decision::Protect { caller, .. } => return Ok(caller),
                Decision::Reject(problem) => return Err(problem.into()),
                Decision::Pass(_) => return Err(Refusal::ForNow(Obstacle::Rerouted)),
            }
        }
    }

    /// Checks that the operation still stores requests, and that this gateway can resume them.
    async fn check_operation(
        &self,
        route: &RouteMatch<'_>,
        generation: &Generation,
        version: u64,
    ) -> Result<(), Refusal> {
        let store = &self.shared.backend;
        match handler_state(store, route.settings).hold_on(generation) {
            None if self.shared.resources.upstreams.has(route.service) => Ok(()),
            None => Err(Refusal::Unavailable),
            Some(Hold { obstacle: obstacle @ Obstacle::SettingRemoved, .. }) => {
                // It may have been stored under a policy that this gateway has yet to load.
                let latest = latest_metadata(store, Instant::now() + TIMEOUT).await?;
                Err(match latest.policy.as_ref().is_some_and(|it| it.version == version) {
                    true => Refusal::UntilAsked(obstacle),
                    false => Refusal::Unavailable,
                })
            }
            Some(Hold { obstacle, is_rechecked: true }) => Err(Refusal::ForNow(obstacle)),
            Some(Hold { obstacle, is_rechecked: false }) => Err(Refusal::UntilAsked(obstacle)),
        }
    }

    /// Authenticates the request again. With `resume_auth = "first_attempt"`, a token need not
    /// still be valid.
    async fn identify_again(
        &self,
        original: &Original,
        route: &RouteMatch<'_>,
    ) -> Result<Identity, Problem> {
        match self.identity(&original.head, route).await {
            Err(problem)
                if problem.code() == Code::Unauthenticated
                    && route.settings.resume().is_some_and(|it| it.keeps_identity)
                    && self.shared.tenants.accepts_tokens_of(&original.identity) =>
            {
                Ok(original.identity.clone())
            }
            identified => identified,
        }
    }
}
