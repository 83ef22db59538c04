//! Paces the data with which a peer catches up, so that live traffic does not queue behind it.
//!
//! All shards of a node share one window of bytes in flight to each peer. The window follows the
//! queueing delay, as in FAST TCP: it grows while responses take little longer than the fastest
//! one, and shrinks when they take longer. Heartbeats, votes, new entries and forwarded commands
//! bypass it.

mod pieces;
mod send;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};

#[cfg(feature = "testing")]
pub(super) use self::pieces::PieceHead;
pub(super) use self::pieces::Pieces;
pub(super) use self::send::{is_bulk, send_in_parts};
use crate::clock::{self, ClockGuard};
use crate::types::NodeId;

/// The limits of the window. The smallest takes an eighth of a second at 8 Mbit/s.
const WINDOW_MIN: usize = 128 << 10;
const WINDOW_MAX: usize = 16 << 20;

/// How many requests fill the window. Live traffic waits for one of them at a time.
const PARTS: usize = 4;

/// The queueing delay that the window aims at. Within a region, delay is rarely the network's, so
/// a small value would mistake a busy node for a narrow link.
const DELAY_BETWEEN_REGIONS: Duration = Duration::from_millis(75);
const DELAY_WITHIN_REGION: Duration = Duration::from_millis(250);

/// A window starts small again after this pause, because the link may have changed.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The windows of one node. Clones share them.
#[derive(Clone)]
pub(crate) struct BulkWindows {
    guard: Arc<ClockGuard>,
    peers: Arc<Mutex<BTreeMap<NodeId, Arc<BulkWindow>>>>,
}

/// The bulk data in flight to one peer.
pub(super) struct BulkWindow {
    peer: NodeId,
    guard: Arc<ClockGuard>,
    state: Mutex<Window>,
    /// Lets senders wait for space in turn.
    turn: Semaphore,
    freed: Notify,
}

/// Space in a window, until it is dropped.
struct BulkPermit {
    window: Arc<BulkWindow>,
    bytes: usize,
    sent_at: Instant,
}

struct Window {
    size: usize,
    in_flight: usize,
    /// The shortest response time, which contains no queueing.
    base: Duration,
    used_at: Instant,
}

impl BulkWindows {
    pub(crate) fn new(guard: Arc<ClockGuard>) -> Self {
        Self { guard, peers: Arc::default() }
    }

    pub(super) fn to(&self, peer: NodeId) -> Arc<BulkWindow> {
        let new = || {
            let (guard, state) = (self.guard.clone(), Mutex::new(Window::new(clock::now())));
            Arc::new(BulkWindow {
                peer,
                guard,
                state,
                turn: Semaphore::new(1),
                freed: Notify::new(),
            })
        };
        self.peers.lock().expect("no holder panics").entry(peer).or_insert_with(new).clone()
    }
}

impl BulkWindow {
    /// The size that a request should have now.
    fn part_bytes(&self) -> usize {
        let (mut state, now) = (self.lock(), clock::now());
        if state.in_flight == 0 && now.saturating_duration_since(state.used_at) > IDLE_MAX {
            *state = Window::new(now);
        }
        state.size / PARTS
    }

    /// Whether a request is worth sending in pieces. Within a region, that would only add messages.
    fn needs_pieces(&self, bytes: usize) -> bool {
        bytes > 2 * self.part_bytes() && !self.is_nearby()
    }

    fn is_nearby(&self) -> bool {
        self.guard.is_distant(self.peer) == Some(false)
    }

    /// Waits for space. A request that is larger than the window travels alone.
    async fn reserve(self: Arc<Self>, bytes: usize) -> BulkPermit {
        let turn = self.turn.acquire().await;
        while !self.try_reserve(bytes) {
            self.freed.notified().await;
        }
        drop(turn);
        BulkPermit { window: self, bytes, sent_at: clock::now() }
    }

    fn try_reserve(&self, bytes: usize) -> bool {
        let mut state = self.lock();
        let fits = state.in_flight == 0 || state.in_flight + bytes <= state.size;
        if fits {
            state.in_flight += bytes;
        }
        fits
    }

    fn lock(&self) -> MutexGuard<'_, Window> {
        self.state.lock().expect("no holder panics")
    }
}

impl BulkPermit {
    /// Records that the peer has responded.
    fn delivered(self) {
        let is_nearby = self.window.is_nearby();
        let target = if is_nearby { DELAY_WITHIN_REGION } else { DELAY_BETWEEN_REGIONS };
        let took = clock::now().saturating_duration_since(self.sent_at);

        self.window.lock().adapt(self.bytes, took, target);
    }
}

impl Drop for BulkPermit {
    fn drop(&mut self) {
        let mut state = self.window.lock();
        state.in_flight -= self.bytes;
        state.used_at = clock::now();
        drop(state);
        self.window.freed.notify_one();
    }
}

impl Window {
    fn new(now: Instant) -> Self {
        Self { size: WINDOW_MIN, in_flight: 0, base: Duration::MAX, used_at: now }
    }

    /// Over one round trip, moves halfway to the size at which the queueing delay is `target`.
    fn adapt(&mut self, bytes: usize, took: Duration, target: Duration) {
        self.base = self.base.min(took);
        let ideal = (self.base + target).as_secs_f64() / took.as_secs_f64().max(f64::EPSILON);
        let factor = ((ideal - 1.0) / 2.0).min(1.0);
        let change = (bytes as f64 * factor.abs()) as usize;

        if factor < 0.0 && self.size == WINDOW_MIN {
            // So little data fills no queue: the path itself has become slower.
            self.base += (took - self.base) / 8;
        } else if factor < 0.0 {
            self.size = self.size.saturating_sub(change).max(WINDOW_MIN);
        } else if 2 * self.in_flight >= self.size {
            // A window that is not used says nothing about the link.
            self.size = (self.size + change).min(WINDOW_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use futures_util::stream::FuturesUnordered;
    use tokio::time::{Instant, sleep_until};

    use super::*;
    use crate::clock::SystemClock;

    const ROUND_TRIP: Duration = Duration::from_millis(120);

    /// Sends `total` bytes from 16 shards over a link with one queue. Returns the time taken, and
    /// the longest that a live message would have waited in the queue.
    async fn transfer(total: usize, bytes_per_second: f64) -> (Duration, Duration) {
        let guard = ClockGuard::new(Arc::new(SystemClock), NodeId(1), vec![NodeId(1)]);
        let window = BulkWindows::new(Arc::new(guard)).to(NodeId(2));
        let start = Instant::now();
        // The bytes that are left, when the queue will be empty, and its longest delay.
        let link = Mutex::new((total, start, Duration::ZERO));

        let shard = || async {
            loop {
                let bytes = window.part_bytes();
                let permit = window.clone().reserve(bytes).await;
                let sent_at = {
                    let (left, idle_at, longest) = &mut *link.lock().unwrap();
                    if *left == 0 {
                        return;
                    }
                    *left = left.saturating_sub(bytes);
                    *longest = (*longest).max(idle_at.saturating_duration_since(Instant::now()));
                    let sending = Duration::from_secs_f64(bytes as f64 / bytes_per_second);
                    *idle_at = (*idle_at).max(Instant::now()) + sending;
                    *idle_at
                };
                sleep_until(sent_at + ROUND_TRIP).await;
                permit.delivered();
            }
        };
        FuturesUnordered::from_iter((0..16).map(|_| shard())).count().await;
        (start.elapsed(), link.into_inner().unwrap().2)
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_filled_without_a_long_queue() {
        for bytes_per_second in [1e6, 10e6, 100e6] {
            let (took, queued) = transfer(bytes_per_second as usize * 25, bytes_per_second).await;
            assert!(took < Duration::from_secs(30), "{bytes_per_second}: {took:?}");
            assert!(queued < 2 * DELAY_BETWEEN_REGIONS, "{bytes_per_second}: {queued:?}");
        }
    }
}
