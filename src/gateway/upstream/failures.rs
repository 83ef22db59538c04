//! Reacts to the failed requests of a service: ejects a replica that fails while another does not,
//! and refuses new keys while all fail. Any success ends either state.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{Counter, counter};
use protocol::policy::Effect;

use super::replica::Replica;
use super::streak::{Limits, Source, Streak};
use super::{Connection, Upstream};
use crate::telemetry::metrics::gateway::{UPSTREAM_EJECTIONS, UPSTREAM_REFUSED_KEYS};

const EJECTION: Limits =
    Limits { failures: 5, duration: Duration::ZERO, trial_interval: Duration::from_secs(10) };

/// The duration excludes the requests that one crash fails together.
const OUTAGE: Limits = Limits {
    failures: 10,
    duration: Duration::from_secs(1),
    trial_interval: Duration::from_secs(1),
};

/// Each of these sources can lose one more key in an outage.
const TRUSTED_MAX: usize = 8;

/// How the failures of a request count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// Counted apart: a replica may serve reads while its writes fail, and anybody can send them.
    Unprotected,
    Keyed,
    /// Never refused, because a failed attempt does not use up its key.
    Resumable,
}

pub(super) struct Failures {
    service: String,
    refused_keys: Counter,
    state: Mutex<State>,
}

struct State {
    /// The streak of each replica, for unprotected and for protected requests.
    replicas: [Vec<Option<Streak>>; 2],
    service: Option<Streak>,
    /// Recent sources whose last request succeeded. They are not refused, so a client that fails
    /// under many credentials cannot pass for an outage.
    trusted: VecDeque<Source>,
}

impl State {
    fn replicas(&mut self, protection: Protection) -> &mut [Option<Streak>] {
        &mut self.replicas[usize::from(protection != Protection::Unprotected)]
    }
}

impl Failures {
    pub(super) fn new(service: &str, replicas: usize) -> Self {
        let replicas = [(); 2].map(|()| (0..replicas).map(|_| None).collect());
        Self {
            service: service.to_owned(),
            refused_keys: counter!(UPSTREAM_REFUSED_KEYS, "service" => service.to_owned()),
            state: Mutex::new(State { replicas, service: None, trusted: VecDeque::new() }),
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
        let State { service, trusted, .. } = &mut *self.failures.state();
        let Some(streak) = service else { return true };
        let is_trusted = trusted.contains(&self.source);
        let admits =
            self.protection != Protection::Keyed || is_trusted || streak.admit(self.source);
        self.failures.refused_keys.increment(u64::from(!admits));
        admits
    }

    /// Begins to track the request that is about to be sent on `connection`.
    pub(crate) fn report(&self, connection: &Connection) -> Report<'_> {
        Report { upstream: self, replica: Some(Arc::clone(&connection.replica)) }
    }

    pub(super) fn is_ejected(&self, replica: &Replica) -> bool {
        let mut state = self.failures.state();
        let streak = &state.replicas(self.protection)[replica.index];
        streak.as_ref().is_some_and(|it| it.holds_back(self.source))
    }

    /// Makes this request the trial of an ejected replica, if one is due.
    pub(super) fn begin_trial(&self, replica: &Replica) {
        if let Some(streak) = &mut self.failures.state().replicas(self.protection)[replica.index] {
            streak.admit(self.source);
        }
    }

    fn succeeded(&self, replica: &Replica) {
        let mut state = self.failures.state();
        state.replicas(self.protection)[replica.index] = None;
        if self.protection != Protection::Unprotected {
            state.service = None;
            if !state.trusted.contains(&self.source) {
                state.trusted.truncate(TRUSTED_MAX - 1);
                state.trusted.push_front(self.source);
            }
        }
    }

    fn failed(&self, replica: &Replica, effect: Effect) {
        let (service, mut state) = (&self.failures.service, self.failures.state());
        let streaks = state.replicas(self.protection);
        let is_outlier = self.replicas.iter().any(|other| {
            other.index != replica.index
                && streaks[other.index].is_none()
                && other.health.is_healthy()
        });
        let streak = streaks[replica.index].get_or_insert_with(|| Streak::new(&EJECTION));
        if streak.add(self.source, is_outlier) {
            let labels = replica.health.labels();
            tracing::warn!(service, replica = labels[1].1, "upstream keeps failing; ejected");
            counter!(UPSTREAM_EJECTIONS, &labels).increment(1);
        }
        if self.protection == Protection::Keyed && effect != Effect::Release {
            state.trusted.retain(|source| *source != self.source);
            if state.service.get_or_insert_with(|| Streak::new(&OUTAGE)).add(self.source, true) {
                tracing::warn!(service, "service keeps failing; refusing new keys");
            }
        }
    }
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
