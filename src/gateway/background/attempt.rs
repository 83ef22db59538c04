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

use crate::config::RouteMatch;
use crate::gateway::Gateway;
use crate::gateway::pipeline::Context;
use crate::gateway::prepare::{Mode, Request, Verdict};
use crate::gateway::proxied::{Proxied, Reserved, Sender};
use crate::gateway::stored_request::Original;
use crate::problem::{Code, Problem};
use crate::recovery::next::handler_state;
use crate::store::latest_metadata;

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
        let mode = Mode::Resend { name: name.clone(), stored: Box::new(generation.print.clone()) };
        let source = Proxied::new(self, Sender::Record(&original), original.body.clone().into());
        let mut request = Request::new(mode, policy, &route, head, source);

        // The operation is checked before the request takes an execution slot.
        if let Verdict::Protect(_) = request.admit(Some(self.records())).await? {
            self.check_operation(&route, generation, version).await?;
        }
        let verdict = request.prepare(self.records()).await.map_err(Problem::from)?;
        let Verdict::Protect(prepared) = verdict else {
            return Err(Refusal::ForNow(Obstacle::Rerouted));
        };

        let Reserved { body, slot, memory, response } =
            request.source.reserved.expect("a claim needs the body");
        let tenant = Arc::clone(&prepared.caller.tenant);
        let context = Context::without_client(&route, &original.client);
        let mut job = self.job(&Arc::new(head.clone()), body, context, prepared, memory).await;
        let is_same = tenant == original.identity.tenant
            && job.backend.stored_name(&job.claim.name)? == *name;
        let journal = job.claim.journal.as_mut().filter(|_| is_same);
        let journal = journal.ok_or(Refusal::ForNow(Obstacle::Rerouted))?;
        (journal.resends, journal.is_background) = (Some(*fence), true);
        (job.reservation, job.timing.early) = (Some(response), false);
        let (client, outcome) = oneshot::channel();
        let span = tracing::info_span!("execution", operation = %route.name);
        job.run(client, slot).instrument(span).await;
        Ok(outcome.await.map_or(Conclusion::Failed, |_| Conclusion::Finished))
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
}
