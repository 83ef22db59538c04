//! Counts consecutive failures of the API, and decides whose requests to hold back because of them.
//!
//! Each request that is sent to a failing API can block its key. The obvious answer is a circuit
//! breaker, which refuses everything after some failures in a row. But suppose that one caller's
//! requests crash a handler. That caller could then have everybody's payments refused. And if only
//! `/refunds` is broken, the successes of `/payments` would keep a common breaker from ever
//! tripping.
//!
//! So failures are counted in *streaks*. Each route has one, which only a success on that route
//! ends. One more covers all routes, and finds a total outage sooner. A streak *trips* after enough
//! failures over enough time, as its [`Limits`] say, and then holds requests back by these rules:
//!
//! - It holds back only requests on routes that have failed in it.
//! - At first, it holds back only the caller with the most failures. It extends to everybody once
//!   the other callers together have had half as many failures as trip it.
//! - It lets a *trial* request through at intervals, to notice the recovery. The worst caller, the
//!   other callers who have failed, and everybody else each have their own trials. Bad requests
//!   therefore cannot use up the trials of good ones.
//!
//! A streak is forgotten after a while without a trial or a failure. `failures` says what it means
//! to hold a request back: avoiding one replica, or refusing a new key.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::source::Source;

/// How many callers, and how many routes, are told apart.
const TRACKED_MAX: usize = 256;

/// A streak is forgotten after this many of its first trial intervals without a trial or a failure,
/// or after two of its latest ones if that is later.
const IDLE_INTERVALS_MAX: u32 = 6;

/// How much rarer the trials of the worst caller are while other callers make trials too.
const WORST_CALLER_INTERVALS: u32 = 4;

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
    /// The time between two trials of a streak that has tripped this long ago.
    pub(super) trial_interval: fn(Duration) -> Duration,
    /// Which requests count as one route.
    pub(super) route: fn(Source) -> u64,
}

/// The streak of each route, which no other route's success ends, and one across all routes, which
/// finds a total failure before each route has had a streak of its own.
pub(super) struct Streaks {
    route_limits: &'static Limits,
    overall_limits: &'static Limits,
    routes: HashMap<u64, Streak>,
    overall: Option<Streak>,
}

impl Streaks {
    pub(super) fn new(route_limits: &'static Limits, overall_limits: &'static Limits) -> Self {
        Self { route_limits, overall_limits, routes: HashMap::new(), overall: None }
    }

    pub(super) fn succeeded(&mut self, source: Source) {
        self.overall = None;
        if !self.routes.is_empty() {
            self.routes.remove(&self.key(source));
        }
    }

    /// Counts a failure, and returns whether it has tripped a streak.
    pub(super) fn failed(&mut self, source: Source, may_trip: bool) -> bool {
        let key = self.key(source);
        if self.routes.len() >= TRACKED_MAX && !self.routes.contains_key(&key) {
            self.evict_weakest();
        }
        let route = self.routes.entry(key).or_insert_with(|| Streak::new(self.route_limits));
        let overall = self.overall.get_or_insert_with(|| Streak::new(self.overall_limits));
        [route, overall].map(|streak| streak.add(source, may_trip)).contains(&true)
    }

    /// Whether the latest request has failed, or the latest one on the route of `source`.
    pub(super) fn is_failing(&self, source: Source) -> bool {
        self.of(source).any(|streak| !streak.is_stale())
    }

    /// Whether a request from `source` is expected to fail, and is not due as a trial.
    pub(super) fn holds_back(&self, source: Source) -> bool {
        self.of(source).any(|streak| streak.holds_back(source))
    }

    /// Returns whether a request may be sent, and counts it as a trial if one is due.
    pub(super) fn admit(&mut self, source: Source) -> bool {
        if self.holds_back(source) {
            return false;
        }
        let key = self.key(source);
        for streak in self.overall.iter_mut().chain(self.routes.get_mut(&key)) {
            streak.begin_trial(source);
        }
        true
    }

    fn key(&self, source: Source) -> u64 {
        (self.route_limits.route)(source)
    }

    fn of(&self, source: Source) -> impl Iterator<Item = &Streak> {
        self.overall.iter().chain(self.routes.get(&self.key(source)))
    }

    /// Paths that fail once each, however many, do not displace a route that keeps failing.
    fn evict_weakest(&mut self) {
        let weight = |streak: &Streak| (!streak.is_stale(), streak.failures, streak.active_at);
        if let Some((&key, _)) = self.routes.iter().min_by_key(|(_, streak)| weight(streak)) {
            self.routes.remove(&key);
        }
    }
}

/// The failures since the last success. Its owner drops it on a success.
struct Streak {
    limits: &'static Limits,
    started_at: Instant,
    active_at: Instant,
    failures: u64,
    /// Failures by caller, most first.
    callers: Vec<(u64, u64)>,
    routes: Vec<u64>,
    tripped_at: Option<Instant>,
    /// The next trial of each [`Group`], once the streak has tripped.
    trials: Option<[Instant; 3]>,
}

impl Streak {
    fn new(limits: &'static Limits) -> Self {
        let now = Instant::now();
        Self {
            limits,
            started_at: now,
            active_at: now,
            failures: 0,
            callers: Vec::new(),
            routes: Vec::new(),
            tripped_at: None,
            trials: None,
        }
    }

    /// Counts a failure, and returns whether it has tripped the streak.
    fn add(&mut self, source: Source, may_trip: bool) -> bool {
        let caller = source.caller;
        let route = (self.limits.route)(source);
        if self.is_stale() {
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
        if self.routes.len() < TRACKED_MAX && !self.routes.contains(&route) {
            self.routes.push(route);
        }
        let trips = may_trip
            && self.trials.is_none()
            && self.failures >= self.limits.failures
            && now >= self.started_at + self.limits.duration;
        if trips {
            self.tripped_at = Some(now);
            self.trials = Some([now + self.trial_interval(now); 3]);
        }
        trips
    }

    fn holds_back(&self, source: Source) -> bool {
        let trial = self.trials.and_then(|trials| Some(trials[self.group(source)? as usize]));
        trial.is_some_and(|at| Instant::now() < at)
    }

    fn begin_trial(&mut self, source: Source) {
        let group = self.group(source);
        let now = Instant::now();
        let intervals = match group {
            Some(Group::WorstCaller) if self.is_widespread() => WORST_CALLER_INTERVALS,
            _ => 1,
        };
        let next_at = now + self.trial_interval(now) * intervals;
        if let (Some(group), Some(trials)) = (group, &mut self.trials) {
            trials[group as usize] = next_at;
            self.active_at = now;
        }
    }

    /// Returns `None` if the streak says nothing about requests from `source`.
    fn group(&self, source: Source) -> Option<Group> {
        if self.is_stale() || !self.routes.contains(&(self.limits.route)(source)) {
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

    fn trial_interval(&self, now: Instant) -> Duration {
        (self.limits.trial_interval)(self.tripped_at.map_or(Duration::ZERO, |at| now - at))
    }

    fn is_stale(&self) -> bool {
        let shortest = (self.limits.trial_interval)(Duration::ZERO) * IDLE_INTERVALS_MAX;
        self.active_at.elapsed() > shortest.max(self.trial_interval(self.active_at) * 2)
    }
}
