//! The guard's access to cluster time.

use std::time::Duration;

use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::super::offsets::ClockSample;
use super::super::timeline::{FOLLOWED_MAX, STEP_MIN, TimeReport, shifted, step_ms};
use super::{ClockGuard, State};
use crate::runtime::random;
use crate::types::NodeId;

/// The clock that stamps log entries, as one process sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterTime {
    /// The current cluster time.
    pub time: Timestamp,
    /// The cluster time at which it was last set. It has advanced with real time since.
    pub set_at: Timestamp,
    /// How far the nodes' median wall clock is ahead of it in milliseconds, if by more than skew.
    pub step_ms: Option<i64>,
    /// Whether that step is too large to be followed without an operator.
    pub needs_acceptance: bool,
    /// How far that median may be ahead of it. This exceeds the step while nodes are missing and
    /// the others disagree.
    lag_max: Millis,
    set_back: Millis,
}

impl ClusterTime {
    /// The earlier of cluster time and the median wall time. Use it where a time in the future
    /// would do harm.
    pub fn earliest(&self) -> Timestamp {
        shifted(self.time, self.step_ms.unwrap_or(0).min(0))
    }

    /// The later of cluster time and the latest that the median wall time can be. Use it for a
    /// limit that the memory of another system sets, because that system has aged while no node was
    /// running.
    pub fn latest(&self) -> Timestamp {
        shifted(self.time, self.step_ms.unwrap_or(0).max(0)).max(self.time.plus(self.lag_max))
    }

    /// How far it went back at [`Self::set_at`].
    pub fn set_back(&self) -> Millis {
        self.set_back
    }
}

impl From<Timestamp> for ClusterTime {
    /// A clock that agrees with the wall clocks.
    fn from(time: Timestamp) -> Self {
        Self { time, ..Self::default() }
    }
}

/// Why a clock step was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum AcceptError {
    /// Cluster time is already the wall time.
    #[error("the wall clocks agree with cluster time; there is no step to accept")]
    NoStep,
    /// No reachable node has a wall clock that a majority confirms.
    #[error("no majority of nodes agrees on the wall time; check the nodes and their clocks")]
    NoMajority,
}

impl ClockGuard {
    /// Cluster time, trusted or not.
    pub(crate) fn time(&self) -> Timestamp {
        self.report().time()
    }

    /// This process's cluster time, for its peers and its next start.
    pub(crate) fn report(&self) -> TimeReport {
        self.lock().timeline.report(self.read())
    }

    pub(crate) fn cluster_time(&self) -> ClusterTime {
        let state = self.lock();
        let now = self.read();
        let own = state.timeline.report(now);
        let offset_us = match self.own.is_gateway() {
            true => state.offsets.offset_from_peers(now),
            false => state.offsets.status(now).offset_us,
        };
        let wall = own.era().and(offset_us).map(|offset_us| shifted(now.wall, -offset_us / 1000));
        ClusterTime {
            time: own.time(),
            set_at: own.began(),
            step_ms: wall.and_then(|wall| step_ms(own.time(), wall)),
            needs_acceptance: wall.is_some_and(|wall| !own.may_follow(wall)),
            lag_max: self.lag_max(&state, now),
            set_back: own.set_back(),
        }
    }

    /// How far another system's clock may be ahead of cluster time. The wall clocks may be right
    /// while they are ahead, and wrong after cluster time has followed them back.
    pub(crate) fn lag(&self) -> Millis {
        let clock = self.cluster_time();
        clock.latest().since(clock.time).max(self.report().large_set_back().unwrap_or_default())
    }

    /// How far a majority of the wall clocks is certainly ahead of cluster time.
    pub(crate) fn proven_lag(&self) -> Millis {
        let mut state = self.lock();
        let now = self.read();
        let wall = Self::agreed_wall(&mut state, now).filter(|_| state.offsets.has_majority(now));
        lag_behind(state.timeline.report(now), wall)
    }

    /// How far the median wall time may be ahead of cluster time.
    pub(super) fn lag_max(&self, state: &State, now: ClockSample) -> Millis {
        let ahead_us = state.offsets.median_ahead_max_us(now, !self.own.is_gateway());
        let wall = ahead_us.map(|ahead_us| shifted(now.wall, ahead_us / 1000));
        lag_behind(state.timeline.report(now), wall)
    }

    /// Whether this node's wall clock may be the one that has missed a long outage.
    ///
    /// A shard then ends its takeovers for good, so one clock that is merely wrong must not cause
    /// this. Once a majority has confirmed cluster time, this process has measured all later time.
    pub(super) fn may_have_missed_outage(&self, state: &State, now: ClockSample) -> bool {
        let is_confirmed = state.timeline.report(now).era() == state.confirmed_era;
        !is_confirmed && self.lag_max(state, now) > FOLLOWED_MAX
    }

    /// Whether cluster time is known to agree with that of a majority.
    pub(crate) fn is_aligned(&self) -> bool {
        self.lock().timeline.agreement(self.read()) == Some(Ok(()))
    }

    /// Identifies the boot that [`Self::boot`] counts from.
    pub(crate) fn boot_id(&self) -> Option<String> {
        self.clock.boot_id()
    }

    /// Resumes from the report that the node's last process saved. `downtime` is the time since
    /// then, if it is known. `unsaved` bounds how much longer that process ran.
    pub(crate) fn resume(&self, saved: TimeReport, downtime: Option<Millis>, unsaved: Millis) {
        self.lock().timeline.resume(saved, downtime, unsaved, self.read());
    }

    /// Records a node's report, which was requested at boot time `sent_at`.
    pub(crate) fn observe(&self, peer: NodeId, report: TimeReport, sent_at: Duration) {
        let mut state = self.lock();
        if peer != self.own && state.known.contains(&peer) {
            let now = self.read();
            state.timeline.observe(peer, report, sent_at, now.boot);
            state.timeline.adopt(self.own.is_gateway(), now);
        }
    }

    /// Lets a node set cluster time if that is due.
    pub(crate) fn review(&self) {
        let (id, mut state) = (random::draw(), self.lock());
        let now = self.read();
        if state.offsets.has_majority(now) && self.lag_max(&state, now) <= FOLLOWED_MAX {
            state.confirmed_era = state.timeline.report(now).era();
        }

        if self.own.is_gateway() || state.timeline.adopt(false, now) {
            return;
        }
        let (before, wall) = (state.timeline.report(now), Self::agreed_wall(&mut state, now));
        state.timeline.review(now, wall, id);
        let after = state.timeline.report(now);
        if let (Some(_), Some(step_ms)) = (before.era(), step_ms(before.time(), after.time())) {
            tracing::warn!(step_ms, "cluster time was set");
        }
    }

    /// Sets cluster time to the median wall time, and returns the step in milliseconds.
    pub(crate) fn accept_step(&self) -> Result<i64, AcceptError> {
        let (id, mut state) = (random::draw(), self.lock());
        let now = self.read();
        let own = state.timeline.report(now);
        let is_misaligned = state.timeline.agreement(now).is_some_and(|it| it.is_err());
        if is_misaligned || !state.has_majority(now) {
            return Err(AcceptError::NoMajority);
        }
        let wall = Self::agreed_wall(&mut state, now).ok_or(AcceptError::NoMajority)?;
        let step_ms = own.era().and(step_ms(own.time(), wall)).ok_or(AcceptError::NoStep)?;
        state.timeline.begin(own, wall, id, now);
        Ok(step_ms)
    }

    /// The median wall time, if this node's wall clock is provably close to it.
    fn agreed_wall(state: &mut State, now: ClockSample) -> Option<Timestamp> {
        Self::detect_jump(state, now);
        let status = state.offsets.status(now);
        Some(shifted(now.wall, -status.trust.ok().and(status.offset_us)? / 1000))
    }
}

/// How far `wall` is ahead of the cluster time in `report`, if that is more than skew.
fn lag_behind(report: TimeReport, wall: Option<Timestamp>) -> Millis {
    let lag = report.era().and(wall).map(|wall| wall.since(report.time()));
    lag.filter(|lag| *lag > STEP_MIN).unwrap_or_default()
}

#[cfg(test)]
mod tests;
