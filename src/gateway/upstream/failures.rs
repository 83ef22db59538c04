//! Reacts to the failed requests of a route: ejects a replica that fails while another does not,
//! and refuses new keys while all fail. A success on that route ends either state.
//!
//! Each trial of a failing route may block a key, so trials become rarer as its outage lasts. An
//! outage that [shows without a key](super::outage) needs almost none.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use http::Request;
use metrics::{Counter, counter};
use protocol::policy::Effect;
use tokio::time::Instant;

use super::replica::Replica;
use super::source::{Protection, Source};
use super::streak::{Failure, Limits, Streaks};
use super::{Connection, Upstream};
use crate::telemetry::metrics::gateway::UPSTREAM_REFUSED_KEYS;

const SECOND: Duration = Duration::from_secs(1);

/// The duration excludes the requests that one crash fails together. Trials are up to 15 seconds
/// apart, or a tenth of a long outage, which is also how late its end can be noticed.
const ROUTE_OUTAGE: Limits = Limits {
    failures: 8,
    duration: Duration::from_secs(1),
    trial_interval: |age| (age * 3 / 2).min(SECOND * 15).max(age / 10).clamp(SECOND, SECOND * 60),
    route: |source| source.route,
};

/// This also refuses paths that have not failed themselves, so it takes more evidence.
const SERVICE_OUTAGE: Limits = Limits {
    failures: 30,
    duration: Duration::from_secs(3),
    route: |source| source.shape,
    ..ROUTE_OUTAGE
};

/// Each of these callers can lose one more key in an outage.
const TRUSTED_MAX: usize = 8;

pub(super) struct Failures {
    service: String,
    refused_keys: Counter,
    state: Mutex<State>,
}

struct State {
    outages: Streaks,
    /// Recent callers and shapes of paths whose last request succeeded. They are not refused, so a
    /// client that fails under many credentials cannot pass for an outage.
    trusted: VecDeque<(u64, u64)>,
    /// When a protected request last succeeded. Checks that failed before that are not believed.
    succeeded_at: Option<Instant>,
    /// Whether a request has succeeded although the probe got 503, as behind a proxy that has no
    /// route for `/`. The probe is then not believed until it passes.
    is_probe_wrong: bool,
}

impl Failures {
    pub(super) fn new(service: &str) -> Self {
        let outages = Streaks::new(&ROUTE_OUTAGE, &SERVICE_OUTAGE);
        Self {
            service: service.to_owned(),
            refused_keys: counter!(UPSTREAM_REFUSED_KEYS, "service" => service.to_owned()),
            state: Mutex::new(State {
                outages,
                trusted: VecDeque::new(),
                succeeded_at: None,
                is_probe_wrong: false,
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Upstream {
    /// Notes that this handle's request has a new key. Returns whether it needs [`Self::admit`].
    pub(crate) fn note_new_key(&mut self) -> bool {
        let outages = &self.failures.state().outages;
        self.follows_failure = outages.widest_failure(self.source).is_some();
        self.has_failed_probe = self.follows_failure.then(Arc::default);
        self.protection == Protection::Keyed
            && (self.follows_failure || outages.is_failing(self.source))
    }

    /// Decides whether a new key is sent although requests have failed.
    ///
    /// # Errors
    ///
    /// With the time after which a retry may be sent.
    pub(crate) async fn admit(&mut self, probe: Option<Request<Body>>) -> Result<(), Duration> {
        let (failure, succeeded_at) = {
            let state = self.failures.state();
            (state.outages.widest_failure(self.source), state.succeeded_at)
        };
        let is_down = match (failure, probe) {
            (None | Some(Failure::Rejection | Failure::Limit), _) => false,
            _ if self.fails_checks_since(succeeded_at) => true,
            (Some(Failure::Unavailable), Some(probe)) => {
                let is_unavailable = self.is_unavailable(probe).await;
                self.has_failed_probe.iter().for_each(|flag| flag.store(is_unavailable, Relaxed));
                let mut state = self.failures.state();
                state.is_probe_wrong &= is_unavailable;
                is_unavailable && !state.is_probe_wrong
            }
            _ => false,
        };
        self.admit_as_trial(is_down)
    }

    fn admit_as_trial(&self, is_down: bool) -> Result<(), Duration> {
        let State { outages, trusted, .. } = &mut *self.failures.state();
        outages.observe(self.source, is_down);
        if !is_down && trusted.contains(&trust_key(self.source)) {
            return Ok(());
        }
        let Some(trial_at) = outages.next_trial(self.source) else {
            outages.begin_trial(self.source);
            return Ok(());
        };

        self.failures.refused_keys.increment(1);
        // While the API is down, any retry may be the one that finds it up again.
        Err(if is_down { SECOND } else { trial_at - Instant::now() })
    }

    /// Prepares this handle and its clones for [`Self::note_timeout`].
    pub(crate) fn expect_late_response(&mut self) {
        self.has_timed_out = Some(Arc::default());
    }

    /// Counts a request that has timed out, although its response is still awaited. The end of
    /// that wait is not counted again, because the route may have recovered by then.
    pub(crate) fn note_timeout(&self) {
        self.lost_key(Failure::Error);
        self.has_timed_out.iter().for_each(|flag| flag.store(true, Relaxed));
    }

    fn is_counted(&self) -> bool {
        self.has_timed_out.as_ref().is_some_and(|flag| flag.load(Relaxed))
    }

    /// Begins to track the request that is about to be sent on `connection`.
    pub(crate) fn report(&self, connection: &Connection) -> Report<'_> {
        Report { upstream: self, replica: Some(Arc::clone(&connection.replica)) }
    }

    pub(super) fn is_ejected(&self, replica: &Replica) -> bool {
        replica.health.is_ejected(self.source, self.protection)
    }

    fn succeeded(&self, replica: &Replica) {
        replica.health.request_succeeded(self.source, self.protection);
        if self.protection == Protection::Unprotected {
            return;
        }

        let State { outages, trusted, succeeded_at, is_probe_wrong } = &mut *self.failures.state();
        *is_probe_wrong |= self.has_failed_probe.as_ref().is_some_and(|flag| flag.load(Relaxed));
        outages.succeeded(self.source, self.follows_failure);
        *succeeded_at = Some(Instant::now());
        if !trusted.contains(&trust_key(self.source)) {
            trusted.truncate(TRUSTED_MAX - 1);
            trusted.push_front(trust_key(self.source));
        }
    }

    fn failed(&self, replica: &Replica, failure: Failure, effect: Effect) {
        if failure <= Failure::Limit {
            replica.health.request_succeeded(self.source, self.protection);
        } else {
            let mut others = self.peers_of(replica).filter(|other| other.index != replica.index);
            let is_outlier =
                others.any(|other| other.health.would_serve(self.source, self.protection));
            replica.health.request_failed(self.source, self.protection, is_outlier);
        }
        if self.protection == Protection::Keyed && effect != Effect::Release && !self.is_counted() {
            self.lost_key(failure);
        }
    }

    fn lost_key(&self, failure: Failure) {
        let State { outages, trusted, .. } = &mut *self.failures.state();
        trusted.retain(|key| *key != trust_key(self.source));
        if outages.failed(self.source, failure, true) {
            let service = &self.failures.service;
            tracing::warn!(service, "service keeps failing; refusing new keys");
        }
    }
}

fn trust_key(source: Source) -> (u64, u64) {
    (source.identity, source.shape)
}

/// The pending result of a request. If it is dropped, a protected request was lost or timed out,
/// whereas the client of an unprotected one may have left.
pub(crate) struct Report<'a> {
    upstream: &'a Upstream,
    replica: Option<Arc<Replica>>,
}

impl Report<'_> {
    pub(crate) fn responded(mut self, status: u16, effect: Effect) {
        let Some(replica) = self.replica.take() else { return };
        let failure = match status {
            503 => Failure::Unavailable,
            500.. => Failure::Error,
            429 if effect == Effect::Unknown => Failure::Limit,
            400.. if effect == Effect::Unknown => Failure::Rejection,
            _ => return self.upstream.succeeded(&replica),
        };
        self.upstream.failed(&replica, failure, effect);
    }

    pub(crate) fn unsent(mut self) {
        self.replica = None;
    }
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        if let Some(replica) = &self.replica
            && self.upstream.protection != Protection::Unprotected
        {
            self.upstream.failed(replica, Failure::Error, Effect::Unknown);
        }
    }
}

#[cfg(test)]
mod tests;
