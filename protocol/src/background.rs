//! Chooses the stored requests that a gateway resends, and when.
//!
//! The [`Scheduler`] is pure: its driver lists the requests, makes the attempts and reads the
//! clock. Attempts start one at a time, evenly spaced, and each takes a resend from the
//! [budget](OperationState) that also pays for the resends of waiting clients.
//!
//! Requests that have failed in the same way form a group, and the groups take turns. A group that
//! keeps failing only sends one request a second, so it cannot spend what live requests earn.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cause::Cause;
use crate::execution::resend::OperationState;
use crate::lease::Fence;
use crate::next::{Operation, next};
use crate::record::Record;
use crate::scope::RecordName;
use crate::stored::Obstacle;
use crate::time::{Millis, Timestamp};

/// The least time between two starts.
const SPACING: Millis = Millis::new(5);

/// The same in a gateway that is overloaded, and within a group that keeps failing.
const SLOW_SPACING: Millis = Millis::from_secs(1);

/// How soon requests that could not start are considered again.
const POLL: Millis = Millis::new(100);

/// The failures in a row after which a group slows down. A success pays for that many attempts, so
/// a backlog drains quickly even if most of its requests can never succeed.
const FAILURES_MAX: u32 = 16;

/// The most attempts that run in one group, and in all.
const GROUP_RUNNING_MAX: u64 = 32;
const RUNNING_MAX: u64 = 3 * GROUP_RUNNING_MAX;

/// How a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The name of the operation whose budget pays.
    pub operation: String,
    cause: Cause,
    finished_steps: u32,
    obstacle: Option<Obstacle>,
    /// What an operator asks for needs no budget.
    is_woken: bool,
}

/// A stored request, as a scan has found it.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its stored name.
    pub name: RecordName,
    /// The grant that its attempt succeeds.
    pub fence: Fence,
    /// Its group.
    pub kind: Kind,
    /// When its first attempt began.
    pub since: Timestamp,
    is_due: bool,
}

/// How a background attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    /// The request has an outcome.
    Finished,
    /// It still has none.
    Failed,
    /// The record has changed since the scan.
    Overtaken,
    /// The request was not sent.
    Postponed(Obstacle),
}

/// See the module. Its times are those of the budget's monotonic clock.
#[derive(Debug)]
pub struct Scheduler {
    /// The group that has waited longest for its turn is first.
    groups: VecDeque<Group>,
    next_start: Millis,
    seed: u64,
}

#[derive(Debug)]
struct Group {
    kind: Kind,
    /// In random order, so that gateways seldom choose the same request.
    due: Vec<Candidate>,
    running: u64,
    /// The attempts that have failed since the last success.
    failures: u32,
    /// When the group may start an attempt if it keeps failing.
    next_trial: Millis,
    /// Every other trial takes the newest request, which is the least likely to fail for good.
    tries_newest: bool,
}

impl Candidate {
    /// `None` unless gateways should take up the record's request, now or later.
    pub fn of(
        name: RecordName,
        record: &Record,
        operation_name: &str,
        operation: &Operation,
        now: Timestamp,
    ) -> Option<Self> {
        let is_due = next(record, operation, now)?.resend_at? <= now;
        let generation = record.generation()?;
        let stored = generation.stored.as_ref()?;
        let kind = Kind {
            operation: operation_name.to_owned(),
            cause: generation.latest_cause(),
            finished_steps: generation.journal.as_ref()?.steps.finished(),
            obstacle: stored.obstacle,
            is_woken: stored.is_woken,
        };
        Some(Self { name, fence: generation.fence, kind, since: generation.began_at(), is_due })
    }
}

impl Conclusion {
    /// The name used in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Overtaken => "overtaken",
            Self::Postponed(obstacle) => obstacle.name(),
        }
    }
}

impl Scheduler {
    /// `seed` determines the order of requests, and must differ between gateways.
    pub const fn new(seed: u64) -> Self {
        Self { groups: VecDeque::new(), next_start: Millis::ZERO, seed }
    }

    /// Replaces the waiting requests with those of a new scan.
    pub fn refresh(&mut self, mut found: Vec<Candidate>) {
        self.seed = self.seed.wrapping_add(1);
        found.retain(|candidate| candidate.is_due);
        found.sort_by_cached_key(|candidate| {
            xxh3_64_with_seed(candidate.name.as_bytes(), self.seed)
        });

        self.groups.iter_mut().for_each(|group| group.due.clear());
        for candidate in found {
            let known = self.groups.iter().position(|group| group.kind == candidate.kind);
            let position = known.unwrap_or_else(|| {
                self.groups.push_back(Group::new(candidate.kind.clone()));
                self.groups.len() - 1
            });
            self.groups[position].due.push(candidate);
        }
        self.groups.retain(|group| group.running > 0 || !group.due.is_empty());
    }

    /// Takes the request to resend now, if any. `withdraw` must call
    /// [`OperationState::withdraw_for_background`] for the operation that it is given.
    pub fn start(
        &mut self,
        now: Millis,
        is_overloaded: bool,
        mut withdraw: impl FnMut(&str) -> bool,
    ) -> Option<Candidate> {
        let running: u64 = self.groups.iter().map(|group| group.running).sum();
        if now < self.next_start || running >= RUNNING_MAX {
            return None;
        }

        let position = self.groups.iter().position(|group| {
            group.is_ready(now) && (group.kind.is_woken || withdraw(&group.kind.operation))
        })?;
        let mut group = self.groups.remove(position)?;
        let candidate = group.take(now);
        self.groups.push_back(group);
        self.next_start = now.plus(if is_overloaded { SLOW_SPACING } else { SPACING });
        candidate
    }

    /// Ends an attempt that [`Self::start`] has returned. `operation` is that of `kind`.
    pub fn conclude(
        &mut self,
        kind: &Kind,
        conclusion: Conclusion,
        operation: &mut OperationState,
    ) {
        let Some(group) = self.groups.iter_mut().find(|group| group.kind == *kind) else { return };
        group.running -= 1;
        match conclusion {
            Conclusion::Finished => {
                group.failures = 0;
                operation.deposit_for_background(FAILURES_MAX);
            }
            Conclusion::Failed => group.failures = group.failures.saturating_add(1),
            // Neither has reached the API, so another request may take its place.
            Conclusion::Overtaken | Conclusion::Postponed(_) => {
                group.next_trial = Millis::ZERO;
                if !kind.is_woken {
                    operation.deposit_for_background(1);
                }
            }
        }
    }

    /// When to call [`Self::start`] again, unless a scan or an attempt ends before that.
    pub fn wake_at(&self, now: Millis) -> Option<Millis> {
        let has_work = self.groups.iter().any(|group| !group.due.is_empty());
        has_work.then(|| if now < self.next_start { self.next_start } else { now.plus(POLL) })
    }
}

impl Group {
    /// Each request has failed already, so a new group counts as failing.
    const fn new(kind: Kind) -> Self {
        Self {
            kind,
            due: Vec::new(),
            running: 0,
            failures: FAILURES_MAX,
            next_trial: Millis::ZERO,
            tries_newest: false,
        }
    }

    const fn keeps_failing(&self) -> bool {
        self.failures >= FAILURES_MAX && !self.kind.is_woken
    }

    fn is_ready(&self, now: Millis) -> bool {
        !self.due.is_empty()
            && self.running < GROUP_RUNNING_MAX
            && (!self.keeps_failing() || self.next_trial <= now)
    }

    fn take(&mut self, now: Millis) -> Option<Candidate> {
        let mut position = self.due.len().checked_sub(1)?;
        if self.keeps_failing() {
            if self.tries_newest {
                position = (0..self.due.len()).max_by_key(|position| self.due[*position].since)?;
            }
            self.tries_newest = !self.tries_newest;

            // An API that hangs gets fewer trials: each one that still runs adds a quarter.
            let pause = Millis::new(SLOW_SPACING.get() * (4 + self.running) / 4);
            self.next_trial = now.plus(pause);
        }
        self.running += 1;
        Some(self.due.swap_remove(position))
    }
}
