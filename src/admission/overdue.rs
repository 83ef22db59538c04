//! The executions that only wait for a late response, and give their slots up when asked.
//!
//! A payment that has timed out keeps its slot and its connection for minutes, because its response
//! would still settle its key. That is worth less than a new request, or than a prompt shutdown.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use tokio::sync::oneshot;

use super::InFlight;

/// Oldest first. Each has a slot or has ended since the latest one joined, which bounds the queue.
#[derive(Default)]
pub(super) struct Overdue(Mutex<VecDeque<Execution>>);

struct Execution {
    slot: Weak<InFlight>,
    hang_up: oneshot::Sender<()>,
}

impl Overdue {
    /// The receiver resolves when the execution must stop waiting. Drop it once that has ended.
    /// Beyond `waits_max`, the oldest wait ends.
    pub(super) fn join(&self, slot: &Arc<InFlight>, waits_max: usize) -> oneshot::Receiver<()> {
        let (hang_up, receiver) = oneshot::channel();
        let mut executions = self.lock();
        executions.retain(|execution| !execution.hang_up.is_closed());
        executions.push_back(Execution { slot: Arc::downgrade(slot), hang_up });
        if executions.len() > waits_max {
            executions.pop_front();
        }
        receiver
    }

    /// Frees the slot of the oldest execution that is charged to `account`, or to anybody if that
    /// is `None`. Returns whether there was one.
    pub(super) fn give_way(&self, account: Option<u64>) -> bool {
        let mut executions = self.lock();
        let is_meant = |slot: &Arc<InFlight>| account.is_none_or(|it| slot.is_charged_to(it));
        let oldest = executions.iter().enumerate().find_map(|(position, execution)| {
            let slot = execution.slot.upgrade().filter(is_meant)?;
            (!execution.hang_up.is_closed()).then_some((position, slot))
        });
        let Some((position, slot)) = oldest else { return false };

        // Dropping its sender wakes the execution.
        executions.remove(position);
        slot.vacate();
        true
    }

    /// Ends every wait. The executions keep their slots until they have told their shards.
    pub(super) fn end_all(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Execution>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::admission::{ExecutionSlots, Holder, Rivals};

    #[tokio::test(start_paused = true)]
    async fn new_requests_take_the_slots_of_the_oldest_waits() {
        let slots = ExecutionSlots::new(16);
        let holder = Holder::new(&"shop".into(), "web", "pay", true, Rivals::default());
        let mut running = Vec::new();
        while let Ok(slot) = slots.acquire(&holder).await {
            running.push(Arc::new(slot));
        }

        let [finished, mut oldest, mut newest] = [0, 1, 2].map(|at| running[at].wait_overdue(16));
        drop(finished);
        let admitted = slots.acquire(&holder).await;
        assert!(admitted.is_ok());
        assert_eq!(oldest.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(newest.try_recv(), Err(TryRecvError::Empty));

        let next = slots.acquire(&holder).await;
        assert!(next.is_ok() && slots.acquire(&holder).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_wait_ends_when_there_are_too_many() {
        let slots = ExecutionSlots::new(16);
        let holder = Holder::new(&"shop".into(), "web", "pay", true, Rivals::default());
        let slot = Arc::new(slots.acquire(&holder).await.ok().unwrap());

        let mut waits = [(); 3].map(|()| slot.wait_overdue(2));
        let has_ended = waits.each_mut().map(|it| it.try_recv() == Err(TryRecvError::Closed));
        assert_eq!(has_ended, [true, false, false]);
    }
}
