//! Lets a duplicate wait for the request in progress (`wait`), a new key for its lookup in a
//! quarantine, and a retry for the lease of a dead gateway to end.
//!
//! A waiter holds no claim and no execution slot. When the key is no longer in progress, its
//! request is served again like any retry, so waiting adds nothing to the claim protocol.

mod waiters;

use std::time::Duration;

use axum::response::Response;
use cluster::RecordLookup;
use futures_util::future::Either;
use protocol::execution::HEARTBEAT;
use protocol::next::{Actor, Operation, Retry, next};
use protocol::record::{Generation, State};
use protocol::{Millis, RecordName};
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::waiters::Waiters;
use super::decision::Facts;
use super::driver::Job;
use super::pipeline::{Context, Ending};
use super::{Gateway, metrics};
use crate::auth::tenant::Identity;
use crate::policy::retry::{BufferedRequest, Handled};
use crate::problem::{Code, Problem};
use crate::recovery::quarantine;
use crate::stats::latency;
use crate::store::Store;

/// Bounds on the interval between reads of a record, which is a quarter of the time waited so far.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(400);

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A holder that has not renewed its lease for this long may be dead. If it is only late, its next
/// renewal ends the wait.
const SILENCE: Millis = HEARTBEAT.plus(Millis::new(150));

/// How long after the end of a lease a retry waits for the first lookup, and, if the holder has
/// died, for those that follow while its request may still be running.
const FIRST_LOOKUP_WAIT: Millis = Millis::from_secs(3);
const LOOKUPS_WAIT: Millis = Millis::from_secs(10);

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
    record: WatchedRecord,
    /// Whether the key may be held for a lookup that is about to be sent.
    awaits_lookup: bool,
    outlives_holder: bool,
}

#[derive(Clone)]
struct WatchedRecord {
    backend: Store,
    name: RecordName,
    operation: Operation,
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
    let outlives_holder = job.claim.outlives_holder();
    let may_recover = outlives_holder && lease_left.plus(SILENCE) <= job.claim.lease;
    if job.timing.wait == Millis::ZERO && !awaits_lookup && !may_recover {
        return job.terms.render_problem(problem).into();
    }
    let record = WatchedRecord {
        backend: job.backend.clone(),
        name: job.claim.name.clone(),
        operation: Operation::of_claim(&job.claim, job.answer_within),
    };
    Reply::Wait(Box::new(Conflict { problem, record, awaits_lookup, outlives_holder }))
}

impl Gateway {
    /// Serves a duplicate again each time that the holder of its key finishes.
    pub(super) async fn wait(
        &self,
        mut duplicate: Box<Duplicate>,
        route: Context<'_>,
        facts: &Facts,
    ) -> Result<Handled, Problem> {
        let (settings, started) = (route.matched.settings, Instant::now());
        let wait = settings.timing.wait.to_std();
        let for_lookup =
            duplicate.conflict.awaits_lookup.then(|| settings.answer_within.to_std() / 2);
        let deadline = started + wait.max(for_lookup.unwrap_or_default());
        loop {
            let Duplicate { conflict, request, identity } = *duplicate;
            let Conflict { problem, record, outlives_holder, .. } = conflict;
            let name = record.name.clone();
            let recovered = record.until_recovered(started + settings.answer_within.to_std());
            let finished = match wait.is_zero() {
                true => Either::Left(quarantine::until_looked_up(
                    record.backend.clone(),
                    name.clone(),
                    deadline.into_std(),
                )),
                false => Either::Right(record.clone().until_finished()),
            };
            let Some(waiter) = self.shared.resources.waiters.join(&identity.tenant, name, finished)
            else {
                metrics::waited("refused");
                return Err(problem);
            };
            let has_finished =
                started < deadline && timeout_at(deadline, waiter.finished()).await.is_ok();
            if !(has_finished || (outlives_holder && recovered.await)) {
                metrics::waited("timeout");
                return Err(problem);
            }
            drop(waiter);
            metrics::waited("finished");
            let waited = Millis::new(started.elapsed().as_millis() as u64);
            let answer_within = settings.answer_within.minus(waited).max(RESPONSE_TIMEOUT_MIN);
            // A failure must not report that nothing was executed: the first request may have been.
            match self.protect_again(request, route, facts, answer_within).await {
                Ok(Ending::Wait(again)) if wait.is_zero() || !has_finished => {
                    return Err(again.conflict.problem);
                }
                Ok(Ending::Wait(again)) => duplicate = again,
                Ok(Ending::Done(Handled::Respond(response)))
                    if response.extensions().get() == Some(&Code::ShardUnavailable) =>
                {
                    return Err(problem);
                }
                Ok(Ending::Done(next)) => return Ok(next),
                Err(_) => return Err(problem),
            }
        }
    }
}

impl WatchedRecord {
    /// Reads the record until a retry would no longer be told that its key is in progress.
    async fn until_finished(self) {
        let started = Instant::now();
        loop {
            sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
            if self.read().await.is_some_and(|found| self.in_progress(&found).is_none()) {
                return;
            }
        }
    }

    /// Reads the record for as long as its holder seems dead and the request will soon be decided
    /// without it. Returns whether to serve the request again. Many clients ignore `Retry-After`,
    /// and would use up their retries before the lease ends.
    async fn until_recovered(&self, deadline: Instant) -> bool {
        let started = Instant::now();
        let mut is_dead = false;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if let Some(found) = self.read().await {
                let Some((actor, generation)) = self.in_progress(&found) else { return true };
                let now = found.basis.time;
                let ends_soon = match (actor, &generation.state) {
                    (Actor::Attempt | Actor::Reconciler, State::InFlight { lease_until }) => {
                        let lease_left = lease_until.since(now);
                        is_dead = lease_left.plus(SILENCE) <= generation.lease;
                        is_dead && lease_left.to_std() < left
                    }
                    (Actor::Reconciler, State::Indeterminate { since }) => {
                        let is_first =
                            generation.trail().is_none_or(|trail| trail.lookup.is_none());
                        let longest = if is_dead { LOOKUPS_WAIT } else { FIRST_LOOKUP_WAIT };
                        (is_dead || is_first) && now.since(*since) < longest
                    }
                    _ => false,
                };
                if !ends_soon {
                    break;
                }
            }
            sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        }
        false
    }

    async fn read(&self) -> Option<RecordLookup> {
        self.backend.read(&self.name, (Instant::now() + READ_TIMEOUT).into_std()).await.ok()
    }

    /// Who acts next on which generation, if a retry would have to wait for that.
    fn in_progress<'a>(&self, found: &'a RecordLookup) -> Option<(Actor, &'a Generation)> {
        let record = found.record.as_ref()?;
        let next = next(record, &self.operation, found.basis.time)?;
        (next.retry == Retry::Later).then_some((next.actor(), record.generation()?))
    }
}
