//! Limits and paces a gateway's executions, so that it keeps serving requests under overload.

use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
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
const STARTS_PER_PASS: usize = 32;

/// How many executions may be starting or waiting to start while the gateway is overloaded.
const OVERLOADED_QUEUE: usize = 2 * STARTS_PER_PASS;

/// How often an execution at the back of the queue checks whether the gateway is overloaded.
const QUEUE_CHECK: Duration = Duration::from_millis(100);

/// Each execution pays for this many immediate refusals. One costs about a fifth of an execution,
/// so without this bound, enough excess requests would leave no CPU for the admitted ones.
const REFUSALS_PER_START: usize = 3;

/// How many refusals may be unpaid before the next ones are held back.
const REFUSAL_BURST: usize = 2048;
const DEBT_MAX: usize = 2 * REFUSAL_BURST;

/// How many held refusals are sent in one pass.
const REFUSALS_PER_PASS: usize = 4;

/// How long a refusal is held at most.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long the gateway counts as overloaded after a refusal.
const OVERLOADED_FOR: Duration = Duration::from_millis(300);

/// Delays a refusal while tenants share the gateway. Clients that retry at once would otherwise
/// take the CPU from the other tenants.
const SHARED_REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// How long the gateway counts as shared after requests of two tenants.
const SHARED_FOR: Duration = Duration::from_secs(10);

const OVERLOADED: &str = "the gateway is overloaded; nothing was executed, retry later";

pub(super) struct ExecutionSlots {
    pub(super) free: Arc<Semaphore>,
    /// The executions that only settle an abandoned claim.
    settling: Arc<AtomicUsize>,
    shares: FairShares,
    /// The front of the queue for `starts`.
    places: Semaphore,
    starts: Semaphore,
    /// The refusals that executions have not paid for.
    debt: AtomicUsize,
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
            settling: Arc::default(),
            shares: FairShares::default(),
            places: Semaphore::new(OVERLOADED_QUEUE),
            starts: Semaphore::new(STARTS_PER_PASS),
            debt: AtomicUsize::new(0),
            refusals: Semaphore::new(REFUSALS_PER_PASS),
            recent: Mutex::default(),
            refused_at: Mutex::default(),
        }
    }

    /// Refuses a request that would only queue, before its body is buffered.
    ///
    /// The queue of [`Self::acquire`] absorbs bursts. Once it has overflowed, it would only add
    /// latency, so it is kept short.
    pub(super) fn shed(&self, tenant: &Arc<str>) -> Result<(), Refusal> {
        if self.places.available_permits() == 0 && self.is_overloaded() && self.is_paced(tenant) {
            return Err(self.refuse(OVERLOADED));
        }
        Ok(())
    }

    /// Takes a slot from the tenant's share, and waits for the execution's turn to start.
    ///
    /// When the CPU is saturated, new executions queue here instead of in the runtime. They then
    /// delay neither completions nor refusals, and their claims and leases have not begun to age.
    /// With CPU to spare, a turn takes microseconds, however slow the upstream or the cluster is.
    pub(super) async fn acquire(&self, tenant: &Arc<str>) -> Result<InFlight, Refusal> {
        self.note(tenant);
        let permit = Arc::clone(&self.free).try_acquire_owned().map_err(|_| {
            self.refuse("too many executions in flight; nothing was executed, retry later")
        })?;
        let mut share = self.shares.of(tenant);
        if !share.try_grow(1, self.free.available_permits()) {
            return Err(self.refuse(
                "the tenant has too many executions in flight; nothing was executed, retry later",
            ));
        }
        let slot = InFlight::new(permit, Arc::clone(&self.settling)).charged_to(share);
        if self.is_paced(tenant) {
            let _place = Box::pin(self.wait_for_place()).await?;
            take_turn(&self.starts).await;
        }
        let repay = |debt: usize| (debt > 0).then(|| debt.saturating_sub(REFUSALS_PER_START));
        self.debt.try_update(Relaxed, Relaxed, repay).ok();
        Ok(slot)
    }

    /// Waits for the front of the queue, unless the queue overflows first.
    ///
    /// A burst that fits is served whole. After an overflow, some requests must be refused anyway,
    /// and serving the long queue first would only make the admitted ones slow.
    async fn wait_for_place(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let mut place = pin!(self.places.acquire());
        loop {
            match timeout(QUEUE_CHECK, &mut place).await {
                Ok(Ok(place)) => return Ok(place),
                Err(_) if !self.is_overloaded() => {}
                _ => return Err(self.refuse(OVERLOADED)),
            }
        }
    }

    /// Waits until it is time to send a refusal.
    pub(super) async fn pace(&self, Refusal { problem, delay }: Refusal) -> Problem {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        if self.debt.update(Relaxed, Relaxed, |debt| DEBT_MAX.min(debt + 1)) >= REFUSAL_BURST {
            timeout(REFUSAL_WAIT_MAX, take_turn(&self.refusals)).await.ok();
        }
        problem
    }

    pub(super) fn in_flight(&self) -> usize {
        EXECUTIONS_MAX as usize - self.free.available_permits()
    }

    /// Whether every execution in flight only settles an abandoned claim.
    pub(super) fn are_all_settling(&self) -> bool {
        self.free.available_permits() + self.settling.load(Relaxed) >= EXECUTIONS_MAX as usize
    }

    pub(super) fn is_overloaded(&self) -> bool {
        let refused_at = *self.refused_at.lock().expect("no holder panics");
        refused_at.is_some_and(|at| at.elapsed() < OVERLOADED_FOR)
    }

    /// A tenant with few requests does not queue behind the flood of another.
    fn is_paced(&self, tenant: &Arc<str>) -> bool {
        self.in_flight() > UNPACED_MAX && self.shares.of(tenant).tenant_total() > UNPACED_MAX / 2
    }

    fn refuse(&self, detail: &str) -> Refusal {
        executions_exhausted();
        *self.refused_at.lock().expect("no holder panics") = Some(Instant::now());
        let changed_at = self.recent.lock().expect("no holder panics").changed_at;
        let is_shared = changed_at.is_some_and(|at| at.elapsed() < SHARED_FOR);
        let delay = if is_shared { SHARED_REFUSAL_DELAY } else { Duration::ZERO };
        Refusal { problem: Problem::unavailable(detail), delay }
    }

    /// Notes when a request follows that of another tenant.
    fn note(&self, tenant: &Arc<str>) {
        let mut recent = self.recent.lock().expect("no holder panics");
        if recent.last.as_ref() != Some(tenant) {
            recent.changed_at = recent.last.replace(Arc::clone(tenant)).map(|_| Instant::now());
        }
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
        let mut queue = Vec::new();
        while slots.shed(&busy).is_ok() {
            assert!(queue.push_mut(Box::pin(slots.acquire(&busy))).now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        assert_eq!(queue.len(), OVERLOADED_QUEUE);
        assert!(slots.shed(&"other".into()).is_ok());
        tokio::time::advance(OVERLOADED_FOR).await;
        assert!(slots.shed(&busy).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn queued_request_waits_until_the_queue_overflows() {
        let slots = ExecutionSlots::new();
        let busy = "busy".into();
        let (mut held, _) = fill(&slots, &busy).await;
        held.truncate(UNPACED_MAX);
        sleep(OVERLOADED_FOR).await;
        let _front = slots.places.acquire_many(OVERLOADED_QUEUE as u32).await.unwrap();

        let mut queued = pin!(slots.acquire(&busy));
        assert!(timeout(Duration::from_secs(10), &mut queued).await.is_err());
        slots.refuse("");
        assert!(timeout(2 * QUEUE_CHECK, queued).await.unwrap().is_err());
        assert_eq!(slots.free.available_permits(), EXECUTIONS_MAX as usize - UNPACED_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_immediate_until_they_far_outnumber_executions() {
        let (slots, start) = (ExecutionSlots::new(), Instant::now());
        let _turns = slots.refusals.acquire_many(REFUSALS_PER_PASS as u32).await.unwrap();
        let refuse = async |count| {
            for _ in 0..count {
                slots.pace(slots.refuse("")).await;
            }
            start.elapsed()
        };
        assert_eq!(refuse(REFUSAL_BURST).await, Duration::ZERO);
        assert!(slots.acquire(&"busy".into()).await.is_ok());
        assert_eq!(refuse(REFUSALS_PER_START).await, Duration::ZERO);
        assert_eq!(refuse(1).await, REFUSAL_WAIT_MAX);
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
