//! Limits and paces a gateway's executions, so that it keeps serving requests under overload.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::metrics::InFlight;
use crate::net::fair_share::FairShares;
use crate::problem::Problem;
use crate::telemetry::metrics::process::executions_exhausted;

/// Maximum concurrent executions; body memory is limited separately. During a long shard outage,
/// outcomes waiting to commit can fill this limit, but new claims would fail then anyway.
pub(super) const EXECUTIONS_MAX: u32 = 2048;

/// Executions are paced while more than this many are in flight.
const UNPACED_MAX: usize = 256;

/// How many paced executions start in one pass over the runtime's ready tasks.
const STARTS_PER_PASS: usize = 128;

/// How many refusals are sent in one pass. A refusal costs about a quarter of an execution, so
/// without this bound, enough excess requests would leave no CPU for the admitted ones.
const REFUSALS_PER_PASS: usize = 64;

/// How long a refusal waits for its turn at most.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long the gateway counts as overloaded after a refusal.
const OVERLOADED_FOR: Duration = Duration::from_millis(300);

/// Delays a refusal while tenants share the gateway. Clients that retry at once would otherwise
/// take the CPU from the other tenants.
const SHARED_REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// How long the gateway counts as shared after requests of two tenants.
const SHARED_FOR: Duration = Duration::from_secs(10);

pub(super) struct ExecutionSlots {
    pub(super) free: Arc<Semaphore>,
    shares: FairShares,
    starts: Semaphore,
    refusals: Semaphore,
    recent: Mutex<RecentTenants>,
    refused_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct RecentTenants {
    last: Option<Arc<str>>,
    changed_at: Option<Instant>,
}

/// An error, and how long the client waits for it.
pub(super) struct Refusal {
    pub(super) problem: Problem,
    pub(super) delay: Duration,
}

impl ExecutionSlots {
    pub(super) fn new() -> Self {
        Self {
            free: Arc::new(Semaphore::new(EXECUTIONS_MAX as usize)),
            shares: FairShares::default(),
            starts: Semaphore::new(STARTS_PER_PASS),
            refusals: Semaphore::new(REFUSALS_PER_PASS),
            recent: Mutex::default(),
            refused_at: Mutex::default(),
        }
    }

    /// Takes a slot from the tenant's share, and waits for the execution's turn to start.
    ///
    /// When the CPU is saturated, new executions queue here instead of in the runtime. They then
    /// delay neither completions nor refusals, and their claims and leases have not begun to age.
    /// With CPU to spare, a turn takes microseconds, however slow the upstream or the cluster is.
    /// The queue absorbs bursts. Once it has overflowed, it would only add latency, so a request
    /// that cannot start in this pass is refused.
    pub(super) async fn acquire(&self, tenant: &Arc<str>) -> Result<InFlight, Refusal> {
        let changed_at = self.note(tenant);
        let refuse = |detail: &str| {
            executions_exhausted();
            *self.refused_at.lock().expect("no holder panics") = Some(Instant::now());
            let is_shared = changed_at.is_some_and(|at| at.elapsed() < SHARED_FOR);
            let delay = if is_shared { SHARED_REFUSAL_DELAY } else { Duration::ZERO };
            Refusal { problem: Problem::unavailable(detail), delay }
        };
        let permit = Arc::clone(&self.free).try_acquire_owned().map_err(|_| {
            refuse("too many executions in flight; nothing was executed, retry later")
        })?;
        let (mut share, free) = (self.shares.of(tenant), self.free.available_permits());
        if !share.try_grow(1, free) {
            return Err(refuse(
                "the tenant has too many executions in flight; nothing was executed, retry later",
            ));
        }
        // A tenant with few requests does not queue behind the flood of another.
        let is_paced =
            EXECUTIONS_MAX as usize - free > UNPACED_MAX && share.tenant_total() > STARTS_PER_PASS;
        if is_paced && self.starts.available_permits() == 0 && self.is_overloaded() {
            return Err(refuse("the gateway is overloaded; nothing was executed, retry later"));
        }
        let slot = InFlight::new(permit).charged_to(share);
        if is_paced {
            take_turn(&self.starts).await;
        }
        Ok(slot)
    }

    /// Waits until it is time to send a refusal.
    pub(super) async fn pace(&self, Refusal { problem, delay }: Refusal) -> Problem {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        timeout(REFUSAL_WAIT_MAX, take_turn(&self.refusals)).await.ok();
        problem
    }

    pub(super) fn is_overloaded(&self) -> bool {
        let refused_at = *self.refused_at.lock().expect("no holder panics");
        refused_at.is_some_and(|at| at.elapsed() < OVERLOADED_FOR)
    }

    /// Returns when a request last followed that of another tenant.
    fn note(&self, tenant: &Arc<str>) -> Option<Instant> {
        let mut recent = self.recent.lock().expect("no holder panics");
        if recent.last.as_ref() != Some(tenant) {
            recent.changed_at = recent.last.replace(Arc::clone(tenant)).map(|_| Instant::now());
        }
        recent.changed_at
    }
}

/// Lets as many callers through in each pass as `turns` has permits, in the order of arrival.
async fn take_turn(turns: &Semaphore) {
    let _turn = turns.acquire().await;
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    async fn fill(slots: &ExecutionSlots, tenant: &Arc<str>) -> (Vec<InFlight>, Refusal) {
        let mut held = Vec::new();
        loop {
            match slots.acquire(tenant).await {
                Ok(slot) => held.push(slot),
                Err(refusal) => return (held, refusal),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_is_delayed_only_while_another_tenant_is_active() {
        let (slots, busy) = (ExecutionSlots::new(), "busy".into());
        let (_held, refusal) = fill(&slots, &busy).await;
        assert_eq!(refusal.delay, Duration::ZERO);
        assert!(slots.acquire(&"other".into()).await.is_ok());
        assert_eq!(fill(&slots, &busy).await.1.delay, SHARED_REFUSAL_DELAY);
        tokio::time::advance(SHARED_FOR).await;
        assert_eq!(fill(&slots, &busy).await.1.delay, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn burst_queues_unless_the_gateway_has_just_overflowed() {
        let (slots, busy) = (ExecutionSlots::new(), "busy".into());
        let (mut held, _) = fill(&slots, &busy).await;
        held.truncate(UNPACED_MAX);
        let _turns = slots.starts.acquire_many(STARTS_PER_PASS as u32).await.unwrap();
        assert!(slots.acquire(&busy).now_or_never().unwrap().is_err());
        assert!(slots.acquire(&"other".into()).now_or_never().unwrap().is_ok());
        tokio::time::advance(OVERLOADED_FOR).await;
        assert!(slots.acquire(&busy).now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_is_sent_even_if_it_gets_no_turn() {
        let slots = ExecutionSlots::new();
        let (_held, refusal) = fill(&slots, &"busy".into()).await;
        let _turns = slots.refusals.acquire_many(REFUSALS_PER_PASS as u32).await.unwrap();
        assert!(timeout(2 * REFUSAL_WAIT_MAX, slots.pace(refusal)).await.is_ok());
    }

    #[tokio::test]
    async fn only_the_busy_tenant_queues_and_a_cancelled_request_frees_its_slot() {
        let (slots, busy) = (ExecutionSlots::new(), "busy".into());
        let (mut held, _) = fill(&slots, &busy).await;
        held.truncate(UNPACED_MAX);
        assert!(slots.acquire(&busy).now_or_never().is_none());
        assert!(slots.acquire(&"other".into()).now_or_never().unwrap().is_ok());
        assert_eq!(slots.free.available_permits(), EXECUTIONS_MAX as usize - UNPACED_MAX);
        assert_eq!(slots.starts.available_permits(), STARTS_PER_PASS);
    }
}
