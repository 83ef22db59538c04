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
//!   the other callers together have had half as many failures as trip it. The same rule holds for
//!   identities, because one client with changing cookies looks like many callers.
//! - It lets a *trial* request through at intervals, to notice the recovery. The worst caller, the
//!   other callers who have failed, and everybody else each have their own trials. Bad requests
//!   therefore cannot use up the trials of good ones.
//!
//! A health check or a probe can show that the API is [down](super::outage) without a key. The
//! route's streak then holds everybody back from its first failure on, and has few trials. When
//! that evidence ends, the streak holds back only if it has tripped, and a trial is due at once.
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

/// When the first trial is due while the API seems down. It soon exposes a wrong probe or check.
const DOWN_FIRST_TRIAL: Duration = Duration::from_secs(1);

/// The time between the later trials, each of which is likely to block a key.
const DOWN_TRIAL_INTERVAL: Duration = Duration::from_secs(15);

/// What a failure suggests, from the narrowest cause to the widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    /// Another 4xx than 429. It is about its caller, and any stranger can cause a 401.
    Rejection,
    /// A 429, whose limit may be the caller's or the whole route's.
    Limit,
    /// Another 5xx than 503, or no response.
    Error,
    /// A 503.
    Unavailable,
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
    /// The time between two trials of a streak that has tripped this long ago.
    pub(super) trial_interval: fn(Duration) -> Duration,
    /// Which requests count as one route.
    pub(super) route: fn(Source) -> u64,
}

/// The streak of each route, which no other route's success ends, and one across all routes, which
/// finds a total failure before each route has had a streak of its own.
///
/// Unlisted paths that differ only in IDs are separate routes, but probably go down together. They
/// share one more streak, which never trips and holds them back only while the API is down.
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

    /// Ends the streaks of `source`. If its request was sent before their first failure, the API
    /// may have become unavailable since, so a 503 is remembered.
    pub(super) fn succeeded(&mut self, source: Source, follows_failure: bool) {
        self.overall = None;
        if self.routes.is_empty() {
            return;
        }
        for key in self.keys(source) {
            match self.routes.get_mut(&key) {
                Some(streak) if !follows_failure && streak.widest == Failure::Unavailable => {
                    streak.forget_counts();
                }
                _ => drop(self.routes.remove(&key)),
            }
        }
    }

    /// Counts a failure, and returns whether it has tripped a streak.
    pub(super) fn failed(&mut self, source: Source, failure: Failure, may_trip: bool) -> bool {
        let overall = self.overall.get_or_insert_with(|| Streak::new(self.overall_limits));
        let mut has_tripped = overall.add(source, failure, may_trip);

        let own_key = (self.route_limits.route)(source);
        for key in self.keys(source) {
            if self.routes.len() >= TRACKED_MAX && !self.routes.contains_key(&key) {
                self.evict_weakest();
            }
            let route = self.routes.entry(key).or_insert_with(|| Streak::new(self.route_limits));
            has_tripped |= route.add(source, failure, may_trip && key == own_key);
        }
        has_tripped
    }

    /// Whether the latest request has failed, or the latest one on the route of `source`.
    pub(super) fn is_failing(&self, source: Source) -> bool {
        self.of(source).any(|streak| !streak.is_stale())
    }

    /// The widest failure since the last success on the route of `source`, however long ago.
    pub(super) fn widest_failure(&self, source: Source) -> Option<Failure> {
        self.routes.get(&source.shape).map(|streak| streak.widest)
    }

    /// Notes whether the API of `source` seems down.
    pub(super) fn observe(&mut self, source: Source, is_down: bool) {
        let Some(streak) = self.routes.get_mut(&source.shape) else { return };
        let was_down = std::mem::replace(&mut streak.is_down, is_down);
        if was_down && !is_down {
            self.update(source, Streak::restart_trials);
        }
    }

    /// When `source` gets its next trial, if its requests are held back until then.
    pub(super) fn next_trial(&self, source: Source) -> Option<Instant> {
        let latest = self.of(source).filter_map(|streak| streak.next_trial(source)).max();
        latest.filter(|at| Instant::now() < *at)
    }

    /// Counts a request as a trial, if one is due.
    pub(super) fn begin_trial(&mut self, source: Source) {
        if self.next_trial(source).is_none() {
            self.update(source, |streak| streak.begin_trial(source));
        }
    }

    fn keys(&self, source: Source) -> impl Iterator<Item = u64> + use<> {
        let route = (self.route_limits.route)(source);
        std::iter::once(route).chain((source.shape != route).then_some(source.shape))
    }

    fn of(&self, source: Source) -> impl Iterator<Item = &Streak> {
        self.overall.iter().chain(self.keys(source).filter_map(|key| self.routes.get(&key)))
    }

    fn update(&mut self, source: Source, change: impl Fn(&mut Streak)) {
        self.overall.iter_mut().for_each(&change);
        for key in self.keys(source) {
            self.routes.get_mut(&key).into_iter().for_each(&change);
        }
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
    callers: Ranking,
    identities: Ranking,
    routes: Vec<u64>,
    widest: Failure,
    /// What the latest probe or health check has shown.
    is_down: bool,
    /// Its trials become rarer from this time on.
    tripped_at: Option<Instant>,
    /// When a [`Group`] that has had no trial gets one.
    first_trial_at: Instant,
    /// The latest trial of each [`Group`].
    trials: [Option<Instant>; 3],
}

impl Streak {
    fn new(limits: &'static Limits) -> Self {
        let now = Instant::now();
        Self {
            limits,
            started_at: now,
            active_at: now,
            failures: 0,
            callers: Ranking::default(),
            identities: Ranking::default(),
            routes: Vec::new(),
            widest: Failure::Rejection,
            is_down: false,
            tripped_at: None,
            first_trial_at: now + DOWN_FIRST_TRIAL,
            trials: [None; 3],
        }
    }

    /// Counts a failure, and returns whether it has tripped the streak.
    fn add(&mut self, source: Source, failure: Failure, may_trip: bool) -> bool {
        let route = (self.limits.route)(source);
        if self.is_stale() {
            *self = Self::new(self.limits);
        }
        let now = Instant::now();
        (self.failures, self.active_at) = (self.failures + 1, now);
        self.widest = self.widest.max(failure);
        self.callers.add(source.caller);
        self.identities.add(source.identity);
        if self.routes.len() < TRACKED_MAX && !self.routes.contains(&route) {
            self.routes.push(route);
        }
        let trips = may_trip
            && self.tripped_at.is_none()
            && self.failures >= self.limits.failures
            && now >= self.started_at + self.limits.duration;
        if trips {
            self.tripped_at = Some(now);
            self.first_trial_at = now + self.backoff(now);
        }
        trips
    }

    /// Keeps only what is known about an outage, and the times of its trials.
    fn forget_counts(&mut self) {
        let Self { widest, is_down, first_trial_at, trials, .. } = *self;
        *self = Self { widest, is_down, first_trial_at, trials, ..Self::new(self.limits) };
    }

    /// Makes a trial due, unless its group has just had one. A probe may pass and fail by turns.
    fn restart_trials(&mut self) {
        let now = Instant::now();
        self.tripped_at = self.tripped_at.and(Some(now));
        self.first_trial_at = self.first_trial_at.min(now);
    }

    fn next_trial(&self, source: Source) -> Option<Instant> {
        let group = self.group(source)?;
        let Some(latest) = self.trials[group as usize] else { return Some(self.first_trial_at) };
        let is_rarer = matches!(group, Group::WorstCaller)
            && !self.is_down
            && self.is_widespread(&self.callers)
            && Some(latest) >= self.tripped_at;
        let intervals = if is_rarer { WORST_CALLER_INTERVALS } else { 1 };
        Some(latest + self.trial_interval(latest) * intervals)
    }

    fn begin_trial(&mut self, source: Source) {
        if let Some(group) = self.group(source) {
            self.active_at = Instant::now();
            self.trials[group as usize] = Some(self.active_at);
        }
    }

    /// Returns `None` if the streak does not hold back requests from `source`.
    fn group(&self, source: Source) -> Option<Group> {
        if self.is_stale() || !(self.is_down || self.tripped_at.is_some()) {
            return None;
        }
        let group = match self.callers.position(source.caller) {
            Some(0) => Group::WorstCaller,
            Some(_) => Group::FailedCallers,
            None => Group::OtherCallers,
        };
        let has_failed = || self.routes.contains(&(self.limits.route)(source));
        (self.is_down || (has_failed() && self.extends_to(source))).then_some(group)
    }

    fn extends_to(&self, source: Source) -> bool {
        let covers = |ranking: &Ranking, key| match (ranking.position(key), self.widest) {
            (Some(0), _) => true,
            (None, Failure::Rejection) => false,
            // A few clients that exceed their own rate limits show nothing about the others.
            (None, Failure::Limit) => ranking.0.len() as u64 >= self.limits.failures,
            _ => self.is_widespread(ranking),
        };
        covers(&self.callers, source.caller) && covers(&self.identities, source.identity)
    }

    fn is_widespread(&self, ranking: &Ranking) -> bool {
        let worst = ranking.0.first().map_or(0, |(_, failures)| *failures);
        2 * (self.failures - worst) >= self.limits.failures
    }

    /// The time from a trial at `at` to the next one.
    fn trial_interval(&self, at: Instant) -> Duration {
        if self.is_down { DOWN_TRIAL_INTERVAL } else { self.backoff(at) }
    }

    fn backoff(&self, at: Instant) -> Duration {
        let age = self.tripped_at.map(|tripped_at| at.saturating_duration_since(tripped_at));
        (self.limits.trial_interval)(age.unwrap_or_default())
    }

    fn is_stale(&self) -> bool {
        let shortest = (self.limits.trial_interval)(Duration::ZERO) * IDLE_INTERVALS_MAX;
        self.active_at.elapsed() > shortest.max(self.trial_interval(self.active_at) * 2)
    }
}

/// Callers or identities with their failures, most first.
#[derive(Default)]
struct Ranking(Vec<(u64, u64)>);

impl Ranking {
    fn position(&self, key: u64) -> Option<usize> {
        self.0.iter().position(|(own, _)| *own == key)
    }

    fn add(&mut self, key: u64) {
        if let Some(position) = self.position(key) {
            self.0[position].1 += 1;
            self.0.sort_by_key(|(_, failures)| std::cmp::Reverse(*failures));
        } else {
            self.0.truncate(TRACKED_MAX - 1);
            self.0.push((key, 1));
        }
    }
}
