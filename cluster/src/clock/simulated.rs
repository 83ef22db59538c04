//! A test clock with an adjustable error.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use protocol::Timestamp;
use tokio::time::Instant;

use super::Clock;

/// The true wall time when a clock is created.
const ORIGIN_MS: i64 = 1_800_000_000_000;

/// The boot time when a clock is created.
const UPTIME: Duration = Duration::from_secs(3600);

/// A clock driven by tokio's time, including paused time. Clones share the configured error.
#[derive(Clone, Debug)]
pub struct SimulatedClock {
    started: Instant,
    error_ms: Arc<AtomicI64>,
    /// How far both the wall clock and the boot-time clock have jumped ahead.
    skipped_ms: Arc<AtomicU64>,
}

impl SimulatedClock {
    /// A clock whose wall time is `error_ms` milliseconds ahead of the true time.
    pub fn new(error_ms: i64) -> Self {
        let error_ms = Arc::new(AtomicI64::new(error_ms));
        Self { started: Instant::now(), error_ms, skipped_ms: Arc::default() }
    }

    /// Creates another machine's clock, with the same true time and an independent error.
    pub fn beside(&self, error_ms: i64) -> Self {
        Self { started: self.started, ..Self::new(error_ms) }
    }

    /// Makes the wall clock jump to `error_ms` milliseconds ahead of the true time.
    pub fn jump_to(&self, error_ms: i64) {
        self.error_ms.store(error_ms, Ordering::SeqCst);
    }

    /// Makes both clocks jump ahead together, which the machine cannot notice by itself.
    #[cfg(feature = "testing")]
    pub fn skip(&self, milliseconds: u64) {
        self.skipped_ms.fetch_add(milliseconds, Ordering::SeqCst);
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed() + Duration::from_millis(self.skipped_ms.load(Ordering::SeqCst))
    }
}

impl Clock for SimulatedClock {
    fn wall(&self) -> Timestamp {
        let elapsed = i64::try_from(self.elapsed().as_millis()).unwrap_or(i64::MAX);
        let wall = ORIGIN_MS.saturating_add(elapsed);
        let wall = wall.saturating_add(self.error_ms.load(Ordering::SeqCst));
        Timestamp::from_millis(u64::try_from(wall).unwrap_or(0))
    }

    fn boot(&self) -> Duration {
        UPTIME + self.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulated_clock_follows_tokio_time_and_jumps_on_request() {
        let clock = SimulatedClock::new(0);
        let (wall, boot) = (clock.wall(), clock.boot());
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(clock.wall().since(wall).get(), 2000);
        clock.jump_to(-500);
        assert_eq!(clock.wall().since(wall).get(), 1500);
        assert_eq!(clock.boot() - boot, Duration::from_secs(2), "boot time never jumps");
    }

    #[tokio::test(start_paused = true)]
    async fn simulated_machines_share_only_true_time() {
        let one = SimulatedClock::new(0);
        let other = one.beside(700);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(other.wall().since(one.wall()).get(), 700);
    }
}
