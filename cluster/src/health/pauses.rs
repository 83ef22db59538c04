//! Detects a process that is paused again and again, as by CPU throttling, swapping or a busy host.
//!
//! A timer measures how late it fires. Unlike the latency of requests, that depends neither on the
//! distance to peers nor on how busy the engine threads are.

use std::time::{Duration, Instant};

/// The period of the timer.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// A shorter delay is ordinary scheduling.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// A window is bad if pauses take a quarter of it. One pause, however long, spoils one window.
const WINDOW: Duration = Duration::from_secs(1);

/// The process is slow if this many of the last eight windows are bad.
const BAD_WINDOWS: u32 = 5;

/// How long it then remains slow. A node may pause only under the load of leading, so the time
/// doubles with each relapse, until the node has been well for [`HOLD_MAX`].
const HOLD_MIN: Duration = Duration::from_secs(30);
const HOLD_MAX: Duration = Duration::from_secs(16 * 60);

/// The recent pauses of this process.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The length of the current window, and of the pauses in it.
    window: Duration,
    paused: Duration,
    /// One bit for each of the last windows, set if it was bad.
    history: u8,
    hold: Duration,
    slow_until: Option<Instant>,
}

impl Pauses {
    /// Records that a timer of [`TICK`] fired after `elapsed`.
    pub(super) fn record(&mut self, elapsed: Duration, now: Instant) {
        let delay = elapsed.saturating_sub(TICK);
        self.window += elapsed;
        self.paused += if delay >= PAUSE_MIN { delay } else { Duration::ZERO };
        if self.window < WINDOW {
            return;
        }
        self.history = self.history << 1 | u8::from(self.paused * 4 >= self.window);
        (self.window, self.paused) = (Duration::ZERO, Duration::ZERO);
        if self.history.count_ones() < BAD_WINDOWS {
            return;
        }
        if !self.is_slow(now) {
            let is_relapse = self.slow_until.is_some_and(|until| now < until + HOLD_MAX);
            self.hold = if is_relapse { HOLD_MAX.min(self.hold * 2) } else { HOLD_MIN };
            tracing::warn!("this process keeps being paused; check its CPU limit, swap and host");
        }
        self.slow_until = Some(now + self.hold);
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Process(Pauses, Instant);

    impl Process {
        fn new() -> Self {
            Self(Pauses::default(), Instant::now())
        }

        /// Runs with every second tick delayed by `pause_ms`. Returns whether it ends up slow.
        fn run(&mut self, seconds: u64, pause_ms: u64) -> bool {
            let end = self.1 + Duration::from_secs(seconds);
            while self.1 < end {
                for elapsed in [TICK, TICK + Duration::from_millis(pause_ms)] {
                    self.1 += elapsed;
                    self.0.record(elapsed, self.1);
                }
            }
            self.0.is_slow(self.1)
        }
    }

    #[test]
    fn only_repeated_long_pauses_make_a_process_slow() {
        assert!(!Process::new().run(60, 90), "short delays");
        assert!(!Process::new().run(60, 60_000), "one long pause");
        assert!(!Process::new().run(4, 400));
        assert!(Process::new().run(5, 400));
    }

    #[test]
    fn each_relapse_doubles_the_wait_until_the_process_has_been_well_for_long() {
        let mut process = Process::new();
        for (well_for, hold) in [(0, 30), (0, 60), (0, 120), (1000, 30)] {
            process.run(well_for, 0);
            assert!(process.run(10, 400));
            assert!(process.run(hold, 0), "{hold}");
            assert!(!process.run(5, 0), "{hold}");
        }
    }
}
