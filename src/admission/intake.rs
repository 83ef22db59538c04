//! Bounds the bytes of the responses that are between their sockets and the store.
//!
//! An API that was stuck answers all of its requests at once, and those can no longer be refused.
//! Each response needs a [`Turn`] from its first byte until it is stored, and otherwise stays
//! unread. The turns follow the free memory, so nothing waits while that is plentiful.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::shares::{FairShares, Weight};
use super::{Headroom, Holder};

/// A body of up to this part of the limit needs no turn. It is 2 KiB in 256 MiB, which even a
/// response in every slot can afford.
const UNPACED_PARTS: u64 = 128 << 10;

/// The first turn of a body whose length is unknown. Few are longer.
const FIRST_TURN_BYTES: u64 = 64 << 10;

/// How long a sender may take to fill a turn. A slower one would hold up the others.
const TURN_TIME_MAX: Duration = Duration::from_millis(50);

/// How often the first waiter looks for memory that something other than a turn has freed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Intake {
    pub(super) headroom: Headroom,
    bodies: Arc<FairShares>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The bytes of all turns.
    in_transit: u64,
    /// By rank and arrival. Each belongs to a request in flight.
    waiters: BTreeMap<(Rank, u64), Arc<Notify>>,
    arrivals: u64,
}

/// The lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_ordinary: bool,
    weight: Weight,
    deadline: Instant,
}

/// The right to hold a body and its copies, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    intake: Arc<Intake>,
    bytes: u64,
}

/// A place in the queue, until it is dropped.
struct Waiter<'a> {
    intake: &'a Intake,
    key: (Rank, u64),
    wake: Arc<Notify>,
}

/// There was no memory for a body before its deadline.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoTurn;

/// Takes the turns of one body. Call [`Self::wait`] and [`Self::read`] for each frame, and then
/// [`Self::finish`]. The default never waits.
#[derive(Default)]
pub(crate) struct BodyReader(Option<Box<Paced>>);

struct Paced {
    intake: Arc<Intake>,
    rank: Rank,
    /// The bytes of the first turn, and the most that the body can have.
    first_bytes: u64,
    bytes_max: u64,
    /// With the time at which an unfinished body loses it.
    turn: Option<(Turn, Instant)>,
    is_slow: bool,
}

impl Intake {
    pub(super) fn new(headroom: Headroom, bodies: Arc<FairShares>) -> Arc<Self> {
        Arc::new(Self { headroom, bodies, state: Mutex::default() })
    }

    /// The reader of a body of `length` bytes, or else of at most `limit`.
    pub(super) fn reader(
        self: &Arc<Self>,
        holder: Option<&Holder>,
        length: Option<u64>,
        limit: u64,
        deadline: impl FnOnce(bool) -> Instant,
    ) -> BodyReader {
        let bytes_max = length.unwrap_or(limit);
        if self.is_unpaced(bytes_max) {
            return BodyReader::default();
        }

        let is_money = holder.is_some_and(|holder| holder.is_money);
        let weight = holder.map_or(Weight::Light, |holder| self.bodies.weight(holder, 0));
        BodyReader(Some(Box::new(Paced {
            intake: Arc::clone(self),
            rank: Rank { is_ordinary: !is_money, weight, deadline: deadline(is_money) },
            first_bytes: length.unwrap_or(limit.min(FIRST_TURN_BYTES)),
            bytes_max,
            turn: None,
            is_slow: false,
        })))
    }

    fn is_unpaced(&self, bytes: u64) -> bool {
        bytes <= self.headroom.limit / UNPACED_PARTS
    }

    /// Waits for a turn. One that is free at once is granted even after the deadline.
    async fn turn(self: &Arc<Self>, bytes: u64, rank: Rank) -> Result<Turn, NoTurn> {
        let waiter = self.join(rank);
        loop {
            let window = self.headroom.window(self.bodies.used());
            let is_first = {
                let mut state = self.lock();
                let is_first = state.waiters.keys().next() == Some(&waiter.key);

                // A body that exceeds the window goes alone.
                let fits = |window| state.in_transit == 0 || state.in_transit + bytes <= window;
                let is_due = rank.deadline <= Instant::now();
                if (is_first || is_due) && window.is_some_and(fits) {
                    state.in_transit += bytes;
                    return Ok(Turn { intake: Arc::clone(self), bytes });
                } else if is_due {
                    return Err(NoTurn);
                }
                is_first
            };

            let _ = match is_first {
                true => timeout(POLL_INTERVAL, waiter.wake.notified()).await,
                false => timeout_at(rank.deadline, waiter.wake.notified()).await,
            };
        }
    }

    fn join(&self, rank: Rank) -> Waiter<'_> {
        let mut state = self.lock();
        state.arrivals += 1;
        let waiter = Waiter { intake: self, key: (rank, state.arrivals), wake: Arc::default() };
        state.waiters.insert(waiter.key, Arc::clone(&waiter.wake));
        waiter
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    fn wake_first(&self) {
        if let Some(first) = self.waiters.values().next() {
            first.notify_one();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.intake.lock();
        state.waiters.remove(&self.key);
        state.wake_first();
    }
}

impl Turn {
    fn shrink_to(&mut self, bytes: u64) {
        let mut state = self.intake.lock();
        state.in_transit -= self.bytes - bytes;
        self.bytes = bytes;
        state.wake_first();
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl BodyReader {
    /// Waits until a body may grow beyond `length`, and returns how long that took.
    pub(crate) async fn wait(&mut self, length: u64) -> Result<Duration, NoTurn> {
        let Some(paced) = &mut self.0 else { return Ok(Duration::ZERO) };
        if paced.turn.as_ref().is_some_and(|(turn, _)| length <= turn.bytes) {
            return Ok(Duration::ZERO);
        }

        // Readers that kept a turn while they waited for a larger one could block each other.
        paced.turn = None;

        // A slow body holds nothing while its sender pauses. It only lets others go first.
        let bytes = match paced.is_slow {
            true => 0,
            false if length <= paced.first_bytes => paced.first_bytes,
            false => paced.bytes_max.min(16 * length),
        };
        let began = Instant::now();
        let turn = Box::pin(paced.intake.turn(bytes, paced.rank)).await?;
        paced.turn = (!paced.is_slow).then(|| (turn, Instant::now() + TURN_TIME_MAX));
        Ok(began.elapsed())
    }

    /// Waits for the next `frame`, and gives up the turn if its sender is slow.
    pub(crate) async fn read<T>(&mut self, frame: impl Future<Output = T>) -> T {
        let mut frame = pin!(frame);
        if let Some(paced) = &mut self.0
            && let Some((_, until)) = paced.turn
        {
            if let Ok(frame) = timeout_at(until, &mut frame).await {
                return frame;
            }
            paced.turn = None;
            paced.is_slow = true;
        }
        frame.await
    }

    /// Returns the turn for storing a whole body of `length` bytes, if that needs one.
    pub(crate) async fn finish(self, length: u64) -> Result<Option<Turn>, NoTurn> {
        let Some(mut paced) = self.0.filter(|paced| !paced.intake.is_unpaced(length)) else {
            return Ok(None);
        };
        if let Some((mut turn, _)) = paced.turn.take().filter(|(turn, _)| length <= turn.bytes) {
            turn.shrink_to(length);
            return Ok(Some(turn));
        }
        Box::pin(paced.intake.turn(length, paced.rank)).await.map(Some)
    }
}

#[cfg(test)]
mod tests;
