//! How many bytes a path may promise to store.
//!
//! By Little's law, the bytes between claim and completion are the delivered rate times the
//! duration of a request. The window is that rate times the duration that a request *should* have:
//! the API's own time, and two writes with a short queue. A longer queue therefore shrinks it, and
//! a shorter one lets it grow. Each stored response admits the next key, so the link stays full.

use std::time::{Duration, Instant};

use super::conditions::Conditions;
use crate::links::{Bottleneck, NEARBY};

/// The queue at which a path is limited, and how long that must last. A burst or a few
/// retransmissions pass sooner.
const QUEUE_MAX: Duration = Duration::from_millis(500);
const STANDING_FOR: Duration = Duration::from_millis(600);

/// The same within a region. Large responses also queue there for a busy processor, and a healthy
/// cluster must refuse nothing that it can serve before claims time out.
const NEARBY_DELAY_MAX: Duration = Duration::from_millis(1800);

/// The queue that a limited path aims at. It is far below the shortest lease of two seconds.
const QUEUE_TARGET: Duration = Duration::from_millis(400);

/// A throttled disk takes longer for a larger batch, so its queue hides in its sync time. No more
/// than this counts as the path's own, which leaves a claim time to be decided.
const EMPTY_MAX: Duration = Duration::from_millis(2200);

/// After a path has had no queue for this long, its window doubles every second.
const CLEAR_FOR: Duration = Duration::from_secs(2);

/// The limit ends when it has not been reached for this long.
const UNUSED_FOR: Duration = Duration::from_secs(5);

/// The shortest period over which the delivered rate is averaged.
const RATE_PERIOD: Duration = Duration::from_millis(1500);

/// Each window gets the geometric mean of itself and this on top. That favours small windows, so
/// processes that share a link converge, although each sees a slightly different queue.
const FAIRNESS_BYTES: f64 = 2048.0;

/// What a path has done in one interval.
pub(super) struct Interval {
    pub(super) length: Duration,
    /// The bytes of the requests that it has completed.
    pub(super) delivered: usize,
    /// The duration of its fastest command, or else the age of its oldest. `None` if it was idle.
    pub(super) delay: Option<Duration>,
    /// How long requests usually run between their two writes.
    pub(super) running: Duration,
}

#[derive(Default)]
pub(super) struct Window {
    /// Bytes per second.
    rate: f64,
    queued_since: Option<Instant>,
    limit: Option<Limit>,
}

#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) bytes: usize,
    pub(super) cause: Bottleneck,
    pub(super) reached_at: Option<Instant>,
    /// When the path last had some queue.
    busy_at: Instant,
}

impl Window {
    pub(super) fn limit(&self) -> Option<Limit> {
        self.limit
    }

    /// Records that a key did not fit.
    pub(super) fn note_reached(&mut self, now: Instant) {
        if let Some(limit) = &mut self.limit {
            limit.reached_at = Some(now);
        }
    }

    pub(super) fn adapt(&mut self, interval: &Interval, conditions: &Conditions, now: Instant) {
        let empty = conditions.empty().min(EMPTY_MAX);
        let queue = interval.delay.unwrap_or_default().saturating_sub(empty);
        let is_tolerated =
            conditions.round_trip < NEARBY && interval.delay <= Some(NEARBY_DELAY_MAX);
        let is_queued = queue > QUEUE_MAX + conditions.round_trip && !is_tolerated;
        let duration = interval.running + 2 * (empty + QUEUE_TARGET);

        // Under a long queue, the path shows its capacity, and the earlier rate is obsolete.
        let period = if is_queued { RATE_PERIOD } else { duration.max(RATE_PERIOD) };
        let latest = interval.delivered as f64 / interval.length.as_secs_f64();
        // A path that runs empty after a spell of refusals has not become any slower.
        let is_starved = self.limit.is_some() && queue <= QUEUE_TARGET / 2 && latest < self.rate;
        if !is_starved {
            self.rate += (latest - self.rate) * interval.length.div_duration_f64(period).min(1.0);
        }

        self.queued_since = is_queued.then(|| self.queued_since.unwrap_or(now));
        let is_standing = self.queued_since.is_some_and(|since| now >= since + STANDING_FOR);
        if let Some(cause) = conditions.bottleneck.filter(|_| is_standing) {
            self.limit.get_or_insert(Limit { bytes: 0, cause, reached_at: None, busy_at: now });
        }
        let Some(limit) = &mut self.limit else { return };

        if let Some(cause) = conditions.bottleneck.filter(|_| queue > QUEUE_TARGET / 2) {
            limit.cause = cause;
            limit.busy_at = now;
        }

        // With a slow API, the queue is a small part of a request, and growth would take minutes.
        let growth = now.saturating_duration_since(limit.busy_at + CLEAR_FOR).as_secs_f64().exp2();
        let bytes = self.rate * duration.as_secs_f64();
        let fair = (bytes + (bytes * FAIRNESS_BYTES).sqrt()).max(FAIRNESS_BYTES);
        limit.bytes = (fair * growth) as usize;

        let used_at = limit.reached_at.map_or(limit.busy_at, |at| at.max(limit.busy_at));
        if now > used_at + UNUSED_FOR {
            self.limit = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    const LINK: Option<Bottleneck> = Some(Bottleneck::Link([NodeId(1), NodeId(2)]));
    const DISK: Option<Bottleneck> = Some(Bottleneck::Disk(NodeId(1)));

    /// Whether these delays, one every 300 ms, leave the path limited.
    fn is_limited(conditions: Conditions, delays_ms: &[u64]) -> bool {
        let length = Duration::from_millis(300);
        let mut window = Window::default();
        let mut now = Instant::now();
        for delay in delays_ms.iter().map(|ms| Some(Duration::from_millis(*ms))) {
            now += length;
            let interval = Interval { length, delivered: 60_000, delay, running: Duration::ZERO };
            window.adapt(&interval, &conditions, now);
        }
        window.limit().is_some()
    }

    fn conditions(round_trip_ms: u64, sync_ms: u64, bottleneck: Option<Bottleneck>) -> Conditions {
        let round_trip = Duration::from_millis(round_trip_ms);
        Conditions { round_trip, sync: Duration::from_millis(sync_ms), bottleneck }
    }

    #[test]
    fn standing_queue_at_a_link_or_a_disk_limits_a_path() {
        assert!(is_limited(conditions(80, 0, LINK), &[900; 3]));
        assert!(is_limited(conditions(0, 2000, DISK), &[3000; 3]));
    }

    #[test]
    fn other_delays_limit_nothing() {
        assert!(!is_limited(conditions(80, 0, LINK), &[900, 900, 100, 900, 900]), "bursts");
        assert!(!is_limited(conditions(80, 0, LINK), &[160; 9]), "one slow follower");
        assert!(!is_limited(conditions(700, 0, LINK), &[1400; 9]), "distance");
        assert!(!is_limited(conditions(0, 800, DISK), &[1600; 9]), "a slow sync");
        assert!(!is_limited(conditions(80, 0, None), &[3000; 9]), "busy processors");
        assert!(!is_limited(conditions(0, 0, LINK), &[1500; 9]), "a busy region");
    }

    #[test]
    fn limit_ends_after_the_queue() {
        let delays = [&[900; 3][..], &[90; 18]].concat();
        assert!(!is_limited(conditions(80, 0, LINK), &delays));
    }
}
