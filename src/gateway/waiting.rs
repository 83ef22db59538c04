//! Lets a duplicate wait for the request in progress (`wait`), and a new key wait for its lookup
//! in a quarantine.
//!
//! A waiter holds no claim and no execution slot. When the key is no longer in progress, its
//! request is served again like any retry, so waiting adds nothing to the claim protocol.

mod waiters;

use std::time::Duration;

use axum::response::Response;
use futures_util::future::Either;
use protocol::internal::Record;
use protocol::internal::reconcile::Reconciliation;
use protocol::internal::record::{Generation, State};
use protocol::{Millis, RecordName, ShardPosition};
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::waiters::Waiters;
use super::driver::Job;
use super::pipeline::{Context, Step};
use super::{Gateway, metrics};
use crate::auth::tenant::Identity;
use crate::problem::{Code, Problem};
use crate::service::backend::Store;
use crate::service::policy::retry::{BufferedRequest, Next};
use crate::service::{latency, quarantine};

/// Bounds on the interval between reads of a record, which is a quarter of the time waited so far.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(400);

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time that a request has after waiting: enough to commit a claim and an outcome.
const RESPONSE_TIMEOUT_MIN: Millis = Millis::from_secs(1);

/// What a job sends to the task that serves its client.
pub(crate) enum Reply {
    Respond(Response),
    Wait(Box<Conflict>),
}

impl From<Response> for Reply {
    fn from(response: Response) -> Self {
        Self::Respond(response)
    }
}

/// A `key-in-progress` that has not been rendered or counted yet, and the record to watch.
pub(crate) struct Conflict {
    problem: Problem,
    backend: Store,
    name: RecordName,
    /// Whether the key may be held for a lookup that is about to be sent.
    awaits_lookup: bool,
}

/// A request whose key is in progress.
pub(super) struct Duplicate {
    pub(super) conflict: Conflict,
    pub(super) request: BufferedRequest,
    pub(super) identity: Identity,
}

/// The reply of a job whose key is in progress.
pub(super) fn conflict(job: &Job, lease_left: Millis) -> Reply {
    let problem = latency::in_progress(job.store_policy.latency.as_deref(), lease_left);
    let awaits_lookup = quarantine::awaits_lookup(&job.claim, lease_left);
    if job.timing.wait == Millis::ZERO && !awaits_lookup {
        return job.terms.render_problem(problem).into();
    }
    let (backend, name) = (job.backend.clone(), job.claim.name.clone());
    Reply::Wait(Box::new(Conflict { problem, backend, name, awaits_lookup }))
}

impl Gateway {
    /// Serves a duplicate again each time that the holder of its key finishes.
    pub(super) async fn wait(
        &self,
        mut duplicate: Box<Duplicate>,
        route: Context<'_>,
    ) -> Result<Next, Problem> {
        let (settings, started) = (route.matched.settings, Instant::now());
        let wait = settings.timing.wait.to_std();
        let for_lookup =
            duplicate.conflict.awaits_lookup.then(|| settings.answer_within.to_std() / 2);
        let deadline = started + wait.max(for_lookup.unwrap_or_default());
        loop {
            let Duplicate { conflict, request, identity } = *duplicate;
            let Conflict { problem, backend, name, .. } = conflict;
            let lookup = settings.reconcile.as_ref().filter(|_| backend.stores_lineage());
            let finished = match wait.is_zero() {
                true => Either::Left(quarantine::until_looked_up(
                    backend,
                    name.clone(),
                    deadline.into_std(),
                )),
                false => Either::Right(until_finished(
                    backend,
                    name.clone(),
                    lookup.map(|it| it.max_age),
                )),
            };
            let Some(waiter) = self.shared.resources.waiters.join(&identity.tenant, name, finished)
            else {
                metrics::waited("refused");
                return Err(problem);
            };
            if timeout_at(deadline, waiter.finished()).await.is_err() {
                metrics::waited("timeout");
                return Err(problem);
            }
            metrics::waited("finished");
            let waited = Millis::new(started.elapsed().as_millis() as u64);
            let answer_within = settings.answer_within.minus(waited).max(RESPONSE_TIMEOUT_MIN);
            let (head, body) = request.into_parts();
            // A failure must not report that nothing was executed: the first request may have been.
            match self.protect(head, body, route, identity, answer_within).await {
                Ok(Step::Wait(again)) if wait.is_zero() => return Err(again.conflict.problem),
                Ok(Step::Wait(again)) => duplicate = again,
                Ok(Step::Done(Next::Respond(response)))
                    if response.extensions().get() == Some(&Code::ShardUnavailable) =>
                {
                    return Err(problem);
                }
                Ok(Step::Done(next)) => return Ok(next),
                Err(_) => return Err(problem),
            }
        }
    }
}

/// Reads a record until it is no longer in progress.
async fn until_finished(backend: Store, name: RecordName, lookup_max_age: Option<Millis>) {
    let started = Instant::now();
    loop {
        sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        let deadline = (Instant::now() + READ_TIMEOUT).into_std();
        let Ok(found) = backend.read(&name, deadline).await else { continue };
        let Some(Record::Live(generation)) = found.record else { return };
        match generation.state {
            State::InFlight { lease_until } if found.basis.time < lease_until => {}
            State::Indeterminate { .. } if is_awaited(&generation, found.basis, lookup_max_age) => {
            }
            _ => return,
        }
    }
}

/// Whether the reconciler may still decide an indeterminate generation.
fn is_awaited(generation: &Generation, read: ShardPosition, max_age: Option<Millis>) -> bool {
    if !Reconciliation::new(generation).spans_restore(read.epoch) {
        return max_age.and_then(|it| generation.awaited_lookup(it, read.time)).is_some();
    }
    let lookup = generation.trail().and_then(|trail| trail.lookup);
    lookup.is_none_or(|it| !it.result.needs_operator())
}
