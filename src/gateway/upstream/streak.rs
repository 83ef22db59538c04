//! Consecutive failures, and the callers that they are evidence for.
//!
//! A failure may be the fault of its request. A streak therefore holds back only the caller with
//! the most failures, until other callers fail too, and only on operations that have failed.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

/// How many callers, and how many operations, a streak tells apart.
const TRACKED_MAX: usize = 256;

/// A tripped streak is forgotten after this many trial intervals without a trial or a failure.
const IDLE_INTERVALS_MAX: u32 = 6;

/// How much rarer the trials of the worst caller are while other callers make trials too.
const WORST_CALLER_INTERVALS: u32 = 4;

/// Digests of the caller and the operation of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Source {
    caller: u64,
    operation: u64,
}

impl Source {
    pub(crate) fn new(caller: impl Hash, operation: &str) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self { caller: HASHER.hash_one(caller), operation: HASHER.hash_one(operation) }
    }
}

/// Each group has its own trials, so that bad requests cannot use up those of other callers.
#[derive(Clone, Copy)]
enum Group {
    WorstCaller,
    FailedCallers,
    OtherCallers,
}

pub(super) struct Limits {
    /// The failures that trip a streak. Half as many from other callers extend it to everybody.
    pub(super) failures: u64,
    /// The shortest time over which they must occur.
    pub(super) duration: Duration,
    pub(super) trial_interval: Duration,
}

/// The failures since the last success. Its owner drops it on a success.
pub(super) struct Streak {
    limits: &'static Limits,
    started_at: Instant,
    active_at: Instant,
    failures: u64,
    /// Failures by caller, most first.
    callers: Vec<(u64, u64)>,
    operations: Vec<u64>,
    /// The next trial of each [`Group`], once the streak has tripped.
    trials: Option<[Instant; 3]>,
}

impl Streak {
    pub(super) fn new(limits: &'static Limits) -> Self {
        let now = Instant::now();
        Self {
            limits,
            started_at: now,
            active_at: now,
            failures: 0,
            callers: Vec::new(),
            operations: Vec::new(),
            trials: None,
        }
    }

    /// Counts a failure, and returns whether it has tripped the streak.
    pub(super) fn add(&mut self, Source { caller, operation }: Source, may_trip: bool) -> bool {
        if self.trials.is_some() && self.is_stale() {
            *self = Self::new(self.limits);
        }
        let now = Instant::now();
        (self.failures, self.active_at) = (self.failures + 1, now);
        if let Some((_, failures)) = self.callers.iter_mut().find(|it| it.0 == caller) {
            *failures += 1;
            self.callers.sort_by_key(|it| std::cmp::Reverse(it.1));
        } else {
            self.callers.truncate(TRACKED_MAX - 1);
            self.callers.push((caller, 1));
        }
        if self.operations.len() < TRACKED_MAX && !self.operations.contains(&operation) {
            self.operations.push(operation);
        }
        let trips = may_trip
            && self.trials.is_none()
            && self.failures >= self.limits.failures
            && now >= self.started_at + self.limits.duration;
        if trips {
            self.trials = Some([now + self.limits.trial_interval; 3]);
        }
        trips
    }

    /// Whether a request from `source` is expected to fail, and is not due as a trial.
    pub(super) fn holds_back(&self, source: Source) -> bool {
        let trial = self.trials.and_then(|trials| Some(trials[self.group(source)? as usize]));
        trial.is_some_and(|at| Instant::now() < at)
    }

    /// Returns whether a request may be sent, and counts it as a trial if one is due.
    pub(super) fn admit(&mut self, source: Source) -> bool {
        if self.holds_back(source) {
            return false;
        }
        let (group, now) = (self.group(source), Instant::now());
        let intervals = match group {
            Some(Group::WorstCaller) if self.is_widespread() => WORST_CALLER_INTERVALS,
            _ => 1,
        };
        if let (Some(group), Some(trials)) = (group, &mut self.trials) {
            trials[group as usize] = now + self.limits.trial_interval * intervals;
            self.active_at = now;
        }
        true
    }

    /// Returns `None` if the streak says nothing about requests from `source`.
    fn group(&self, source: Source) -> Option<Group> {
        if self.is_stale() || !self.operations.contains(&source.operation) {
            return None;
        }
        match self.callers.iter().position(|it| it.0 == source.caller) {
            Some(0) => Some(Group::WorstCaller),
            _ if !self.is_widespread() => None,
            Some(_) => Some(Group::FailedCallers),
            None => Some(Group::OtherCallers),
        }
    }

    fn is_widespread(&self) -> bool {
        let worst = self.callers.first().map_or(0, |it| it.1);
        2 * (self.failures - worst) >= self.limits.failures
    }

    fn is_stale(&self) -> bool {
        self.active_at.elapsed() > self.limits.trial_interval * IDLE_INTERVALS_MAX
    }
}
