//! Finds out whether a route is still down, without spending a key on the question.
//!
//! Suppose that an API is in maintenance mode, and answers everything with 503. On a money route,
//! each of those answers blocks a key. A route that has blocked one is therefore *suspect* until a
//! later request succeeds. Before a new key goes to a suspect route, the gateway consults the
//! health checks and, after a 503, sends `OPTIONS` to the same host and path. If either shows an
//! outage, the key is refused unsent, and its client retries.
//!
//! A probe or a check may be wrong, so one key a minute is sent anyway. Neither ever frees a key.

use std::collections::HashMap;
use std::time::Duration;

use axum::body::Body;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use super::Upstream;

const TRIAL_INTERVAL: Duration = Duration::from_secs(60);

/// The most suspect routes that a service keeps.
const TRACKED_MAX: usize = 256;

/// The headers by which an API selects a site. None of them says who the caller is.
const SITE_HEADERS: [&str; 3] = ["host", "x-forwarded-host", "x-forwarded-proto"];

/// The suspect routes of one service, by the shape of their paths.
#[derive(Default)]
pub(super) struct Suspects {
    routes: HashMap<u64, Suspect>,
    /// When a protected request last succeeded. Checks that failed before that are not believed.
    succeeded_at: Option<Instant>,
}

struct Suspect {
    was_unavailable: bool,
    trial_at: Instant,
}

impl Suspects {
    pub(super) fn contains(&self, shape: u64) -> bool {
        !self.routes.is_empty() && self.routes.contains_key(&shape)
    }

    /// Notes a blocked key. `status` is `None` if its request had no response.
    pub(super) fn blocked(&mut self, shape: u64, status: Option<u16>) {
        if self.routes.len() >= TRACKED_MAX && !self.routes.contains_key(&shape) {
            let oldest = self.routes.iter().min_by_key(|(_, suspect)| suspect.trial_at);
            if let Some((&oldest, _)) = oldest {
                self.routes.remove(&oldest);
            }
        }
        let was_unavailable = status == Some(StatusCode::SERVICE_UNAVAILABLE.as_u16())
            || self.routes.get(&shape).is_some_and(|suspect| suspect.was_unavailable);
        let trial_at = Instant::now() + TRIAL_INTERVAL;
        self.routes.insert(shape, Suspect { was_unavailable, trial_at });
    }

    /// A request that was sent before the suspicion arose does not end it.
    pub(super) fn succeeded(&mut self, shape: u64, was_suspect: bool) {
        self.succeeded_at = Some(Instant::now());
        if was_suspect {
            self.routes.remove(&shape);
        }
    }

    /// Whether a key may be sent although its route seems down. It then counts as the trial.
    fn begins_trial(&mut self, shape: u64) -> bool {
        let Some(suspect) = self.routes.get_mut(&shape) else { return true };
        let now = Instant::now();
        let is_due = suspect.trial_at <= now;
        if is_due {
            suspect.trial_at = now + TRIAL_INTERVAL;
        }
        is_due
    }
}

/// The request that shows whether the handler of `target` is unavailable.
pub(crate) fn outage_probe(target: &Uri, headers: &HeaderMap) -> Request<Body> {
    let mut probe = Request::new(Body::empty());
    *probe.method_mut() = Method::OPTIONS;
    *probe.uri_mut() = target.path().parse().unwrap_or_default();
    for name in SITE_HEADERS {
        if let Some(value) = headers.get(name) {
            probe.headers_mut().insert(name, value.clone());
        }
    }
    probe.headers_mut().insert(USER_AGENT, HeaderValue::from_static("oncegate-outage-probe"));
    probe
}

impl Upstream {
    /// Whether to refuse a new key on a suspect route. If not, this handle prefers the replica that
    /// has answered `probe`.
    pub(crate) async fn refuses_suspect(&mut self, probe: Request<Body>) -> bool {
        let shape = self.source.shape;
        let (was_unavailable, succeeded_at) = self.failures.with_suspects(|suspects| {
            let was_unavailable = suspects.routes.get(&shape).is_some_and(|it| it.was_unavailable);
            (was_unavailable, suspects.succeeded_at)
        });
        let is_down = self.fails_checks_since(succeeded_at)
            || (was_unavailable && self.is_unavailable(probe).await);

        let is_refused = is_down && !self.failures.with_suspects(|it| it.begins_trial(shape));
        self.failures.count_refusal(is_refused);
        is_refused
    }

    /// Whether every replica fails its health checks, and began to do so after `succeeded_at`.
    fn fails_checks_since(&self, succeeded_at: Option<Instant>) -> bool {
        let is_recent = |outage| succeeded_at.is_none_or(|at| at.elapsed() >= outage);
        self.replicas.iter().all(|replica| replica.health.outage().is_some_and(is_recent))
    }

    /// Whether `probe` gets 503. The request itself needs the rest of its lease's time to connect.
    async fn is_unavailable(&mut self, probe: Request<Body>) -> bool {
        let deadline = Instant::now() + self.accept_wait / 2;
        let Ok(Ok(connection)) = timeout_at(deadline, self.connection()).await else {
            return false;
        };
        self.avoid(&connection);
        self.stay();
        let Ok(Ok(response)) = timeout_at(deadline, connection.send(self, probe, None)).await
        else {
            return false;
        };

        // Only a response that is read to its end leaves its connection in the pool.
        let (head, mut body) = response.into_parts();
        while let Ok(Some(Ok(_))) = timeout_at(deadline, body.frame()).await
            && Instant::now() < deadline
        {}
        head.status == StatusCode::SERVICE_UNAVAILABLE
    }
}
