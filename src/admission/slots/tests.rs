//! Tests who queues, who is shed, and how refusals are paced.

use futures_util::FutureExt;

use super::*;
use crate::admission::Rivals;

fn holder(tenant: &str, caller: &str, route: &str) -> Arc<Holder> {
    Holder::new(&tenant.into(), caller, route, route == "pay", Rivals::default())
}

fn busy() -> Arc<Holder> {
    holder("app", "busy", "export")
}

fn other_tenant() -> Arc<Holder> {
    holder("other", "busy", "export")
}

async fn fill(slots: &ExecutionSlots, holder: &Arc<Holder>) -> (Vec<InFlight>, Refusal) {
    let mut held = Vec::new();
    loop {
        match slots.acquire(holder).await {
            Ok(slot) => held.push(slot),
            Err(refusal) => return (held, refusal),
        }
    }
}

/// Slots that have just refused [`busy`], and whose next start is paced.
async fn overflowed(total: usize) -> (ExecutionSlots, Vec<InFlight>) {
    let slots = ExecutionSlots::new(total);
    let (mut held, _) = fill(&slots, &busy()).await;
    held.truncate(UNPACED_MAX);
    (slots, held)
}

#[tokio::test(start_paused = true)]
async fn refusal_is_delayed_only_while_another_tenant_is_active() {
    let slots = ExecutionSlots::new(EXECUTIONS_MIN);
    let (_held, refusal) = fill(&slots, &busy()).await;
    assert_eq!(refusal.delay, Duration::ZERO);
    assert!(slots.acquire(&other_tenant()).await.is_ok());
    assert_eq!(fill(&slots, &busy()).await.1.delay, SHARED_REFUSAL_DELAY);
    tokio::time::advance(SHARED_FOR).await;
    assert_eq!(fill(&slots, &busy()).await.1.delay, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_that_has_just_overflowed_is_shed() {
    let (slots, _held) = overflowed(EXECUTIONS_MIN).await;
    assert!(!slots.is_overloaded(), "the processor is idle");

    let busy = busy();
    let mut queue = Vec::new();
    while slots.shed(&busy).is_ok() {
        assert!(queue.push_mut(Box::pin(slots.acquire(&busy))).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(queue.len(), OVERLOADED_QUEUE);
    assert!(slots.is_overloaded());

    for other in [other_tenant(), holder("app", "bob", "export"), holder("app", "busy", "pay")] {
        assert!(slots.shed(&other).is_ok(), "{other:?}");
    }
    tokio::time::advance(OVERLOADED_FOR).await;
    assert!(slots.shed(&busy).is_ok());
}

#[tokio::test(start_paused = true)]
async fn queued_request_waits_until_its_own_holder_overflows() {
    let (slots, _held) = overflowed(EXECUTIONS_MIN).await;
    let _front = slots.places.acquire_many(OVERLOADED_QUEUE as u32).await.unwrap();

    let bob = holder("app", "bob", "export");
    let mut queued = pin!(slots.acquire(&bob));
    assert!(timeout(Duration::from_secs(10), &mut queued).await.is_err());
    slots.overflow(&busy(), Excess::Route, "");
    assert!(timeout(2 * QUEUE_CHECK, queued).await.unwrap().is_err());
    assert_eq!(slots.in_flight(), UNPACED_MAX);
}

#[tokio::test(start_paused = true)]
async fn more_slots_do_not_lengthen_the_queue_for_the_processor() {
    let (slots, _held) = overflowed(4 * EXECUTIONS_MIN).await;
    let _front = slots.places.acquire_many(OVERLOADED_QUEUE as u32).await.unwrap();

    let busy = busy();
    let mut queue = Vec::new();
    while queue.push_mut(Box::pin(slots.acquire(&busy))).now_or_never().is_none() {}
    assert_eq!(queue.len() - 1, QUEUE_MAX * 4 / 5);
}

#[tokio::test(start_paused = true)]
async fn refusals_are_immediate_until_they_far_outnumber_executions() {
    let slots = ExecutionSlots::new(EXECUTIONS_MIN);
    let start = Instant::now();
    let _turns = slots.refusals.acquire_many(REFUSALS_PER_PASS as u32).await.unwrap();
    let refuse = async |count| {
        for _ in 0..count {
            slots.pace(slots.refuse(&busy(), "")).await;
        }
        start.elapsed()
    };
    assert_eq!(refuse(REFUSAL_BURST).await, Duration::ZERO);
    assert!(slots.acquire(&busy()).await.is_ok());
    assert_eq!(refuse(REFUSALS_PER_START).await, Duration::ZERO);
    assert_eq!(refuse(1).await, REFUSAL_WAIT_MAX);
}

#[tokio::test]
async fn only_the_crowd_queues_and_a_cancelled_request_frees_its_slot() {
    let (slots, _held) = overflowed(EXECUTIONS_MIN).await;
    assert!(slots.acquire(&busy()).now_or_never().is_none());
    for other in [other_tenant(), holder("app", "bob", "pay")] {
        assert!(slots.acquire(&other).now_or_never().unwrap().is_ok());
    }
    assert_eq!((slots.in_flight(), slots.queue.used()), (UNPACED_MAX, 0));
    assert_eq!(slots.starts.available_permits(), STARTS_PER_PASS);
}
