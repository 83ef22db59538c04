//! Decides which TLS handshakes a saturated processor performs.
//!
//! Admission sees a client only after its handshake. If every connection got one in the order of
//! arrival, each would end after its client had given up, and their retries would keep it so.
//! Handshakes therefore take turns with the requests that are running, and the newest goes first.
//! With processor time to spare, a turn comes at once.
//!
//! Nothing shows that a connection is a health check before its handshake. But a load balancer
//! waits longer for a check than for an ordinary connection, which it can open elsewhere. Every
//! other turn therefore goes to a client that has shown such patience.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::admission::Resource;
use crate::admission::usage::{self, Usage};

/// How many handshakes start on each thread in one pass over its ready tasks.
const TURNS_PER_THREAD: usize = 2;

/// How long a handshake waits for its turn. A burst that takes less is served whole.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Longer than the 1 s that most shipped load balancers wait for a connection, and well below the
/// 2 s that HAProxy gives a check by default.
const PATIENCE: Duration = Duration::from_millis(1100);

/// A queue that has not been empty for [`WAIT_MAX`] keeps this part of the listener's connections.
/// If it took all, new clients would grow stale in the kernel's queue, which serves the oldest.
const STANDING_PARTS: usize = 4;

/// When a waiter arrived, and a number that makes that unique.
type Arrival = (Instant, u64);

/// The handshakes of one listener.
pub(super) struct HandshakeQueue {
    state: Mutex<State>,
    standing_max: usize,
}

struct State {
    /// Turns are free only while nobody waits.
    free: usize,
    waiters: BTreeMap<Arrival, oneshot::Sender<Turn>>,
    arrivals: u64,
    occupied_since: Instant,
    prefers_patient: bool,
}

/// The right to start one handshake. It passes to a waiter on drop.
pub(super) struct Turn(Arc<HandshakeQueue>);

/// A waiter's entry in the queue.
struct Place<'a> {
    queue: &'a HandshakeQueue,
    arrival: Arrival,
    is_served: bool,
}

impl HandshakeQueue {
    pub(super) fn new(threads: usize, connections_max: usize) -> Arc<Self> {
        let state = State {
            free: TURNS_PER_THREAD * threads,
            waiters: BTreeMap::new(),
            arrivals: 0,
            occupied_since: Instant::now(),
            prefers_patient: false,
        };
        let standing_max = connections_max.div_ceil(STANDING_PARTS);
        Arc::new(Self { state: Mutex::new(state), standing_max })
    }

    /// Shows the waiting handshakes among the resources of the process.
    pub(super) fn publish_usage(self: &Arc<Self>) {
        let queue = Arc::clone(self);
        usage::publish(move || {
            let limit = queue.standing_max;
            let waiting = queue.state().waiters.len().min(limit);
            vec![Usage::new(Resource::Handshakes.name(), waiting as u64, limit as u64)]
        });
    }

    /// Waits for a turn. `None` if the connection must be closed instead.
    pub(super) async fn turn(self: &Arc<Self>) -> Option<Turn> {
        let (sender, receiver) = oneshot::channel();
        let arrival = {
            let mut state = self.state();
            if state.free > 0 {
                state.free -= 1;
                return Some(Turn(Arc::clone(self)));
            }
            state.join(sender, self.standing_max)
        };

        let mut place = Place { queue: self, arrival, is_served: false };
        let turn = timeout(WAIT_MAX, receiver).await.ok()?.ok()?;
        place.is_served = true;
        Some(turn)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn join(&mut self, waiter: oneshot::Sender<Turn>, standing_max: usize) -> Arrival {
        let now = Instant::now();
        if self.waiters.is_empty() {
            self.occupied_since = now;
        }
        while now - self.occupied_since >= WAIT_MAX && self.waiters.len() >= standing_max.max(1) {
            self.waiters.pop_first();
        }

        self.arrivals += 1;
        self.waiters.insert((now, self.arrivals), waiter);
        (now, self.arrivals)
    }

    /// Takes the newest waiter, or on every other call the newest of the patient ones.
    fn next(&mut self) -> Option<oneshot::Sender<Turn>> {
        self.prefers_patient = !self.prefers_patient;
        if self.prefers_patient
            && let Some(before) = Instant::now().checked_sub(PATIENCE)
            && let Some((&patient, _)) = self.waiters.range(..=(before, u64::MAX)).next_back()
        {
            return self.waiters.remove(&patient);
        }
        self.waiters.pop_last().map(|(_, waiter)| waiter)
    }
}

impl Turn {
    /// Ends the turn once the thread's other ready tasks have run. It never waits for a client.
    pub(super) async fn end(self) {
        yield_now().await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.0.state();
        let Some(waiter) = state.next() else {
            state.free += 1;
            return;
        };
        drop(state);

        // If the waiter has just left, dropping its turn passes that on.
        drop(waiter.send(Self(Arc::clone(&self.0))));
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if !self.is_served {
            self.queue.state().waiters.remove(&self.arrival);
            let reason = "the processor has no time for the TLS handshakes of all new connections";
            Resource::Handshakes.report(None, reason);
        }
    }
}

#[cfg(test)]
mod tests;
