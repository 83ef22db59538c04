//! The health, failed requests and load of one replica, which determine its rank in load balancing.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::{Clock, SystemClock};
use tokio::time::Instant;

use super::checks::CheckRun;
use super::source::{Protection, Source};
use super::streak::{Failure, Limits, Streaks};
use crate::telemetry::metrics::gateway::{
    BACKUP_ROLE, ORDINARY_ROLE, UPSTREAM_AVAILABLE, UPSTREAM_EJECTIONS, UPSTREAM_HEALTHY,
    UPSTREAM_SEEN_DOWN,
};

/// How long a failed replica is avoided at first.
const BACKOFF: Duration = Duration::from_secs(1);

/// How often the backoff doubles for failures that delay or lose a request.
const DOUBLINGS_MAX: u32 = 4;

/// How long a replica is avoided after it closes an idle connection. Servers do that at shutdown,
/// just before they reset the connections in their accept queue.
const CLOSE_BACKOFF: Duration = Duration::from_millis(250);

/// How often a request bypasses the pool. A draining server may keep serving busy connections
/// until it is killed; only a new connection shows that it has stopped listening.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// For how long after its start a successful request shows that the replica is up.
const KNOWN_UP_FOR: Duration = Duration::from_secs(5);

/// An ejected replica is only avoided, so a guess at which paths share a handler does no harm.
const ROUTE_EJECTION: Limits = Limits {
    failures: 5,
    duration: Duration::ZERO,
    trial_interval: |_| Duration::from_secs(10),
    route: |source| source.shape,
};

const OVERALL_EJECTION: Limits = Limits { route: |source| source.operation, ..ROUTE_EJECTION };

pub(super) struct Health {
    service: String,
    replica: String,
    is_backup: bool,
    state: Mutex<State>,
}

/// What the latest attempt to connect has shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Connects,
    Refuses,
    Silent,
}

struct State {
    fails_checks: bool,
    checks: CheckRun,
    reach: Reach,
    /// When the first of the current run of timed-out health checks began.
    silent_since: Option<Instant>,
    /// Consecutive failures. Concurrent requests that fail count as one.
    failures: u32,
    failed_at: Instant,
    avoid_until: Instant,
    known_up_until: Instant,
    reconnected_at: Instant,
    in_flight: usize,
    used_at: Instant,
    /// The server errors of unprotected requests, and the failures of protected ones.
    streaks: [Streaks; 2],
}

/// A request that counts toward a replica's load until it is dropped.
pub(super) struct InFlight {
    health: Arc<Health>,
    started: Instant,
    /// Whether the request should verify the replica with a new connection.
    pub(super) reconnect: bool,
}

impl State {
    fn is_healthy(&self) -> bool {
        !self.fails_checks && self.failures == 0
    }

    /// Unlike [`Self::is_healthy`], this ignores what happened to requests that were sent.
    fn is_available(&self) -> bool {
        !self.fails_checks && self.reach == Reach::Connects
    }

    fn streaks(&mut self, protection: Protection) -> &mut Streaks {
        &mut self.streaks[usize::from(protection != Protection::Unprotected)]
    }
}

impl Health {
    pub(super) fn new(service: String, replica: String, is_backup: bool) -> Arc<Self> {
        let now = Instant::now();
        let state = Mutex::new(State {
            fails_checks: false,
            checks: CheckRun::default(),
            reach: Reach::Connects,
            silent_since: None,
            failures: 0,
            failed_at: now,
            avoid_until: now,
            known_up_until: now,
            reconnected_at: now,
            in_flight: 0,
            used_at: now,
            streaks: [(); 2].map(|()| Streaks::new(&ROUTE_EJECTION, &OVERALL_EJECTION)),
        });
        let health = Arc::new(Self { service, replica, is_backup, state });
        health.publish(true);
        health.publish_availability(true);
        metrics::counter!(UPSTREAM_EJECTIONS, &health.labels()).increment(0);
        metrics::gauge!(UPSTREAM_SEEN_DOWN, &health.labels()).increment(0);
        health
    }

    /// Sorts healthy replicas first, then the least loaded, then the least recently used.
    pub(super) fn rank(&self) -> (bool, bool, usize, Instant) {
        let state = self.state();
        (state.fails_checks, Instant::now() < state.avoid_until, state.in_flight, state.used_at)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.state().is_healthy()
    }

    /// Whether a request should try the other kind of replica first. One that only refuses
    /// connections is not down in this sense, because trying it costs nothing.
    pub(super) fn is_down(&self) -> bool {
        let state = self.state();
        state.fails_checks || (state.reach == Reach::Silent && Instant::now() < state.avoid_until)
    }

    /// The age of its latest health check, if it has passed them all for some time.
    pub(super) fn steady_pass(&self) -> Option<Duration> {
        self.state().checks.steady_pass()
    }

    /// For how long its health checks have failed, once that is their verdict.
    pub(super) fn outage(&self) -> Option<Duration> {
        let state = self.state();
        state.checks.outage().filter(|_| state.fails_checks)
    }

    /// Whether the replica has responded lately, and has not failed since.
    pub(super) fn is_known_up(&self) -> bool {
        let state = self.state();
        state.failures == 0 && Instant::now() < state.known_up_until
    }

    /// Whether the replica is healthy, and nothing suggests that it would fail this request.
    pub(super) fn would_serve(&self, source: Source, protection: Protection) -> bool {
        let mut state = self.state();
        state.is_healthy() && !state.streaks(protection).is_failing(source)
    }

    pub(super) fn is_ejected(&self, source: Source, protection: Protection) -> bool {
        self.state().streaks(protection).next_trial(source).is_some()
    }

    /// Makes a request the trial of an ejected replica, if one is due.
    pub(super) fn begin_trial(&self, source: Source, protection: Protection) {
        self.state().streaks(protection).begin_trial(source);
    }

    pub(super) fn request_succeeded(&self, source: Source, protection: Protection) {
        self.state().streaks(protection).succeeded(source, true);
    }

    /// Counts a failed request. It can eject the replica only if another `would_serve` it.
    pub(super) fn request_failed(&self, source: Source, protection: Protection, is_outlier: bool) {
        if self.state().streaks(protection).failed(source, Failure::Error, is_outlier) {
            let Self { service, replica, .. } = self;
            tracing::warn!(service, replica, "upstream keeps failing; ejected");
            metrics::counter!(UPSTREAM_EJECTIONS, &self.labels()).increment(1);
        }
    }

    pub(super) fn begin(self: &Arc<Self>) -> InFlight {
        let (mut state, now) = (self.state(), Instant::now());
        state.in_flight += 1;
        state.used_at = now;
        if state.failures > 0 {
            // This request is the trial; the others keep avoiding the replica.
            state.avoid_until = state.avoid_until.max(now + BACKOFF);
        }
        let reconnect = state.failures > 0 || now >= state.reconnected_at + RECONNECT_INTERVAL;
        if reconnect {
            state.reconnected_at = now;
        }
        InFlight { health: Arc::clone(self), started: now, reconnect }
    }

    /// Records that the replica closed a connection on which nothing was pending.
    pub(super) fn closed_idle(&self) {
        let mut state = self.state();
        state.avoid_until = state.avoid_until.max(Instant::now() + CLOSE_BACKOFF);
    }

    /// Records a refused connection. Trying again costs nothing, so the backoff does not grow.
    pub(super) fn refused(&self) {
        let now = Instant::now();
        self.update(&"connection refused", |state| {
            (state.failures, state.failed_at, state.avoid_until) = (1, now, now + BACKOFF);
        });
    }

    /// Records the failure of a request that began at `started`.
    pub(super) fn failed(&self, started: Instant, reason: &dyn Display) {
        self.update(reason, |state| {
            if started >= state.failed_at {
                state.failed_at = Instant::now();
                state.avoid_until = state.failed_at + BACKOFF * (1 << state.failures);
                state.failures = DOUBLINGS_MAX.min(state.failures + 1);
            }
        });
    }

    /// Records the verdict of the active health check.
    pub(super) fn checked(&self, passed: bool, reason: &dyn Display) {
        self.update(reason, |state| state.fails_checks = !passed);
    }

    /// Records the result of one health check, which has used a new connection.
    pub(super) fn note_check(&self, started: Instant, has_passed: bool) {
        self.update(&"health check passed", |state| {
            state.checks.add(started, has_passed);
            // No request may come to show this, if the traffic has moved elsewhere.
            if has_passed && state.reach != Reach::Connects && started > state.failed_at {
                state.reach = Reach::Connects;
                state.failures = 0;
                state.avoid_until = started;
            }
        });
    }

    pub(super) fn note_reach(&self, reach: Reach) {
        self.update(&"connection attempt", |state| state.reach = reach);
    }

    /// Records when the latest health check began, if it timed out.
    pub(super) fn note_silence(&self, since: Option<Instant>) {
        let mut state = self.state();
        state.silent_since = since.map(|since| state.silent_since.unwrap_or(since));
    }

    /// Whether the replica fails its health checks, and they have all timed out for `duration`.
    pub(super) fn is_silent_for(&self, duration: Duration) -> bool {
        let state = self.state();
        state.fails_checks && state.silent_since.is_some_and(|it| it.elapsed() >= duration)
    }

    fn labels(&self) -> [(&'static str, String); 2] {
        [("service", self.service.clone()), ("replica", self.replica.clone())]
    }

    fn update(&self, reason: &dyn Display, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        let was_healthy = state.is_healthy();
        let was_available = state.is_available();
        change(&mut state);
        if state.is_available() != was_available {
            self.publish_availability(!was_available);
        }
        if !state.is_healthy() || !state.is_available() {
            let now = SystemClock.wall().as_millis() as f64 / 1000.0;
            metrics::gauge!(UPSTREAM_SEEN_DOWN, &self.labels()).set(now);
        }

        let Self { service, replica, .. } = self;
        match (was_healthy, state.is_healthy()) {
            (true, false) => tracing::warn!(service, replica, %reason, "upstream is unhealthy"),
            (false, true) => tracing::info!(service, replica, %reason, "upstream is healthy"),
            _ => return,
        }
        self.publish(state.is_healthy());
    }

    fn publish(&self, healthy: bool) {
        metrics::gauge!(UPSTREAM_HEALTHY, &self.labels()).set(u8::from(healthy));
    }

    fn publish_availability(&self, is_available: bool) {
        let role = if self.is_backup { BACKUP_ROLE } else { ORDINARY_ROLE };
        let [service, replica] = self.labels();
        let labels = [service, replica, ("role", role.to_owned())];
        metrics::gauge!(UPSTREAM_AVAILABLE, &labels).set(u8::from(is_available));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InFlight {
    pub(super) fn succeeded(&self) {
        self.health.update(&"response received", |state| {
            state.known_up_until = state.known_up_until.max(self.started + KNOWN_UP_FOR);
            // A draining replica still responds to the requests that it accepted earlier.
            if state.failures > 0 && self.started > state.failed_at {
                (state.failures, state.avoid_until) = (0, self.started);
            }
        });
    }

    pub(super) fn failed(&self, reason: &dyn Display) {
        self.health.failed(self.started, reason);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.health.state().in_flight -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backoff_grows_until_a_trial_request_succeeds() {
        let health = Health::new(String::new(), String::new(), false);
        let is_avoided = || health.rank().1;
        let tick = Duration::from_millis(1);
        for seconds in [1, 2, 4, 8, 16, 16] {
            let [first, second, third] = [(); 3].map(|()| health.begin());
            advance(tick).await;
            first.failed(&"reset");
            second.failed(&"reset");
            third.succeeded();
            advance(Duration::from_secs(seconds) - tick).await;
            assert!(is_avoided(), "{seconds}");
            advance(tick).await;
            assert!(!is_avoided(), "{seconds}");
        }
        let trial = health.begin();
        assert!(trial.reconnect && is_avoided());
        trial.succeeded();
        assert!(health.is_healthy() && !is_avoided());
    }
}
