//! Retries a shard request with exponential backoff until it gets a definite reply.

use crate::time::Millis;

/// The initial backoff, roughly the time needed to retry on another node.
pub const BACKOFF_FIRST: Millis = Millis::new(50);

/// The maximum backoff. A recovered shard is detected within this time, and during an outage each
/// waiting execution sends one small request per interval.
pub const BACKOFF_MAX: Millis = Millis::new(BACKOFF_FIRST.get() << DOUBLINGS_MAX);

/// The maximum number of times the backoff doubles.
const DOUBLINGS_MAX: u32 = 6;

/// Retry state for a request, with at most one try in flight.
///
/// Retries are unlimited, because a decision must reach the shard as long as the process is
/// running. [`BACKOFF_MAX`] bounds their rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct RetryLoop {
    phase: Phase,
    /// Consecutive failures, capped at [`DOUBLINGS_MAX`].
    failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The try with this number is in flight.
    Awaiting(u32),
    /// The next try is due at this time.
    DueAt(Millis),
}

impl RetryLoop {
    /// Creates a loop whose first try is in flight.
    pub(super) const fn sent(number: u32) -> Self {
        Self { phase: Phase::Awaiting(number), failures: 0 }
    }

    /// Creates a loop whose first try is due at `at`.
    pub(super) const fn due(at: Millis) -> Self {
        Self { phase: Phase::DueAt(at), failures: 0 }
    }

    /// Returns the number of the try in flight.
    pub(super) const fn awaited(&self) -> Option<u32> {
        match self.phase {
            Phase::Awaiting(number) => Some(number),
            Phase::DueAt(_) => None,
        }
    }

    /// Accepts a reply if try `number` is in flight. The next try is then due immediately, unless
    /// the caller reschedules it.
    pub(super) fn takes(&mut self, number: u32, now: Millis) -> bool {
        let awaited = self.phase == Phase::Awaiting(number);
        if awaited {
            self.phase = Phase::DueAt(now);
        }
        awaited
    }

    /// Returns when the next try is due, or `None` while one is in flight.
    pub(super) const fn due_at(&self) -> Option<Millis> {
        match self.phase {
            Phase::Awaiting(_) => None,
            Phase::DueAt(at) => Some(at),
        }
    }

    /// Whether a try is due.
    pub(super) fn is_due(&self, now: Millis) -> bool {
        self.due_at().is_some_and(|at| at <= now)
    }

    /// Marks try `number` as in flight.
    pub(super) const fn resent(&mut self, number: u32) {
        self.phase = Phase::Awaiting(number);
    }

    /// Schedules the next try after a failure, with a backoff of at most `longest`.
    pub(super) fn failed(&mut self, now: Millis, longest: Millis) {
        let pause = Millis::new(BACKOFF_FIRST.get() << self.failures);
        self.phase = Phase::DueAt(now.plus(pause.min(longest)));
        if self.failures < DOUBLINGS_MAX {
            self.failures += 1;
        }
    }

    /// Delays a scheduled try until at least `until`.
    pub(super) fn postpone(&mut self, until: Millis) {
        if let Phase::DueAt(at) = &mut self.phase {
            *at = until.max(*at);
        }
    }

    /// Resets the backoff and schedules the next try at `next`.
    pub(super) const fn succeeded(&mut self, next: Millis) {
        *self = Self::due(next);
    }
}
