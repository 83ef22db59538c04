//! Lets a duplicate wait for the request in progress (`wait`).
//!
//! A waiter holds no claim and no execution slot. When the key is no longer in progress, its
//! request is served again like any retry, so waiting adds nothing to the claim protocol.

mod waiters;

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::request::Parts;
use protocol::internal::Record;
use protocol::internal::reconcile::Reconciliation;
use protocol::internal::record::{Generation, State};
use protocol::{Millis, RecordName, ShardPosition};
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::waiters::Waiters;
use super::driver::Job;
use super::{Gateway, metrics};
use crate::auth::tenant::Identity;
use crate::config::RouteMatch;
use crate::net::listener::Client;
use crate::problem::{Code, Problem};
use crate::service::backend::Store;
use crate::service::latency;
use crate::service::policy::retry::BufferedRequest;

/// Bounds on the interval between reads of a record, which is a quarter of the time waited so far.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(400);

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time that a request has after waiting: enough to commit a claim and an outcome.
const RESPONSE_TIMEOUT_MIN: Millis = Millis::from_secs(1);

/// A request that is served again after waiting.
pub(super) struct Resumed {
    /// The caller is not authenticated or rate limited twice.
    pub(super) identity: Identity,
    pub(super) answer_within: Millis,
}

/// Response extension for a `key-in-progress` that has not been rendered or counted yet.
#[derive(Clone)]
struct Conflict {
    problem: Problem,
    backend: Store,
    name: RecordName,
}

/// Response extension that accompanies a [`Conflict`].
#[derive(Clone)]
struct Duplicate(BufferedRequest, Identity);

/// The response of a job whose key is in progress. If the operation waits, it is a placeholder.
pub(super) fn conflict(job: &Job, lease_left: Millis) -> Response {
    let problem = latency::in_progress(job.store_policy.latency.as_deref(), lease_left);
    if job.timing.wait == Millis::ZERO {
        return job.terms.style.render(problem);
    }
    let (backend, name) = (job.backend.clone(), job.claim.name.clone());
    let mut placeholder = Response::default();
    placeholder.extensions_mut().insert(Conflict { problem, backend, name });
    placeholder
}

/// Attaches the request to a response after which it may be served again.
pub(super) fn keep_request(
    mut response: Response,
    request: BufferedRequest,
    identity: Identity,
) -> Response {
    if response.extensions().get::<Conflict>().is_none() {
        return request.attach_if_retryable(response);
    }
    response.extensions_mut().insert(Duplicate(request, identity));
    response
}

impl Gateway {
    /// Serves a protected request, again if it has waited for another one with its key.
    pub(super) async fn protect_or_wait(
        &self,
        head: Parts,
        body: Body,
        route: (&RouteMatch<'_>, bool),
        client: &Client,
    ) -> Result<Response, Problem> {
        let response = self.protect(head, body, route, client, None).await?;
        match response.extensions().get::<Duplicate>() {
            None => Ok(response),
            Some(_) => Box::pin(self.wait(response, route, client)).await,
        }
    }

    async fn wait(
        &self,
        mut response: Response,
        route: (&RouteMatch<'_>, bool),
        client: &Client,
    ) -> Result<Response, Problem> {
        let (settings, started) = (route.0.settings, Instant::now());
        let deadline = started + settings.timing.wait.to_std();
        while let Some(Duplicate(request, identity)) = response.extensions_mut().remove()
            && let Some(Conflict { problem, backend, name }) = response.extensions_mut().remove()
        {
            let lookup = settings.reconcile.as_ref().filter(|_| backend.stores_lineage());
            let finished = until_finished(backend, name.clone(), lookup.map(|it| it.max_age));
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
            let resumed = Some(Resumed { identity, answer_within });
            // A failure must not report that nothing was executed: the first request may have been.
            response = match self.protect(head, body, route, client, resumed).await {
                Ok(next) if next.extensions().get() != Some(&Code::ShardUnavailable) => next,
                Ok(_) | Err(_) => return Err(problem),
            };
        }
        Ok(response)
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
