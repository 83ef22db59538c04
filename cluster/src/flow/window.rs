//! Chooses how many bytes a path may promise to store.
//!
//! No fixed limit would do. Suppose that a link carries 1 MB a second. If the API takes 100 ms, a
//! limit of 2 MB builds a queue of almost two seconds. If it takes ten seconds, the same limit
//! leaves the link mostly idle, because the promised responses do not exist yet.
//!
//! By Little's law, the bytes between claim and completion are the delivered rate times the
//! duration of a request. The window is that rate times the duration that a request *should* have:
//! the API's own time, and two writes with a short queue. A longer queue therefore shrinks it, and
//! a shorter one lets it grow. Each stored response admits the next key, so the link stays full.

use std::time::{Duration, Instant};

use super::conditions::Conditions;
use super::stall::{Earlier, Progress, Stalls};
use crate::links::Bottleneck;
use crate::timings::{EMPTY_MAX, NEARBY_DELAY_MAX, QUEUE_MAX, QUEUE_TARGET, is_distant};

/// How long a queue must last. A burst or a few retransmissions pass sooner.
const STANDING_FOR: Duration = Duration::from_millis(600);

/// After a path has had no queue for this long, its window doubles every second.
const CLEAR_FOR: Duration = Duration::from_secs(2);

/// The limit ends when it has not been reached for this long.
const UNUSED_FOR: Duration = Duration::from_secs(5);

/// The shortest period over which the delivered rate is averaged.
const RATE_PERIOD: Duration = Duration::from_millis(1500);

/// Each window gets the geometric mean of itself and this on top. That favours small windows, so
/// processes that share a link converge, although each sees a slightly different queue.
const FAIRNESS_BYTES: f64 = 2048.0;

/// A process that sends less than this share of a full link's traffic does not cause its queue.
/// Its window may be this many times as large, because its requests wait behind those of others.
const LIGHT_SHARE: f64 = 1.0 / 3.0;
const LIGHT_HEADROOM: f64 = 3.0;

/// Beyond this queue, no process counts as light. Many light ones can fill a link too.
const LIGHT_QUEUE_MAX: Duration = Duration::from_millis(1500);

/// A flood builds a long queue before it is limited, and that queue holds up the deliveries of a
/// light process too. While it drains, such a process may use this share of the link.
const ONSET_SHARE: f64 = 1.0 / 5.0;
const ONSET: Duration = Duration::from_secs(7);

/// A longer queue earns no larger window, so that many processes cannot let it grow.
const ONSET_QUEUE_MAX: Duration = Duration::from_secs(2);

/// What a path has done in one interval.
pub(super) struct Interval {
    pub(super) length: Duration,
    /// The bytes of the requests that it has completed.
    pub(super) delivered: usize,
    /// The bytes per second of its recent keys, including the refused ones.
    pub(super) asked: f64,
    /// The duration of its fastest command, and the age of its oldest undecided one.
    pub(super) fastest: Option<Duration>,
    pub(super) oldest: Option<Duration>,
    /// How long requests usually run between their two writes.
    pub(super) running: Duration,
}

impl Interval {
    /// `None` if the path was idle.
    fn delay(&self) -> Option<Duration> {
        self.fastest.or(self.oldest)
    }

    fn progress(&self, conditions: &Conditions) -> Progress {
        // The reported sync time may still be that of the stall.
        let prompt = 2 * conditions.round_trip + QUEUE_TARGET / 2;
        let is_late = self.fastest.max(self.oldest) > Some(prompt);

        match self.fastest {
            None if is_late || conditions.bottleneck.is_some() => Progress::None,
            Some(_) if is_late => Progress::Late,
            _ => Progress::Prompt,
        }
    }
}

#[derive(Default)]
pub(super) struct Window {
    /// Bytes per second.
    rate: f64,
    queued_since: Option<Instant>,
    limit: Option<Limit>,
    stalls: Stalls,
}

#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) bytes: usize,
    /// The window for a holder that asks for little beside a flood. A flood at every gateway leaves
    /// each a small window, and half of that is less than such a holder's due share of the link.
    pub(super) modest_bytes: usize,
    pub(super) cause: Bottleneck,
    pub(super) reached_at: Option<Instant>,
    since: Instant,
    /// When the path last had some queue.
    busy_at: Instant,
}

/// In bytes per second.
struct Rates {
    delivered: f64,
    asked: f64,
    /// What the full link carries for all processes. It is zero if a disk is the bottleneck.
    link: f64,
}

impl Limit {
    /// `duration` is what a request should take.
    fn resize(&mut self, rates: &Rates, duration: Duration, queue: Duration, now: Instant) {
        let light_rate = LIGHT_SHARE * rates.link;
        let is_queue_short = queue <= LIGHT_QUEUE_MAX;
        let is_onset = now < self.since + ONSET;
        let present = (duration + 2 * queue.min(ONSET_QUEUE_MAX)).as_secs_f64();

        let mut rate = rates.delivered;
        if is_queue_short {
            rate = rate.max(light_rate.min(LIGHT_HEADROOM * rate));
        }
        let mut bytes = rate * duration.as_secs_f64();
        if is_onset && rates.asked < light_rate {
            bytes = bytes.max(ONSET_SHARE * rates.link * present);
        }

        // With a slow API, the queue is a small part of a request, and growth would take minutes.
        let growth = now.saturating_duration_since(self.busy_at + CLEAR_FOR).as_secs_f64().exp2();
        let fair = (bytes + (bytes * FAIRNESS_BYTES).sqrt()).max(FAIRNESS_BYTES);
        self.bytes = (fair * growth) as usize;

        let modest = if is_queue_short || is_onset { light_rate * present } else { 0.0 };
        self.modest_bytes = self.bytes.max(modest as usize);
    }
}

impl Window {
    pub(super) fn limit(&self) -> Option<Limit> {
        self.limit
    }

    /// Whether a new window would do as well.
    pub(super) fn is_at_rest(&self) -> bool {
        self.limit.is_none() && !self.stalls.is_on_trial()
    }

    /// Records that a key did not fit.
    pub(super) fn note_reached(&mut self, now: Instant) {
        if let Some(limit) = &mut self.limit {
            limit.reached_at = Some(now);
        }
    }

    pub(super) fn adapt(&mut self, interval: &Interval, conditions: &Conditions, now: Instant) {
        self.recover_from_stall(interval, conditions, now);

        let empty = conditions.empty().min(EMPTY_MAX);
        let queue = interval.delay().unwrap_or_default().saturating_sub(empty);
        let is_tolerated =
            !is_distant(conditions.round_trip) && interval.delay() <= Some(NEARBY_DELAY_MAX);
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
            self.stalls.note_queue(now);
            let first = Limit {
                bytes: 0,
                modest_bytes: 0,
                cause,
                reached_at: None,
                since: now,
                busy_at: now,
            };
            self.limit.get_or_insert(first);
        }
        let Some(limit) = &mut self.limit else { return };

        if let Some(cause) = conditions.bottleneck.filter(|_| queue > QUEUE_TARGET / 2) {
            limit.cause = cause;
            limit.busy_at = now;
        }

        let link = match limit.cause {
            Bottleneck::Link(_) => conditions.link_rate,
            Bottleneck::Disk(_) => 0.0,
        };
        let rates = Rates { delivered: self.rate, asked: interval.asked, link };
        limit.resize(&rates, duration, queue, now);

        let used_at = limit.reached_at.map_or(limit.busy_at, |at| at.max(limit.busy_at));
        if now > used_at + UNUSED_FOR {
            self.limit = None;
        }
    }

    fn recover_from_stall(&mut self, interval: &Interval, conditions: &Conditions, now: Instant) {
        let before = Earlier { rate: self.rate, was_limited: self.limit.is_some() };
        let progress = interval.progress(conditions);

        if let Some(earlier) = self.stalls.observe(progress, interval.length, before, now) {
            self.rate = self.rate.max(earlier.rate);
            self.limit = self.limit.filter(|_| earlier.was_limited);
        }
    }
}

#[cfg(test)]
mod tests;
