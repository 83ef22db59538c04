//! Compares how long callers hold grants with the leases they request.
//!
//! A lease that expires during execution fails closed or allows a takeover. For callers that do not
//! renew, this measures the time from grant to completion, if this process handles both. The
//! durations of all completed grants determine `Retry-After`.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use protocol::{Millis, Token};

use crate::api::metrics;
use crate::config::Policy;
use crate::problem::Problem;
use crate::stats::latency::{self, LatencyLimit, LatencyTrackers, Timer};
use crate::store::BootClock;

/// The maximum number of tracked grants, about 150 bytes each. The oldest are evicted.
const WATCHED_MAX: usize = 20_000;

const LEASES: LatencyLimit = LatencyLimit {
    headroom_percent: 200,
    show: metrics::held,
    advice: "leases of callers that do not renew are shorter than twice their p99 execution time: \
        renew them or request longer leases",
};

/// Tracks this process's grants.
pub(in crate::api) struct LeaseStats {
    latencies: LatencyTrackers,
    watched: Mutex<TrackedLease>,
}

#[derive(Default)]
struct TrackedLease {
    by_token: HashMap<Token, Timer>,
    /// Oldest first; some have ended.
    order: VecDeque<Token>,
}

impl LeaseStats {
    pub(in crate::api) fn new(policy: &Policy, clock: &BootClock) -> Self {
        Self { latencies: LatencyTrackers::new(policy, clock, &LEASES), watched: Mutex::default() }
    }

    /// Starts timing a grant, unless it is already tracked.
    pub(super) fn granted(&self, token: Token, operation: &str, lease: Millis) {
        let Some(tracker) = self.latencies.of(operation) else { return };
        let mut watched = self.watched();
        if watched.by_token.contains_key(&token) {
            return;
        }
        if watched.order.len() >= WATCHED_MAX
            && let Some(oldest) = watched.order.pop_front()
        {
            watched.forget(&oldest);
        }
        watched.by_token.insert(token, tracker.begin(lease));
        watched.order.push_back(token);
    }

    /// Records the grant's duration.
    pub(super) fn completed(&self, token: &Token) {
        let timer = self.watched().by_token.remove(token);
        drop(timer);
    }

    /// Stops comparing a grant with its first lease.
    pub(super) fn renewed(&self, token: &Token) {
        if let Some(timer) = self.watched().by_token.get_mut(token) {
            timer.lift_limit();
        }
    }

    /// The response to a claim for a key that another attempt holds.
    pub(super) fn in_progress(&self, operation: &str, lease_left: Millis) -> Problem {
        latency::in_progress(self.latencies.of(operation).as_deref(), lease_left)
    }

    /// Stops tracking an abandoned grant.
    pub(super) fn forget(&self, token: &Token) {
        self.watched().forget(token);
    }

    fn watched(&self) -> std::sync::MutexGuard<'_, TrackedLease> {
        self.watched.lock().expect("lock poisoned")
    }
}

impl TrackedLease {
    fn forget(&mut self, token: &Token) {
        if let Some(timer) = self.by_token.remove(token) {
            timer.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    const LEASE: Millis = Millis::from_secs(10);

    fn lease_stats() -> (LeaseStats, Arc<AtomicU64>) {
        let time = Arc::new(AtomicU64::new(0));
        let read = Arc::clone(&time);
        let clock: BootClock = Arc::new(move || Duration::from_secs(read.load(Ordering::SeqCst)));
        let policy = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n";
        let (policy, _) = Policy::parse(Path::new("policy.toml"), policy).unwrap();
        (LeaseStats::new(&policy, &clock), time)
    }

    /// Whether leases are reported as too short after 100 grants are each held for `seconds`.
    fn is_tight(seconds: u64, ended: impl Fn(&LeaseStats, &Token)) -> bool {
        let (lease_stats, time) = lease_stats();
        let tokens: Vec<_> = (0..100_u128).map(|nth| Token::new(nth.to_be_bytes())).collect();
        tokens.iter().for_each(|token| lease_stats.granted(*token, "orders", LEASE));
        time.fetch_add(seconds, Ordering::SeqCst);
        // A retried claim does not restart the timer.
        tokens.iter().for_each(|token| lease_stats.granted(*token, "orders", LEASE));
        tokens.iter().for_each(|token| ended(&lease_stats, token));
        lease_stats.latencies.of("orders").unwrap().is_tight()
    }

    #[test]
    fn short_unrenewed_leases_are_detected_from_p99_latency() {
        assert!(is_tight(6, LeaseStats::completed));
        assert!(!is_tight(4, LeaseStats::completed));
        assert!(!is_tight(6, LeaseStats::forget));
    }

    #[test]
    fn renewed_grants_affect_retry_after_but_not_the_lease_warning() {
        assert!(!is_tight(6, |stats, token| {
            stats.renewed(token);
            stats.completed(token);
            let problem = stats.in_progress("orders", LEASE);
            let wait: u64 = problem.headers()["retry-after"].to_str().unwrap().parse().unwrap();
            assert!((3..=6).contains(&wait), "{wait}");
        }));
    }

    #[test]
    fn oldest_grants_are_evicted_first() {
        let (lease_stats, _) = lease_stats();
        for nth in 0..2 * WATCHED_MAX as u128 {
            lease_stats.granted(Token::new(nth.to_be_bytes()), "orders", LEASE);
        }
        let watched = lease_stats.watched();
        assert_eq!((watched.by_token.len(), watched.order.len()), (WATCHED_MAX, WATCHED_MAX));
    }
}
