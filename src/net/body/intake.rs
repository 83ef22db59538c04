//! Spreads a burst of large responses over time, in a process under a memory limit.
//!
//! An API that was stuck answers all of its requests at once, and those can no longer be refused.
//! Until a checkpoint, each response has several copies on every replica. A response that waits for
//! its turn stays in the API's socket instead.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// This much of a response is in its connection's buffer anyway.
pub(crate) const UNPACED_BYTES: u64 = 16 << 10;

/// How far reading may run ahead of its rate.
const BURST: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A leaky bucket whose rate can change, and which refunds what a response did not need.
#[derive(Debug)]
pub(super) struct Intake {
    /// Responses take their turns in order.
    queue: Semaphore,
    started: Instant,
    /// When the bucket will be empty, in microseconds since `started`.
    empty_at: AtomicU64,
}

/// The right to read one response.
pub(crate) struct Turn<'a> {
    intake: &'a Intake,
    bytes: u64,
    bytes_per_second: u64,
}

impl Intake {
    pub(super) fn new() -> Self {
        Self { queue: Semaphore::new(1), started: Instant::now(), empty_at: AtomicU64::new(0) }
    }

    /// Waits until a response of up to `bytes` may be read. Cancelling loses nothing.
    pub(super) async fn turn(&self, bytes: u64, bytes_per_second: impl Fn() -> u64) -> Turn<'_> {
        let _first = self.queue.acquire().await;
        let now = || self.started.elapsed().as_micros() as u64;
        while self.empty_at.load(Relaxed) > now() + BURST.as_micros() as u64 {
            sleep(POLL_INTERVAL).await;
        }

        let turn = Turn { intake: self, bytes, bytes_per_second: bytes_per_second().max(1) };
        self.empty_at.update(Relaxed, Relaxed, |at| at.max(now()) + turn.micros_for(bytes));
        turn
    }
}

impl Turn<'_> {
    /// Ends the turn of a response that had `bytes`.
    pub(crate) fn finish(self, bytes: u64) {
        let unused = self.micros_for(self.bytes.saturating_sub(bytes));
        self.intake.empty_at.update(Relaxed, Relaxed, |at| at.saturating_sub(unused));
    }

    fn micros_for(&self, bytes: u64) -> u64 {
        bytes * 1_000_000 / self.bytes_per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_pass_at_the_rate_of_their_real_sizes() {
        for (bytes, seconds) in [(1000, 9), (500, 4), (1, 0)] {
            let intake = Intake::new();
            for _ in 0..11 {
                intake.turn(1000, || 1000).await.finish(bytes);
            }
            assert_eq!(intake.started.elapsed().as_secs(), seconds);
        }
    }
}
