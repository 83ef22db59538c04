//! Decides from samples of a replica's positions whether it is making progress.
//!
//! Lag is measured in time, not in entries: a busy replica is always some entries behind, and an
//! idle one that is stuck may be behind by only one.

use std::time::{Duration, Instant};

use thiserror::Error;

use crate::raft::Progress;

/// How long a follower may go without a message from its leader, and a group without committing.
/// Longer than an election and than the timeout of a claim.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a committed entry may remain unapplied. Allows for back-pressure from the record store.
pub(super) const LAG_MAX: Duration = Duration::from_secs(10);

/// A replica that is this far behind its leader is catching up.
const CATCHING_UP_FROM: Duration = Duration::from_secs(2);

/// Why a replica is not making progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum Stall {
    #[error("receives no replication from the leader; check that the leader can connect to it")]
    Replication,
    #[error("cannot commit: a majority of the replicas is down or behind")]
    Commit,
    #[error("is not applying committed entries in time; check its disk")]
    Apply,
    #[error("has not caught up with the leader")]
    Behind,
}

/// The recent history of one replica.
#[derive(Debug)]
pub(super) struct Tracker {
    /// When the replica last received replication or was the leader itself.
    contact: Option<Instant>,
    commit: Lag,
    apply: Lag,
    catch_up: Lag,
}

impl Default for Tracker {
    /// A replica that has just started is behind until it is seen to have caught up.
    fn default() -> Self {
        let catch_up = Lag { exceeded: true, ..Lag::new(LAG_MAX) };
        Self { contact: None, commit: Lag::new(STALL_TIMEOUT), apply: Lag::new(LAG_MAX), catch_up }
    }
}

impl Tracker {
    pub(super) fn record_contact(&mut self, now: Instant) {
        self.contact = Some(now);
    }

    pub(super) fn had_contact(&self, within: Duration, now: Instant) -> bool {
        self.contact.is_some_and(|at| now.saturating_duration_since(at) <= within)
    }

    /// Adds a sample. `leader_applied` is the index that a remote leader reported recently.
    pub(super) fn sample(&mut self, own: &Progress, leader_applied: Option<u64>, now: Instant) {
        let committed = if own.lacks_quorum { 0 } else { own.committed };
        self.commit.sample(committed, own.appended, now);
        self.apply.sample(own.applied, own.committed, now);
        if own.is_leader {
            self.record_contact(now);
            self.catch_up.sample(own.applied, own.appended, now);
        } else if let Some(target) = leader_applied {
            self.catch_up.sample(own.applied, target, now);
        }
    }

    /// Whether the replica receives replication, and is still far behind.
    pub(super) fn is_catching_up(&self, now: Instant) -> bool {
        let is_overdue = |(_, since)| now.saturating_duration_since(since) > CATCHING_UP_FROM;
        self.had_contact(CATCHING_UP_FROM, now)
            && (self.catch_up.exceeded || self.catch_up.pending.is_some_and(is_overdue))
    }

    /// Whether no entry has waited longer than `limit` to be committed or applied.
    pub(super) fn keeps_up(&self, limit: Duration, now: Instant) -> bool {
        let mut pending = self.commit.pending.iter().chain(&self.apply.pending);
        pending.all(|(_, since)| now.saturating_duration_since(*since) <= limit)
    }

    /// The earliest stage at which the replica is stalled.
    pub(super) fn stall(&self, now: Instant) -> Option<Stall> {
        let stages = [
            (!self.had_contact(STALL_TIMEOUT, now), Stall::Replication),
            (self.commit.exceeded, Stall::Commit),
            (self.apply.exceeded, Stall::Apply),
            (self.catch_up.exceeded, Stall::Behind),
        ];
        stages.into_iter().find_map(|(stalled, stall)| stalled.then_some(stall))
    }
}

/// Times how long a position takes to reach a moving target. Once the limit is exceeded, the lag
/// must fall to half of it, so that a lag near the limit does not flap.
#[derive(Debug)]
struct Lag {
    limit: Duration,
    /// The target being timed, and when it was sampled.
    pending: Option<(u64, Instant)>,
    exceeded: bool,
}

impl Lag {
    fn new(limit: Duration) -> Self {
        Self { limit, pending: None, exceeded: false }
    }

    fn sample(&mut self, position: u64, target: u64, now: Instant) {
        if position >= target {
            *self = Self::new(self.limit);
            return;
        }
        let (pending, since) = *self.pending.get_or_insert((target, now));
        let elapsed = now.saturating_duration_since(since);
        if position < pending {
            self.exceeded |= elapsed > self.limit;
        } else {
            self.exceeded &= elapsed > self.limit / 2;
            self.pending = Some((target, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(appended: u64, committed: u64, applied: u64) -> Progress {
        Progress { appended, committed, applied, ..Progress::default() }
    }

    /// The states that a replica passes through in two minutes of heartbeats, given its progress
    /// and the leader's index at each second.
    fn states(sample: impl Fn(u64) -> (Progress, u64)) -> Vec<Option<Stall>> {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        let mut states = Vec::from_iter((0..120).map(|second| {
            let (now, (own, leader)) = (start + Duration::from_secs(second), sample(second));
            tracker.record_contact(now);
            tracker.sample(&own, Some(leader), now);
            tracker.stall(now)
        }));
        states.dedup();
        states
    }

    /// A follower that is `lag(second)` seconds behind a leader with 1,000 entries a second.
    fn lagging(lag: impl Fn(u64) -> u64) -> Vec<Option<Stall>> {
        states(|second| {
            let own = second.saturating_sub(lag(second)) * 1000;
            (at(own + 20, own + 10, own), second * 1000)
        })
    }

    #[test]
    fn a_busy_follower_that_is_always_behind_stays_healthy() {
        assert_eq!(lagging(|_| 3), [None]);
    }

    #[test]
    fn a_lag_near_the_limit_does_not_flap() {
        let lag = |second: u64| match second {
            0..30 => second / 2,
            30..100 => 8 + second % 20 / 3,
            _ => 1,
        };
        assert_eq!(lagging(lag), [None, Some(Stall::Behind), None]);
    }

    #[test]
    fn a_restarted_follower_is_behind_until_it_has_the_last_entry() {
        assert_eq!(states(|_| (at(8, 8, 8), 9)), [Some(Stall::Behind)]);
    }

    #[test]
    fn the_stalled_stage_is_named() {
        assert_eq!(states(|_| (at(9, 8, 8), 8)), [None, Some(Stall::Commit)]);
        assert_eq!(states(|_| (at(9, 9, 8), 8)), [None, Some(Stall::Apply)]);
        let idle_leader = Progress { is_leader: true, lacks_quorum: true, ..at(9, 9, 9) };
        assert_eq!(states(|_| (idle_leader.clone(), 0)), [None, Some(Stall::Commit)]);
    }

    #[test]
    fn an_idle_follower_needs_heartbeats() {
        let (mut tracker, now) = (Tracker::default(), Instant::now());
        tracker.sample(&at(9, 9, 9), Some(9), now);
        assert_eq!(tracker.stall(now), Some(Stall::Replication));
        tracker.record_contact(now);
        assert_eq!(tracker.stall(now + STALL_TIMEOUT), None);
        assert_eq!(tracker.stall(now + STALL_TIMEOUT * 2), Some(Stall::Replication));
    }
}
