//! Reacts to the failed requests of a route: ejects a replica that fails while another does not,
//! and refuses new keys while all fail. A success on that route ends either state.
//!
//! Each trial of a failing route may block a key, so trials become rarer as its outage lasts. An
//! outage that [shows without a key](super::suspects) needs almost none.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{Counter, counter};
use protocol::policy::Effect;

use super::replica::Replica;
use super::source::{Protection, Source};
use super::streak::{Limits, Streaks};
use super::suspects::Suspects;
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
    suspects: Suspects,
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
                suspects: Suspects::default(),
            }),
        }
    }

    pub(super) fn with_suspects<T>(&self, action: impl FnOnce(&mut Suspects) -> T) -> T {
        action(&mut self.state().suspects)
    }

    pub(super) fn count_refusal(&self, is_refused: bool) {
        self.refused_keys.increment(u64::from(is_refused));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Upstream {
    /// Decides whether a request that holds a grant is sent. Only a new key can be refused, and
    /// only after its claim, which shows that no earlier attempt has executed.
    pub(crate) fn admit(&mut self, is_new_key: bool) {
        self.is_refused = is_new_key && !self.admits_new_key();
        if is_new_key && self.protection == Protection::Keyed {
            self.is_suspect = self.failures.state().suspects.contains(self.source.shape);
        }
    }

    fn admits_new_key(&self) -> bool {
        let State { outages, trusted, .. } = &mut *self.failures.state();
        let admits = self.protection != Protection::Keyed
            || trusted.contains(&trust_key(self.source))
            || outages.admit(self.source);
        self.failures.count_refusal(!admits);
        admits
    }

    /// Prepares this handle and its clones for [`Self::note_timeout`].
    pub(crate) fn expect_late_response(&mut self) {
        self.has_timed_out = Some(Arc::default());
    }

    /// Counts a request that has timed out, although its response is still awaited. The end of
    /// that wait is not counted again, because the route may have recovered by then.
    pub(crate) fn note_timeout(&self) {
        self.note_blocked(None);
        self.lost_key();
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

        let State { outages, trusted, suspects } = &mut *self.failures.state();
        outages.succeeded(self.source);
        suspects.succeeded(self.source.shape, self.is_suspect);
        if !trusted.contains(&trust_key(self.source)) {
            trusted.truncate(TRUSTED_MAX - 1);
            trusted.push_front(trust_key(self.source));
        }
    }

    fn failed(&self, replica: &Replica, effect: Effect) {
        let mut others = self.peers_of(replica).filter(|other| other.index != replica.index);
        let is_outlier = others.any(|other| other.health.would_serve(self.source, self.protection));
        replica.health.request_failed(self.source, self.protection, is_outlier);
        if self.protection == Protection::Keyed && effect != Effect::Release && !self.is_counted() {
            self.lost_key();
        }
    }

    fn note_blocked(&self, status: Option<u16>) {
        if self.protection == Protection::Keyed && !self.is_counted() {
            self.failures.state().suspects.blocked(self.source.shape, status);
        }
    }

    fn lost_key(&self) {
        let State { outages, trusted, .. } = &mut *self.failures.state();
        trusted.retain(|key| *key != trust_key(self.source));
        if outages.failed(self.source, true) {
            let service = &self.failures.service;
            tracing::warn!(service, "service keeps failing; refusing new keys");
        }
    }
}

fn trust_key(source: Source) -> (u64, u64) {
    (source.caller, source.shape)
}

/// The pending result of a request. If it is dropped, a protected request was lost or timed out,
/// whereas the client of an unprotected one may have left.
pub(crate) struct Report<'a> {
    upstream: &'a Upstream,
    replica: Option<Arc<Replica>>,
}

impl Report<'_> {
    pub(crate) fn responded(mut self, status: u16, effect: Effect) {
        match self.replica.take() {
            Some(replica) if status >= 500 => {
                if effect == Effect::Unknown {
                    self.upstream.note_blocked(Some(status));
                }
                self.upstream.failed(&replica, effect);
            }
            Some(replica) => self.upstream.succeeded(&replica),
            None => {}
        }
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
            self.upstream.note_blocked(None);
            self.upstream.failed(replica, Effect::Unknown);
        }
    }
}

#[cfg(test)]
mod tests;
