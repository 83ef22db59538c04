//! Per-tenant rate limits, applied before any record is read or written.
//!
//! Uses the generic cell rate algorithm. Each gateway and claims API counts locally, so rejections
//! need no replication and three gateways admit up to three times the configured rate.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};
use protocol::Millis;
use quick_cache::sync::Cache;

use crate::config::{Policy, RateLimit};
use crate::problem::{Code, Problem};
use crate::store::BootClock;

type Limiter = RateLimiter<NotKeyed, InMemoryState, Boot, NoOpMiddleware<Duration>>;

/// Beyond this many unlisted tenants, the least active ones start again with a full burst.
const UNLISTED_MAX: usize = 65_536;

/// One limiter per tenant.
pub(crate) struct RateLimits {
    clock: Boot,
    /// Empty if rate limiting is disabled.
    tenants: HashMap<String, Limiter>,
    /// The limiters of tenants that the policy does not list.
    others: Option<(RateLimit, Cache<String, Arc<Limiter>>)>,
}

impl RateLimits {
    /// Creates limiters with their full burst available.
    pub(crate) fn new(policy: &Policy, clock: BootClock) -> Self {
        let clock = Boot(clock);
        let tenants = match policy.rate_limit {
            None => HashMap::new(),
            Some(limit) => {
                policy.tenants.iter().map(|it| (it.name.clone(), limiter(limit, &clock))).collect()
            }
        };
        Self {
            tenants,
            others: policy.rate_limit.map(|limit| (limit, Cache::new(UNLISTED_MAX))),
            clock,
        }
    }

    /// Whether rate limiting is enabled.
    pub(crate) fn limits(&self) -> bool {
        self.others.is_some()
    }

    /// Counts a request against the tenant's limit.
    ///
    /// # Errors
    ///
    /// `rate-limited`, with the retry delay. Rejected requests are not counted.
    pub(crate) fn admit(&self, tenant: &str) -> Result<(), Problem> {
        let Some((limit, others)) = &self.others else { return Ok(()) };
        let checked = match self.tenants.get(tenant) {
            Some(listed) => listed.check(),
            None => {
                let create = || Ok::<_, Infallible>(Arc::new(limiter(*limit, &self.clock)));
                let Ok(unlisted) = others.get_or_insert_with(tenant, create);
                unlisted.check()
            }
        };
        checked.map_err(|refused| {
            let wait = refused.wait_time_from(self.clock.now());
            let wait = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
            Problem::new(Code::RateLimited, "the tenant exceeded its rate limit; retry later")
                .retry_after(Millis::new(wait))
        })
    }
}

fn limiter(limit: RateLimit, clock: &Boot) -> Limiter {
    let quota = Quota::per_second(limit.per_second).allow_burst(limit.burst);
    RateLimiter::direct_with_clock(quota, clock.clone())
}

impl fmt::Debug for RateLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimits").field("tenants", &self.tenants.len()).finish_non_exhaustive()
    }
}

/// Adapts the boot clock for the limiter.
#[derive(Clone)]
struct Boot(BootClock);

impl Clock for Boot {
    type Instant = Duration;

    fn now(&self) -> Duration {
        (self.0)()
    }
}

impl fmt::Debug for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Boot")
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicU64, Ordering};

    use axum::response::IntoResponse;
    use http::header::RETRY_AFTER;

    use super::*;

    fn limits(text: &str) -> (RateLimits, Arc<AtomicU64>) {
        let text = format!(
            "{text}\n[[tenant]]\nname = \"a\"\ncredentials = []\n\
             [[tenant]]\nname = \"b\"\ncredentials = []\n"
        );
        let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
        let now = Arc::new(AtomicU64::new(1000));
        let read = Arc::clone(&now);
        let clock: BootClock = Arc::new(move || Duration::from_millis(read.load(Ordering::SeqCst)));
        (RateLimits::new(&policy, clock), now)
    }

    fn passed(limits: &RateLimits, tenant: &str, tries: usize) -> usize {
        (0..tries).filter(|_| limits.admit(tenant).is_ok()).count()
    }

    #[test]
    fn a_burst_passes_at_once_and_then_the_rate() {
        let (limits, now) = limits("rate_limit = { per_second = 10, burst = 20 }");
        assert_eq!(passed(&limits, "a", 50), 20);
        now.fetch_add(100, Ordering::SeqCst);
        assert_eq!(passed(&limits, "a", 50), 1);
        now.fetch_add(1000, Ordering::SeqCst);
        assert_eq!(passed(&limits, "a", 50), 10);
        now.fetch_add(1_000_000, Ordering::SeqCst);
        assert_eq!(passed(&limits, "a", 50), 20, "no more than a burst is saved up");
    }

    #[test]
    fn tenants_do_not_use_up_each_others_limits() {
        let (limits, _now) = limits("rate_limit = { per_second = 1, burst = 3 }");
        assert_eq!(passed(&limits, "a", 10), 3);
        assert_eq!(passed(&limits, "b", 10), 3);
        assert_eq!(passed(&limits, "not listed", 10), 3);
        assert_eq!(passed(&limits, "not listed either", 10), 3);
    }

    #[test]
    fn a_refusal_says_when_to_come_back() {
        let (limits, now) = limits("rate_limit = { per_second = 1, burst = 1 }");
        assert_eq!(passed(&limits, "a", 1), 1);
        now.fetch_add(300, Ordering::SeqCst);
        let refused = limits.admit("a").unwrap_err();
        assert_eq!(refused.code(), Code::RateLimited);
        let response = refused.into_response();
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        now.fetch_add(700, Ordering::SeqCst);
        assert!(limits.admit("a").is_ok());
    }

    #[test]
    fn without_the_setting_nothing_is_limited() {
        let (limits, _now) = limits("");
        assert!(!limits.limits());
        assert_eq!(passed(&limits, "a", 1000), 1000);
    }
}
