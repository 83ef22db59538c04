//! Limits and paces a gateway's executions, so that it keeps serving requests under overload.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{Gauge, gauge};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::overdue::Overdue;
use super::shares::{Excess, FairShares, Share};
use super::usage::Usage;
use super::{Holder, Resource};
use crate::problem::Problem;
use crate::telemetry::metrics::cached;
use crate::telemetry::metrics::gateway::IN_FLIGHT;

/// The fewest slots of a gateway. With fewer connections than this, a burst waits in the
/// listener's backlog and is served, where fewer slots would refuse it.
pub(crate) const EXECUTIONS_MIN: usize = 2048;

/// The length of the queue for a saturated processor, however many slots there are. It is about
/// half a second of work.
const QUEUE_MAX: usize = 2048;

/// Executions are paced while more than this many are in flight.
const UNPACED_MAX: usize = 256;

/// How many paced executions start in one pass over the runtime's ready tasks.
const STARTS_PER_PASS: usize = 32;

/// How many executions may be starting or waiting to start while the gateway is overloaded.
const OVERLOADED_QUEUE: usize = 2 * STARTS_PER_PASS;

/// How often an execution at the back of the queue checks whether its holder is overloaded.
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

/// How long a holder counts as overloaded after a refusal.
const OVERLOADED_FOR: Duration = Duration::from_millis(300);

/// Delays a refusal while tenants share the gateway. Clients that retry at once would otherwise
/// take the CPU from the other tenants.
const SHARED_REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// How long the gateway counts as shared after requests of two tenants.
const SHARED_FOR: Duration = Duration::from_secs(10);

const DRAIN_POLL: Duration = Duration::from_millis(5);

const OVERLOADED: &str = "the gateway is overloaded; nothing was executed";

/// During a long shard outage, outcomes that wait to commit can fill the slots, but new claims
/// would fail then anyway.
pub(crate) struct ExecutionSlots {
    slots: Arc<FairShares>,
    idle: Arc<IdleExecutions>,
    /// The executions that wait to start.
    queue: Arc<FairShares>,
    /// The front of the queue for `starts`.
    places: Semaphore,
    starts: Semaphore,
    /// The refusals that executions have not paid for.
    debt: AtomicUsize,
    refusals: Semaphore,
    recent: Mutex<RecentTenants>,
    /// The accounts that have just exceeded their shares.
    refused_at: Mutex<BTreeMap<u64, Instant>>,
}

/// The executions for which no client waits, and which have no outcome to store.
#[derive(Default)]
struct IdleExecutions {
    /// How many only settle an abandoned claim.
    settling: AtomicUsize,
    overdue: Overdue,
}

#[derive(Default)]
struct RecentTenants {
    last: Option<u64>,
    changed_at: Option<Instant>,
}

/// An error, and how long the client waits for it.
pub(crate) struct Refusal {
    pub(crate) problem: Problem,
    pub(crate) delay: Duration,
}

/// Holds an execution slot.
pub(crate) struct InFlight {
    slot: Mutex<Share>,
    idle: Arc<IdleExecutions>,
    is_settling: AtomicBool,
}

impl ExecutionSlots {
    pub(crate) fn new(total: usize) -> Self {
        Self {
            slots: FairShares::new(total),
            idle: Arc::default(),
            queue: FairShares::new(QUEUE_MAX),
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
    /// The queue of [`Self::acquire`] absorbs bursts. Once a holder has overflowed, it would only
    /// add to that holder's latency, so it is kept short.
    pub(crate) fn shed(&self, holder: &Holder) -> Result<(), Refusal> {
        if self.is_saturated() && self.is_paced(holder) && self.keeps_overflowing(holder) {
            return Err(self.refuse(holder, OVERLOADED));
        }
        Ok(())
    }

    /// Takes a slot from the holder's share, and waits for the execution's turn to start.
    ///
    /// When the CPU is saturated, new executions queue here instead of in the runtime. They then
    /// delay neither completions nor refusals, and their claims and leases have not begun to age.
    /// With CPU to spare, a turn takes microseconds, however slow the upstream or the cluster is.
    pub(crate) async fn acquire(&self, holder: &Arc<Holder>) -> Result<InFlight, Refusal> {
        self.note(holder);
        let mut share = self.slots.share(Some(holder));
        while let Err(excess) = share.grow(1, 0) {
            let account = (excess != Excess::Process).then(|| account_in(excess, holder));
            if !self.idle.overdue.give_way(account) {
                let who = excess.subject();
                let reason =
                    format!("{who} has too many executions in flight; nothing was executed");
                return Err(self.overflow(holder, excess, &reason));
            }
        }
        let slot = InFlight::new(share, Arc::clone(&self.idle));

        if self.is_paced(holder) {
            let _place = Box::pin(self.wait_for_place(holder)).await?;
            take_turn(&self.starts).await;
        }

        let repay = |debt: usize| (debt > 0).then(|| debt.saturating_sub(REFUSALS_PER_START));
        self.debt.try_update(Relaxed, Relaxed, repay).ok();
        Ok(slot)
    }

    /// Waits for the front of the queue, unless the holder overflows first.
    ///
    /// A burst that fits is served whole. After an overflow, some requests must be refused anyway,
    /// and serving the long queue first would only make the admitted ones slow.
    async fn wait_for_place(&self, holder: &Arc<Holder>) -> Result<SemaphorePermit<'_>, Refusal> {
        let mut queued = self.queue.share(Some(holder));
        queued.grow(1, 0).map_err(|excess| self.overflow(holder, excess, OVERLOADED))?;

        let mut place = pin!(self.places.acquire());
        loop {
            match timeout(QUEUE_CHECK, &mut place).await {
                Ok(Ok(place)) => return Ok(place),
                Err(_) if !self.keeps_overflowing(holder) => {}
                _ => return Err(self.refuse(holder, OVERLOADED)),
            }
        }
    }

    /// Waits until it is time to send a refusal.
    pub(crate) async fn pace(&self, Refusal { problem, delay }: Refusal) -> Problem {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        if self.debt.update(Relaxed, Relaxed, |debt| DEBT_MAX.min(debt + 1)) >= REFUSAL_BURST {
            timeout(REFUSAL_WAIT_MAX, take_turn(&self.refusals)).await.ok();
        }
        problem
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.slots.used()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.slots.usage(Resource::Executions)
    }

    /// Ends a wait for a late response, whose request holds memory. The holder's own go first.
    pub(crate) fn give_memory_up(&self, holder: &Holder) {
        if !self.idle.overdue.give_way(Some(holder.crowd())) {
            self.idle.overdue.give_way(None);
        }
    }

    /// Waits until no execution is in flight. None waits for a late response meanwhile.
    pub(crate) async fn drained(&self) {
        while self.in_flight() > 0 {
            self.idle.overdue.end_all();
            sleep(DRAIN_POLL).await;
        }
    }

    /// Whether every execution in flight only settles an abandoned claim.
    pub(crate) fn are_all_settling(&self) -> bool {
        self.in_flight() <= self.idle.settling.load(Relaxed)
    }

    /// Whether requests are refused while the processor is saturated.
    pub(crate) fn is_overloaded(&self) -> bool {
        let refused_at = self.refused_at.lock().expect("no holder panics");
        self.is_saturated() && refused_at.values().any(|at| at.elapsed() < OVERLOADED_FOR)
    }

    fn is_saturated(&self) -> bool {
        self.places.available_permits() == 0
    }

    /// Other tenants, and the payments of this one, do not queue behind a flood.
    fn is_paced(&self, holder: &Holder) -> bool {
        self.in_flight() > UNPACED_MAX && self.slots.held(holder.crowd()) > UNPACED_MAX / 2
    }

    /// Whether one of the holder's accounts has just been refused. This counts as a refusal too.
    fn keeps_overflowing(&self, holder: &Holder) -> bool {
        let mut refused_at = self.refused_at.lock().expect("no holder panics");
        holder.accounts().iter().any(|account| {
            let recent = refused_at.get_mut(account).filter(|at| at.elapsed() < OVERLOADED_FOR);
            recent.map(|at| *at = Instant::now()).is_some()
        })
    }

    /// Refuses a request, and lets [`Self::shed`] refuse those of the same cause.
    fn overflow(&self, holder: &Holder, excess: Excess, reason: &str) -> Refusal {
        // A holder that is not paced is not shed either, which keeps this map small.
        if self.is_paced(holder) {
            let account = account_in(excess, holder);
            let mut refused_at = self.refused_at.lock().expect("no holder panics");
            if refused_at.insert(account, Instant::now()).is_none() {
                refused_at.retain(|_, at| at.elapsed() < OVERLOADED_FOR);
            }
        }
        self.refuse(holder, reason)
    }

    fn refuse(&self, holder: &Holder, reason: &str) -> Refusal {
        let changed_at = self.recent.lock().expect("no holder panics").changed_at;
        let is_shared = changed_at.is_some_and(|at| at.elapsed() < SHARED_FOR);
        let delay = if is_shared { SHARED_REFUSAL_DELAY } else { Duration::ZERO };
        Refusal { problem: Resource::Executions.refuse(Some(holder), reason), delay }
    }

    /// Notes when a request follows that of another tenant.
    fn note(&self, holder: &Holder) {
        let tenant = holder.digests.tenant;
        let mut recent = self.recent.lock().expect("no holder panics");
        if recent.last != Some(tenant) {
            recent.changed_at = recent.last.replace(tenant).map(|_| Instant::now());
        }
    }

    /// Takes slots that belong to nobody.
    #[cfg(test)]
    pub(crate) fn occupy(&self, count: usize) -> InFlight {
        let mut share = self.slots.share(None);
        share.grow(count, 0).expect("the slots are free");
        InFlight::new(share, Arc::clone(&self.idle))
    }
}

impl InFlight {
    fn new(slot: Share, idle: Arc<IdleExecutions>) -> Self {
        cached!(Gauge, gauge!(IN_FLIGHT)).increment(1);
        Self { slot: Mutex::new(slot), idle, is_settling: AtomicBool::new(false) }
    }

    /// Declares that the execution only waits for a late response, until the receiver is dropped.
    /// That resolves when it must stop waiting.
    pub(crate) fn wait_overdue(self: &Arc<Self>, waits_max: usize) -> oneshot::Receiver<()> {
        self.idle.overdue.join(self, waits_max)
    }

    pub(super) fn is_charged_to(&self, account: u64) -> bool {
        let slot = self.slot.lock().expect("no holder panics");
        slot.holder.as_ref().is_some_and(|holder| holder.accounts().contains(&account))
    }

    pub(super) fn vacate(&self) {
        self.slot.lock().expect("no holder panics").shrink_to(0);
    }

    /// Sets whether the execution only settles an abandoned claim.
    pub(crate) fn set_settling(&self, is_settling: bool) {
        let was_settling = self.is_settling.swap(is_settling, Relaxed);
        if is_settling && !was_settling {
            self.idle.settling.fetch_add(1, Relaxed);
        } else if was_settling && !is_settling {
            self.idle.settling.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.set_settling(false);
        cached!(Gauge, gauge!(IN_FLIGHT)).decrement(1);
    }
}

/// The holder's account that has too much.
fn account_in(excess: Excess, holder: &Holder) -> u64 {
    match excess {
        Excess::Caller => holder.digests.caller,
        Excess::Route => holder.digests.route,
        Excess::Ordinary | Excess::Tenant | Excess::Process => holder.crowd(),
    }
}

/// Lets as many callers through in each pass as `turns` has permits, in the order of arrival.
async fn take_turn(turns: &Semaphore) {
    let _turn = turns.acquire().await;
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests;
