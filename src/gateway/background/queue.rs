//! Chooses the stored requests that a gateway resends next.
//!
//! Requests that have failed in the same way share a budget. While they fail, one a second tests
//! the API. Each success pays for several attempts, so a backlog drains exponentially, even if most
//! of its requests can never succeed.

use std::collections::HashMap;

use protocol::cause::Cause;
use protocol::internal::Record;
use protocol::internal::stored::Obstacle;
use protocol::{Fence, Millis, RecordName, Timestamp};
use rand::seq::SliceRandom;

use super::attempt::Conclusion;
use crate::config::Policy;

/// Bounds on the pause between a request's attempts, which is a quarter of its age.
const BACKOFF_MIN: Millis = Millis::from_secs(2);
const BACKOFF_MAX: Millis = Millis::from_secs(15);

/// The pause between tests. Each attempt that is still running adds a quarter.
const TEST_PAUSE: Millis = Millis::from_secs(1);

/// The attempts that a success pays for, and the most that can be saved.
const EARNED: usize = 16;
const BUDGET_MAX: usize = 64;

/// The most attempts that start together, which is also the most of one kind that run.
const WAVE_MAX: usize = 32;
const RUNNING_MAX: usize = 3 * WAVE_MAX;

/// How a request has failed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Kind {
    pub(super) operation: String,
    cause: Cause,
    finished_steps: u32,
    obstacle: Option<Obstacle>,
    /// What an operator asks for needs no budget.
    is_woken: bool,
}

/// A stored request, as a scan has found it.
pub(super) struct Candidate {
    /// Its stored name.
    pub(super) name: RecordName,
    pub(super) fence: Fence,
    pub(super) kind: Kind,
    pub(super) since: Timestamp,
    due_at: Timestamp,
}

impl Candidate {
    pub(super) fn of(name: RecordName, record: &Record, policy: &Policy) -> Option<Self> {
        let generation = record.generation()?;
        let (stored, journal) = (generation.stored.as_ref()?, generation.journal.as_ref()?);
        let operation = generation.operation.clone().or_else(|| name.scope()?.operation)?;
        let (cause, last, since) = (generation.cause(), generation.granted_at, journal.since);
        let due_at = match stored.retry_at {
            _ if stored.is_woken => Timestamp::ZERO,
            Some(retry_at) if stored.obstacle.is_some() => retry_at,
            // A retry that has waited for the lease goes first.
            None if cause == Cause::LeaseExpired => last.plus(generation.lease).plus(BACKOFF_MIN),
            retry_at => {
                // While its client waits, the request's own gateway resends it.
                let client_waits = policy.of_record(&operation).settings.answer_within;
                let backoff =
                    Millis::new(last.since(since).get() / 4).clamp(BACKOFF_MIN, BACKOFF_MAX);
                let next = last.plus(backoff).max(generation.paused_until(last).unwrap_or(last));
                next.max(stored.renewed_at.min(last).plus(client_waits))
                    .max(retry_at.unwrap_or(last))
            }
        };
        let (finished_steps, obstacle) = (journal.steps.finished(), stored.obstacle);
        let kind = Kind { operation, cause, finished_steps, obstacle, is_woken: stored.is_woken };
        Some(Self { name, fence: generation.fence, kind, since, due_at })
    }
}

#[derive(Default)]
pub(super) struct Queue(HashMap<Kind, Group>);

#[derive(Default)]
struct Group {
    /// In random order, so that gateways seldom choose the same request.
    waiting: Vec<Candidate>,
    running: usize,
    budget: usize,
    tested_at: Timestamp,
    /// Every other test takes the newest request, which is the least likely to fail for good.
    tests_newest: bool,
}

impl Queue {
    /// Replaces the waiting requests.
    pub(super) fn refresh(&mut self, mut found: Vec<Candidate>) {
        self.0.values_mut().for_each(|group| group.waiting.clear());
        found.shuffle(&mut rand::rng());
        for candidate in found {
            self.0.entry(candidate.kind.clone()).or_default().waiting.push(candidate);
        }
        self.0.retain(|_, group| group.running > 0 || !group.waiting.is_empty());
    }

    /// Takes the requests to resend now, from each kind in turn. A busy gateway takes at most one.
    pub(super) fn wave(&mut self, now: Timestamp, is_busy: bool) -> Vec<Candidate> {
        let running: usize = self.0.values().map(|group| group.running).sum();
        let size = (RUNNING_MAX - running).min(if is_busy { 1 } else { WAVE_MAX });
        let (mut wave, mut groups) = (Vec::new(), Vec::from_iter(&mut self.0));
        groups.shuffle(&mut rand::rng());
        while !groups.is_empty() {
            groups.retain_mut(|(kind, group)| {
                wave.len() < size
                    && group.take(now, kind.is_woken).map(|it| wave.push(it)).is_some()
            });
        }
        wave
    }

    pub(super) fn conclude(&mut self, kind: &Kind, conclusion: Conclusion) {
        let Some(group) = self.0.get_mut(kind) else { return };
        let earned = match conclusion {
            Conclusion::Finished => EARNED,
            Conclusion::Failed => 0,
            // Neither has reached the API, and one obstacle usually affects many requests.
            Conclusion::Overtaken => 1,
            Conclusion::Postponed(_) => 2,
        };
        (group.running, group.budget) = (group.running - 1, BUDGET_MAX.min(group.budget + earned));
    }
}

impl Group {
    fn take(&mut self, now: Timestamp, is_free: bool) -> Option<Candidate> {
        let pause = Millis::new(TEST_PAUSE.get() * (4 + self.running as u64) / 4);
        let is_test = self.budget == 0 && !is_free;
        let is_paused = (self.tested_at..self.tested_at.plus(pause)).contains(&now);
        if self.running >= WAVE_MAX || (is_test && is_paused) {
            return None;
        }
        let mut due = self.waiting.iter().enumerate().filter(|(_, it)| it.due_at <= now);
        let (at, _) = match is_test && self.tests_newest {
            true => due.max_by_key(|(_, it)| it.since)?,
            false => due.next()?,
        };
        if is_test {
            let second = Timestamp::from_millis(now.as_millis() / 1000 * 1000);
            (self.tested_at, self.tests_newest) = (second, !self.tests_newest);
        }
        (self.running, self.budget) = (self.running + 1, self.budget.saturating_sub(1));
        Some(self.waiting.swap_remove(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs ten waves a second, and returns the numbers of the requests that were sent. `steps`
    /// gives each request's finished steps.
    fn sent(
        count: u64,
        seconds: u64,
        steps: fn(u64) -> u32,
        succeeds: fn(u64) -> bool,
    ) -> Vec<u64> {
        let candidate = |number| Candidate {
            name: RecordName::from_bytes(Vec::new()),
            fence: Fence::new(0, 1),
            kind: Kind {
                operation: String::new(),
                cause: Cause::Incomplete,
                finished_steps: steps(number),
                obstacle: None,
                is_woken: false,
            },
            since: Timestamp::from_millis(number),
            due_at: Timestamp::ZERO,
        };
        let (mut queue, mut sent) = (Queue::default(), Vec::new());
        queue.refresh((0..count).map(candidate).collect());
        for tick in 0..seconds * 10 {
            for it in queue.wave(Timestamp::from_millis(60_000 + tick * 100), false) {
                sent.push(it.since.as_millis());
                let has_finished = succeeds(it.since.as_millis());
                queue.conclude(
                    &it.kind,
                    if has_finished { Conclusion::Finished } else { Conclusion::Failed },
                );
            }
        }
        sent
    }

    #[test]
    fn failing_operation_is_tested_once_a_second_and_a_success_wakes_the_rest() {
        assert_eq!(sent(1000, 10, |_| 0, |_| false).len(), 10);
        assert_eq!(sent(1000, 4, |_| 0, |_| true).len(), 1000);
    }

    #[test]
    fn requests_that_always_fail_hold_no_others_back() {
        assert!(sent(1000, 2, |_| 0, |it| it == 999).contains(&999), "a newer one");
        assert!(sent(1000, 1, |it| (it == 7).into(), |it| it == 7).contains(&7), "another step");
        assert_eq!(sent(1000, 30, |_| 0, |it| it % 3 == 0).len(), 1000, "one in three");
    }
}
