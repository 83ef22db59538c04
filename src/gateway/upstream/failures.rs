//! Reacts to the failed requests of a route: ejects a replica that fails while another does not,
//! and refuses new keys while all fail. A success on that route ends either state.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{Counter, counter};
use protocol::policy::Effect;

use super::replica::Replica;
use super::source::{Protection, Source};
use super::streak::{Limits, Streaks};
use super::{Connection, Upstream};
use crate::telemetry::metrics::gateway::UPSTREAM_REFUSED_KEYS;

/// The duration excludes the requests that one crash fails together.
const ROUTE_OUTAGE: Limits = Limits {
    failures: 10,
    duration: Duration::from_secs(1),
    trial_interval: Duration::from_secs(1),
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
}

impl Failures {
    pub(super) fn new(service: &str) -> Self {
        let outages = Streaks::new(&ROUTE_OUTAGE, &SERVICE_OUTAGE);
        Self {
            service: service.to_owned(),
            refused_keys: counter!(UPSTREAM_REFUSED_KEYS, "service" => service.to_owned()),
            state: Mutex::new(State { outages, trusted: VecDeque::new() }),
        }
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
    }

    fn admits_new_key(&self) -> bool {
        let State { outages, trusted } = &mut *self.failures.state();
        let admits = self.protection != Protection::Keyed
            || trusted.contains(&trust_key(self.source))
            || outages.admit(self.source);
        self.failures.refused_keys.increment(u64::from(!admits));
        admits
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

        let State { outages, trusted } = &mut *self.failures.state();
        outages.succeeded(self.source);
        if !trusted.contains(&trust_key(self.source)) {
            trusted.truncate(TRUSTED_MAX - 1);
            trusted.push_front(trust_key(self.source));
        }
    }

    fn failed(&self, replica: &Replica, effect: Effect) {
        let mut others = self.peers_of(replica).filter(|other| other.index != replica.index);
        let is_outlier = others.any(|other| other.health.would_serve(self.source, self.protection));
        replica.health.request_failed(self.source, self.protection, is_outlier);
        if self.protection != Protection::Keyed || effect == Effect::Release {
            return;
        }

        let State { outages, trusted } = &mut *self.failures.state();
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
            Some(replica) if status >= 500 => self.upstream.failed(&replica, effect),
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
            self.upstream.failed(replica, Effect::Unknown);
        }
    }
}

#[cfg(test)]
mod tests;
