//! Tracks execution latency against its time limit.
//!
//! A timeout leaves the outcome unknown, so the recent p99 is exported and a warning is logged when
//! it approaches the limit. The usual duration determines `Retry-After` for a key in progress.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocol::Millis;

use crate::config::Policy;
use crate::problem::Problem;
use crate::store::BootClock;

/// Buckets per doubling. Latency is overestimated by about 9% at most.
const STEPS: f64 = 8.0;

/// Covers one millisecond to about 8.5 hours. Longer durations fall in the last bucket.
const BUCKETS: usize = 200;

/// The p99 covers the current and previous windows of this length.
const WINDOW: Duration = Duration::from_secs(300);

/// Minimum sample count for a meaningful p99.
const COUNT_MIN: u64 = 100;

/// The number of recent executions that determine the usual duration.
const RECENT: usize = 15;

/// The required headroom and how to report it.
pub(crate) struct LatencyLimit {
    /// The minimum ratio of the limit to the p99, in percent.
    pub(crate) headroom_percent: u64,
    /// Exports an operation's p99 and limit, in seconds.
    pub(crate) show: fn(&str, f64, f64),
    /// The warning logged when headroom is low.
    pub(crate) advice: &'static str,
}

/// One tracker per listed operation, and one shared by unlisted routes.
pub(crate) struct LatencyTrackers {
    by_operation: HashMap<String, Arc<LatencyTracker>>,
}

/// The latency histogram of one operation.
pub(crate) struct LatencyTracker {
    operation: String,
    bound: &'static LatencyLimit,
    clock: BootClock,
    windows: Mutex<Windows>,
}

/// Times one in-flight execution.
pub(crate) struct Timer {
    tracker: Arc<LatencyTracker>,
    began: Duration,
    /// `None` if the work has no fixed limit.
    allowed: Option<Millis>,
    counts: bool,
}

struct Windows {
    began: Duration,
    current: [u32; BUCKETS],
    before: [u32; BUCKETS],
    /// The latest durations, oldest first.
    recent: VecDeque<Duration>,
    /// Whether headroom is low.
    tight: bool,
    /// The p99 and the limit that were last exported.
    shown: Option<(Millis, Millis)>,
}

impl LatencyTrackers {
    pub(crate) fn new(policy: &Policy, clock: &BootClock, bound: &'static LatencyLimit) -> Self {
        let operations = policy.with_unlisted();
        let tracker =
            |name: &String| Arc::new(LatencyTracker::new(name.clone(), bound, Arc::clone(clock)));
        let latencies = operations.map(|it| (it.name.clone(), tracker(&it.name)));
        Self { by_operation: latencies.collect() }
    }

    /// Looks up an operation's tracker.
    pub(crate) fn of(&self, operation: &str) -> Option<Arc<LatencyTracker>> {
        self.by_operation.get(operation).cloned()
    }
}

impl LatencyTracker {
    fn new(operation: String, bound: &'static LatencyLimit, clock: BootClock) -> Self {
        let none = [0; BUCKETS];
        let windows = Windows {
            began: clock(),
            current: none,
            before: none,
            recent: VecDeque::new(),
            tight: false,
            shown: None,
        };
        Self { operation, bound, clock, windows: Mutex::new(windows) }
    }

    /// Starts timing work whose limit is `allowed`.
    pub(crate) fn begin(self: &Arc<Self>, allowed: Millis) -> Timer {
        Timer {
            tracker: Arc::clone(self),
            began: (self.clock)(),
            allowed: Some(allowed),
            counts: true,
        }
    }

    /// How long a duplicate should wait: half to all of the usual duration, at random so that
    /// clients do not retry in lockstep. It is in whole seconds, from one to `lease_left`.
    pub(crate) fn retry_after(&self, lease_left: Millis) -> Millis {
        let mut recent = Vec::from(self.windows.lock().expect("no holder panics").recent.clone());
        recent.sort_unstable();
        // Unlisted routes share a tracker, and a slow one must not delay the others' retries.
        let rank = if self.operation.is_empty() { 0 } else { recent.len().saturating_sub(1) / 2 };
        let usual = recent.get(rank).copied().unwrap_or_default().min(lease_left.to_std());
        let most = (usual.as_secs_f64().round() as u64).max(1);
        Millis::from_secs(rand::random_range(most.div_ceil(2)..=most))
    }

    /// Whether headroom is low.
    #[cfg(test)]
    pub(crate) fn is_tight(&self) -> bool {
        self.windows.lock().expect("no holder panics").tight
    }

    fn took(&self, took: Duration, allowed: Option<Millis>) {
        let now = (self.clock)();
        let (slowest, allowed, turned) = {
            let mut windows = self.windows.lock().expect("no holder panics");
            if windows.recent.len() == RECENT {
                windows.recent.pop_front();
            }
            windows.recent.push_back(took);
            let Some(allowed) = allowed else { return };
            windows.add(took, now);
            let Some(slowest) = windows.p99() else { return };
            if windows.shown.replace((slowest, allowed)) == Some((slowest, allowed)) {
                return;
            }
            let tight = slowest.get() * self.bound.headroom_percent > allowed.get() * 100;
            let turned = tight != windows.tight;
            windows.tight = tight;
            (slowest, allowed, turned.then_some(tight))
        };
        let seconds = |millis: Millis| millis.get() as f64 / 1000.0;
        (self.bound.show)(&self.operation, seconds(slowest), seconds(allowed));
        if turned == Some(true) {
            tracing::warn!(
                operation =
                    if self.operation.is_empty() { "unlisted routes" } else { &self.operation },
                p99_ms = slowest.get(),
                allowed_ms = allowed.get(),
                "{}",
                self.bound.advice
            );
        }
    }
}

impl Timer {
    /// Counts the sample toward the usual duration, but not against the limit.
    pub(crate) fn lift_limit(&mut self) {
        self.allowed = None;
    }

    fn elapsed(&self) -> Duration {
        (self.tracker.clock)().saturating_sub(self.began)
    }

    /// Discards the sample.
    pub(crate) fn forget(mut self) {
        self.counts = false;
    }
}

/// Records the elapsed time, which is a lower bound for canceled work.
impl Drop for Timer {
    fn drop(&mut self) {
        if self.counts {
            self.tracker.took(self.elapsed(), self.allowed);
        }
    }
}

impl Windows {
    fn add(&mut self, took: Duration, now: Duration) {
        let age = now.saturating_sub(self.began);
        if age >= WINDOW {
            let none = [0; BUCKETS];
            let current = std::mem::replace(&mut self.current, none);
            self.before = if age >= 2 * WINDOW { none } else { current };
            self.began = now;
        }
        let bucket = &mut self.current[bucket(took)];
        *bucket = bucket.saturating_add(1);
    }

    /// The 99th percentile, or `None` with too few samples.
    fn p99(&self) -> Option<Millis> {
        let counts = || self.current.iter().zip(&self.before).map(|(one, other)| one + other);
        let all: u64 = counts().map(u64::from).sum();
        let mut faster = all.checked_sub(COUNT_MIN).map(|_| all - all / 100)?;
        let is_last = |count: u32| {
            faster = faster.saturating_sub(count.into());
            faster == 0
        };
        counts().position(is_last).map(end)
    }
}

/// The `key-in-progress` problem, with the `Retry-After` that `tracker` suggests.
pub(crate) fn in_progress(tracker: Option<&LatencyTracker>, lease_left: Millis) -> Problem {
    let wait = tracker.map_or(Millis::ZERO, |tracker| tracker.retry_after(lease_left));
    Problem::in_progress(lease_left).retry_after(wait)
}

/// The bucket index for a duration.
fn bucket(took: Duration) -> usize {
    let millis = took.as_secs_f64() * 1000.0;
    let step = (millis.max(1.0).log2() * STEPS).ceil();
    (step as usize).min(BUCKETS - 1)
}

/// The upper bound of a bucket.
fn end(bucket: usize) -> Millis {
    Millis::new((bucket as f64 / STEPS).exp2().ceil() as u64)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const BOUND: LatencyLimit =
        LatencyLimit { headroom_percent: 150, show: |_, _, _| {}, advice: "" };

    const ALLOWED: Millis = Millis::new(1000);

    /// A tracker with a manual clock, in milliseconds.
    fn tracker() -> (Arc<LatencyTracker>, Arc<AtomicU64>) {
        let time = Arc::new(AtomicU64::new(0));
        let read = Arc::clone(&time);
        let clock: BootClock = Arc::new(move || Duration::from_millis(read.load(Ordering::SeqCst)));
        (Arc::new(LatencyTracker::new("orders".into(), &BOUND, clock)), time)
    }

    fn run(tracker: &Arc<LatencyTracker>, time: &AtomicU64, count: u64, millis: u64) {
        for _ in 0..count {
            let timer = tracker.begin(ALLOWED);
            time.fetch_add(millis, Ordering::SeqCst);
            drop(timer);
        }
    }

    fn p99(tracker: &LatencyTracker) -> Option<u64> {
        tracker.windows.lock().unwrap().p99().map(Millis::get)
    }

    #[test]
    fn p99_is_accurate_within_a_twelfth() {
        let (tracker, time) = tracker();
        run(&tracker, &time, 99, 10);
        assert_eq!(p99(&tracker), None, "too few");
        run(&tracker, &time, 100, 10);
        assert!((10..=11).contains(&p99(&tracker).unwrap()));
        run(&tracker, &time, 1, 500);
        assert!((10..=11).contains(&p99(&tracker).unwrap()), "half a hundredth");
        run(&tracker, &time, 2, 500);
        assert!((500..=545).contains(&p99(&tracker).unwrap()), "{:?}", p99(&tracker));
    }

    #[test]
    fn low_headroom_is_detected_and_expires() {
        let (tracker, time) = tracker();
        run(&tracker, &time, 200, 600);
        assert!(!tracker.is_tight(), "600 ms fit one and a half times into a second");
        run(&tracker, &time, 10, 700);
        assert!(tracker.is_tight());
        time.fetch_add(2 * WINDOW.as_millis() as u64, Ordering::SeqCst);
        run(&tracker, &time, 100, 1);
        assert!(!tracker.is_tight(), "what is long past does not count");
    }

    #[test]
    fn unsent_requests_do_not_count() {
        let (tracker, _time) = tracker();
        (0..200).for_each(|_| tracker.begin(ALLOWED).forget());
        assert_eq!(p99(&tracker), None);
    }

    #[test]
    fn retry_after_follows_the_usual_duration() {
        let (tracker, time) = tracker();
        let waits = |lease| {
            let waits = (0..500).map(|_| tracker.retry_after(Millis::from_secs(lease)).get());
            (waits.clone().min().unwrap(), waits.max().unwrap())
        };
        assert_eq!(waits(10), (1000, 1000), "no samples");
        run(&tracker, &time, 3, 1050);
        run(&tracker, &time, 1, 30_000);
        assert_eq!(waits(10), (1000, 1000), "one outlier");
        run(&tracker, &time, 10, 6000);
        assert_eq!(waits(10), (3000, 6000));
        assert_eq!(waits(2), (1000, 2000));
    }

    #[test]
    fn every_duration_has_a_bucket() {
        assert_eq!((bucket(Duration::ZERO), end(0)), (0, Millis::new(1)));
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
        for millis in [1, 2, 3, 7, 100, 999, 60_000, 3_600_000] {
            let reported = end(bucket(Duration::from_millis(millis))).get();
            assert!(
                reported >= millis && reported as f64 <= millis as f64 * 1.1 + 1.0,
                "{millis}: {reported}"
            );
        }
    }
}
