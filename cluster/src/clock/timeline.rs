//! Cluster time: a clock that all processes share and that a wall clock cannot move. Pure: time and
//! randomness are passed in.
//!
//! Within an *era*, cluster time is the boot-time clock plus a constant. A node begins a new era to
//! set it, and every process adopts the highest era that a peer reports. Nothing here has to be
//! right for a retention or a lease to hold: a shard [distrusts](protocol::machine::ShardClock)
//! every change of era. This module decides when to follow the wall clocks, so that timestamps are
//! true and records are not kept longer than necessary.
//!
//! Followers reject a leader's new entries if they are stamped more than 2 × `skew` ahead of their
//! own cluster time, in case a leader's boot-time clock jumps. They accept an entry of another
//! era that is further ahead than such a jump explains, because cluster time has then been set back
//! since it was stamped.
//!
//! While no majority of the nodes responds, the median of a shard's replicas takes the place of the
//! cluster's, for that shard only. An era that they begin alone ranks below every other, so they
//! return to the cluster's. They follow no step of their wall clocks. Two replicas cannot outvote
//! each other, so they realign only to a time that their wall clocks confirm, and stamp nothing
//! that is more than 2 × `skew` ahead of the wall clock.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::lease::MAX_CLOCK_SKEW;
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

use super::offsets::{ClockFault, ClockSample, ClockStatus, FRESH_FOR, Offsets, PingRound};
use crate::types::NodeId;

/// A smaller difference between the wall clocks and cluster time is ordinary skew.
pub(super) const STEP_MIN: Millis = MAX_CLOCK_SKEW.times(2);

/// The largest step forward that is followed without an operator. It covers a reboot of all nodes.
pub(super) const FOLLOWED_MAX: Millis = Millis::from_secs(15 * 60);

/// How long a step must keep its size before it is followed.
const STEP_LASTS: Duration = Duration::from_secs(15);

/// How long after following a step back the way forward again needs no operator.
const RETURN_WITHIN: Millis = Millis::from_secs(24 * 3600);

/// A node whose cluster time is this far from the median for this long realigns all nodes.
const MISALIGNED_MS: i64 = 100;
const MISALIGNED_FOR: Duration = Duration::from_secs(2);

/// How long a restarted node waits for a majority of the cluster before it resumes without one.
const MINORITY_RESUMES_AFTER: Duration = Duration::from_secs(3);

/// Later eras compare greater. The random `id` separates eras that two nodes began at once.
/// A replica group that restarts without a majority uses the `number` 0, so that it returns
/// to the cluster's era instead of replacing it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Era {
    number: u64,
    id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// The process knows no era and uses its wall clock, as earlier releases do.
    #[default]
    Unset,
    /// The node knows where cluster time stood when it stopped, but not for how long it was down.
    Restarted,
    Running,
}

/// One process's cluster time, as it is sent to peers and saved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimeReport {
    phase: Phase,
    era: Era,
    time: Timestamp,
    /// Cluster time when the era began.
    began: Timestamp,
    /// How far this era is behind the most advanced of the recent ones.
    set_back: Millis,
}

impl TimeReport {
    /// The era's ID, if the process is in one.
    pub(crate) fn era(&self) -> Option<u64> {
        (self.phase == Phase::Running).then_some(self.era.id)
    }

    pub(crate) fn time(&self) -> Timestamp {
        self.time
    }

    pub(crate) fn began(&self) -> Timestamp {
        self.began
    }

    pub(super) fn set_back(&self) -> Millis {
        self.set_back
    }

    /// The latest time that a recent era has reached.
    fn furthest(&self) -> Timestamp {
        let is_recent = self.time.since(self.began) < RETURN_WITHIN;
        self.time.plus(if is_recent { self.set_back } else { Millis::ZERO })
    }

    /// How far a recent step back has gone, if that is more than a reboot explains.
    pub(super) fn large_set_back(&self) -> Option<Millis> {
        Some(self.furthest().since(self.time)).filter(|set_back| *set_back > FOLLOWED_MAX)
    }

    /// Whether cluster time may be set to `wall` without an operator.
    pub(super) fn may_follow(&self, wall: Timestamp) -> bool {
        wall <= self.furthest().plus(FOLLOWED_MAX)
    }
}

/// The cluster time of one process.
#[derive(Debug)]
pub(super) struct Timeline {
    /// The report as of `set_at` on the boot-time clock.
    own: TimeReport,
    set_at: Duration,
    /// The peers' cluster times.
    pub(super) offsets: Offsets,
    /// The peers' last reports, with the boot time of their arrival.
    reports: BTreeMap<NodeId, (TimeReport, Duration)>,
    /// The size of the current step, and since when it has had that size.
    step: Option<(i64, Duration)>,
    misaligned_since: Option<Duration>,
}

impl Timeline {
    pub(super) fn new(members: usize) -> Self {
        Self {
            own: TimeReport::default(),
            set_at: Duration::ZERO,
            offsets: Offsets::new(members),
            reports: BTreeMap::new(),
            step: None,
            misaligned_since: None,
        }
    }

    /// Resumes from a saved report. `downtime` is the time since it was saved, if the boot-time
    /// clock has measured it; `unsaved` bounds how much longer the process ran.
    pub(super) fn resume(
        &mut self,
        saved: TimeReport,
        downtime: Option<Millis>,
        unsaved: Millis,
        now: ClockSample,
    ) {
        let time = saved.time.plus(downtime.unwrap_or(unsaved));
        // A wall clock that is behind is followed at once, rather than after stamping new records.
        let continues = downtime.is_some() && time <= now.wall.plus(STEP_MIN);
        let phase = if continues { Phase::Running } else { Phase::Restarted };
        self.set(TimeReport { phase, time, ..saved }, now.boot);
    }

    pub(super) fn report(&self, now: ClockSample) -> TimeReport {
        let elapsed = Millis::new(now.boot.saturating_sub(self.set_at).as_millis() as u64);
        match self.own.phase {
            Phase::Unset => TimeReport { time: now.wall, ..self.own },
            _ => TimeReport { time: self.own.time.plus(elapsed), ..self.own },
        }
    }

    /// The latest timestamp that a leader in a recent era can have issued, apart from skew.
    pub(super) fn ceiling(&self, now: ClockSample) -> Timestamp {
        let furthest = self.report(now).furthest();
        if self.own.phase == Phase::Restarted { furthest.max(now.wall) } else { furthest }
    }

    /// Whether cluster time is provably close to that of a majority; `None` while it is unset.
    pub(super) fn agreement(&self, now: ClockSample) -> Option<Result<(), ClockFault>> {
        match self.own.phase {
            Phase::Unset => None,
            Phase::Restarted => Some(Err(ClockFault::NotResumed)),
            Phase::Running => Some(self.status(now).trust.map_err(|fault| match fault {
                ClockFault::Off { offset_ms } => ClockFault::Misaligned { offset_ms },
                other => other,
            })),
        }
    }

    /// Whether cluster time is provably close to that of a replica group among `voters`.
    pub(super) fn is_confirmed_by(&self, now: ClockSample, voters: &[NodeId]) -> bool {
        let now = ClockSample { wall: self.report(now).time, ..now };
        self.offsets.groups().iter().any(|group| {
            group.iter().all(|node| voters.contains(node))
                && self.offsets.status_in(now, group).trust.is_ok()
        })
    }

    /// Estimates the cluster time of a peer in the same era.
    pub(super) fn estimate(&self, peer: NodeId, boot: Duration) -> Option<Timestamp> {
        self.reports.get(&peer).filter(|(report, _)| report.era == self.own.era)?;
        self.offsets.estimate(peer, boot)
    }

    /// Records the report of a peer, requested at `sent_at` and received at `now`.
    pub(super) fn observe(
        &mut self,
        peer: NodeId,
        report: TimeReport,
        sent_at: Duration,
        now: Duration,
    ) {
        self.reports.retain(|_, (_, received_at)| now <= *received_at + FRESH_FOR);
        self.reports.insert(peer, (report, now));
        if report.phase != Phase::Restarted {
            self.offsets.sample(peer, PingRound { sent_at, wall: report.time, received_at: now });
        }
    }

    /// Adopts the newest era of a peer. A gateway has no era of its own to defend, so it also
    /// follows a cluster that was replaced. Returns whether cluster time was set.
    pub(super) fn adopt(&mut self, is_gateway: bool, now: ClockSample) -> bool {
        let running = self.fresh(now).filter(|(_, report)| report.phase == Phase::Running);
        let newest = running.max_by_key(|(_, report)| report.era);
        let Some((peer, report)) = newest else { return false };
        let is_due = self.own.phase != Phase::Running
            || report.era > self.own.era
            || (is_gateway && (report.era != self.own.era || self.misalignment(now).is_some()));
        let time = self.offsets.estimate(peer, now.boot).filter(|_| is_due);
        time.inspect(|time| self.set(TimeReport { time: *time, ..report }, now.boot)).is_some()
    }

    /// Begins the era `id` if one is due. `wall` is the median wall time, if this node's wall clock
    /// agrees with it.
    pub(super) fn review(&mut self, now: ClockSample, wall: Option<Timestamp>, id: u64) {
        let own = self.report(now);
        let has_majority = self.fresh(now).count() + 1 >= self.offsets.majority();
        if own.phase != Phase::Running {
            let known = self.fresh(now).map(|(_, report)| report).chain([own]);
            let saved = known.filter(|report| report.phase == Phase::Restarted);
            let saved = saved.max_by_key(|report| (report.era, report.time));
            let may_begin = has_majority || self.may_resume_in_minority(now);
            let last = may_begin.then(|| saved.unwrap_or(own));
            if let (Some(last), Some(wall)) = (last, wall) {
                self.begin(last, if last.may_follow(wall) { wall } else { last.time }, id, now);
                if !has_majority {
                    self.own.era.number = 0;
                }
            }
            return;
        }
        let misalignment = self.misalignment(now);
        self.misaligned_since = misalignment.map(|_| self.misaligned_since.unwrap_or(now.boot));
        if let (Some(offset_ms), Some(since)) = (misalignment, self.misaligned_since) {
            let time = match has_majority {
                true => Some(shifted(own.time, -offset_ms)),
                // Two clocks have no median, so the wall clocks decide which of them is right.
                false => wall.and_then(|wall| self.peer_time_near(wall, now)),
            };
            if let Some(time) = time.filter(|_| now.boot >= since + MISALIGNED_FOR) {
                self.begin(TimeReport { time, ..own }, time, id, now);
            }
            return;
        }
        // The wall clocks of a minority must not set the time of the whole cluster.
        let wall = wall.filter(|_| has_majority);
        self.step = wall.and_then(|wall| step_ms(own.time, wall)).map(|size| {
            let is_same = |step: &(i64, _)| step.0.abs_diff(size) <= MAX_CLOCK_SKEW.get();
            self.step.filter(is_same).unwrap_or((size, now.boot))
        });
        let has_lasted = self.step.is_some_and(|(_, since)| now.boot >= since + STEP_LASTS);
        if let Some(wall) = wall.filter(|wall| has_lasted && own.may_follow(*wall)) {
            self.begin(own, wall, id, now);
        }
    }

    /// The cluster time of a peer, if it is within skew of `wall`.
    fn peer_time_near(&self, wall: Timestamp, now: ClockSample) -> Option<Timestamp> {
        let mut times = self.fresh(now).filter_map(|(peer, _)| self.estimate(peer, now.boot));
        times.find(|time| step_ms(*time, wall).is_none())
    }

    /// Whether a majority of a replica group has reported, and the other nodes had time to.
    fn may_resume_in_minority(&self, now: ClockSample) -> bool {
        let has_majority = |group: &Vec<NodeId>| {
            let reported = self.fresh(now).filter(|(peer, _)| group.contains(peer)).count();
            2 * (reported + 1) > group.len() + 1
        };
        now.boot >= self.set_at + MINORITY_RESUMES_AFTER
            && self.offsets.groups().iter().any(has_majority)
    }

    /// Begins the era `id` after `last`, at `time`.
    pub(super) fn begin(&mut self, last: TimeReport, time: Timestamp, id: u64, now: ClockSample) {
        let era = Era { number: last.era.number.saturating_add(1), id };
        let set_back = last.furthest().since(time);
        self.set(TimeReport { phase: Phase::Running, era, time, began: time, set_back }, now.boot);
    }

    fn set(&mut self, report: TimeReport, boot: Duration) {
        (self.own, self.set_at) = (report, boot);
        (self.step, self.misaligned_since) = (None, None);
    }

    fn status(&self, now: ClockSample) -> ClockStatus {
        self.offsets.status(ClockSample { wall: self.report(now).time, ..now })
    }

    /// How far cluster time is ahead of the median, if a correction would make it trusted again.
    fn misalignment(&self, now: ClockSample) -> Option<i64> {
        match self.status(now).trust {
            Err(ClockFault::Off { offset_ms }) if offset_ms.abs() > MISALIGNED_MS => {
                Some(offset_ms)
            }
            _ => None,
        }
    }

    fn fresh(&self, now: ClockSample) -> impl Iterator<Item = (NodeId, TimeReport)> {
        let is_fresh = move |received_at: Duration| now.boot <= received_at + FRESH_FOR;
        let fresh = self.reports.iter().filter(move |(_, (_, received_at))| is_fresh(*received_at));
        fresh.map(|(peer, (report, _))| (*peer, *report))
    }
}

/// How far `wall` is ahead of cluster `time`, if that is more than skew.
pub(super) fn step_ms(time: Timestamp, wall: Timestamp) -> Option<i64> {
    let signed = |span: Millis| i64::try_from(span.get()).unwrap_or(i64::MAX);
    let step = signed(wall.since(time)) - signed(time.since(wall));
    (step.unsigned_abs() > STEP_MIN.get()).then_some(step)
}

pub(super) fn shifted(time: Timestamp, by_ms: i64) -> Timestamp {
    Timestamp::from_millis(time.as_millis().saturating_add_signed(by_ms))
}
