//! Progress with the time left, for work that somebody awaits even without a terminal.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indicatif::{HumanDuration, ProgressBar};

/// Without a terminal, as in a Kubernetes Job, a line is written at this interval.
const LINE_SECONDS: u64 = 10;

pub(in crate::cli) struct Countdown {
    action: &'static str,
    bar: ProgressBar,
    started: Instant,
    /// How many intervals had passed at the last line.
    intervals: AtomicU64,
}

impl Countdown {
    pub(in crate::cli) fn start(action: &'static str) -> Self {
        let bar = super::start(action, 1, "[{wide_bar}] {msg}");
        Self { action, bar, started: Instant::now(), intervals: AtomicU64::new(0) }
    }

    pub(in crate::cli) fn set(&self, done: u64, total: u64) {
        let elapsed = self.started.elapsed();
        let Some(outlook) = outlook(done, total, elapsed) else { return };

        let intervals = elapsed.as_secs() / LINE_SECONDS;
        let is_line_due = self.intervals.fetch_max(intervals, Ordering::Relaxed) < intervals;
        if is_line_due && self.bar.is_hidden() {
            eprintln!("{}: {outlook}", self.action);
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.bar.set_message(outlook);
    }
}

/// `None` until something is done.
fn outlook(done: u64, total: u64, elapsed: Duration) -> Option<String> {
    let total = total.max(done);
    let seconds = elapsed.as_secs_f64() * (total - done) as f64 / done as f64;
    let left = HumanDuration(Duration::try_from_secs_f64(seconds).ok()?);
    Some(format!("{}%, about {left} left", 100 * done / total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_the_rate_so_far() {
        let after_a_minute = |done, total| outlook(done, total, Duration::from_secs(60));
        assert_eq!(after_a_minute(25, 100).unwrap(), "25%, about 3 minutes left");
        assert_eq!((after_a_minute(0, 100), after_a_minute(0, 0)), (None, None));
    }
}
