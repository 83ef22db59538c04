//! Decides whether this process may timestamp log entries, and estimates peer clocks.

mod cluster_time;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use protocol::lease::MAX_CLOCK_SKEW;
use protocol::{Millis, Timestamp};

pub use self::cluster_time::{AcceptError, ClusterTime};
use super::Clock;
use super::offsets::{ClockFault, ClockSample, FRESH_FOR, Offsets, PingRound};
use super::timeline::{STEP_MIN, Timeline};
use crate::runtime::metric_names::{CLOCK_JUMPS, CLOCK_OFFSET, node_label};
use crate::timings::is_distant;
use crate::types::NodeId;

/// The maximum gap for two clock reads to count as simultaneous. Far above the cost of a read and
/// far below the allowed skew.
const TOGETHER: Duration = Duration::from_millis(1);

/// The number of attempts at a simultaneous read. The last is used regardless.
const READINGS_MAX: u32 = 4;

/// Keeps this process's cluster time, and checks it and the wall clock against the peers.
///
/// The transport supplies samples. Leaders get timestamps from the guard, and followers use it to
/// validate them. Timestamps are issued while cluster time agrees with a majority, unless the wall
/// clock agrees with neither the majority nor cluster time. While no majority of the cluster
/// responds, that of a [replica group](Self::set_replica_groups) takes its place. That may be only
/// two nodes, of which one took its time from the other, so the wall clock must then confirm that
/// cluster time has not run ahead.
pub(crate) struct ClockGuard {
    clock: Arc<dyn Clock>,
    own: NodeId,
    state: Mutex<State>,
}

struct State {
    /// The nodes whose samples are accepted.
    known: Vec<NodeId>,
    /// The peers' wall clocks.
    offsets: Offsets,
    timeline: Timeline,
    trusted: bool,
    /// The last era in which this process has seen a majority of the wall clocks rule a lag out.
    confirmed_era: Option<u64>,
}

impl State {
    /// Whether a majority of the cluster's clocks have recent samples.
    fn has_majority(&self, now: ClockSample) -> bool {
        self.timeline.offsets.has_majority(now) || self.offsets.has_majority(now)
    }
}

/// The time for a new log entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryTime {
    pub(crate) at: Timestamp,
    /// The era of cluster time; `None` if `at` is the wall time, because there is none yet.
    pub(crate) era: Option<u64>,
    /// Whether the wall clock is ahead of `at`, or may have missed an outage.
    pub(crate) may_lag: bool,
    /// Whether only a replica group confirms `at`. See [`ClockGuard::is_confirmed_by`].
    pub(crate) is_minority: bool,
}

/// The clock status reported to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    /// How far the wall clock is ahead of the cluster median, in milliseconds; `None` without
    /// samples from a majority.
    pub(crate) offset_ms: Option<i64>,
    /// Why the clock is untrusted, if it is.
    pub(crate) distrust: Option<ClockFault>,
}

impl ClockGuard {
    /// How far ahead of its followers a leader can stamp an entry after both of its clocks have
    /// jumped. A longer jump expires its samples of their clocks, so that it stamps nothing.
    pub(crate) const UNNOTICED_JUMP_MAX: Millis =
        Millis::new(FRESH_FOR.as_millis() as u64 + 2 * MAX_CLOCK_SKEW.get());

    /// Creates the guard of node `own`. Only the clocks of `members` count towards the median.
    pub(crate) fn new(clock: Arc<dyn Clock>, own: NodeId, members: Vec<NodeId>) -> Self {
        let others = members.iter().filter(|member| **member != own).count();
        let (offsets, timeline) = (Offsets::new(others + 1), Timeline::new(others + 1));
        let state =
            State { known: members, offsets, timeline, trusted: false, confirmed_era: None };
        Self { clock, own, state: Mutex::new(state) }
    }

    /// Updates the membership. `joining` nodes are sampled but not counted, so that their samples
    /// are ready as soon as they become members.
    pub(crate) fn follow(&self, members: Vec<NodeId>, joining: Vec<NodeId>) {
        let others = members.iter().filter(|member| **member != self.own).count();
        let mut state = self.lock();
        state.known = members;
        state.known.extend(&joining);
        let State { known, offsets, timeline, .. } = &mut *state;
        timeline.offsets.follow(others + 1, joining.clone(), |peer| known.contains(&peer));
        offsets.follow(others + 1, joining, |peer| known.contains(&peer));
    }

    /// Sets the replica sets of the shards, which confirm clocks without the other nodes.
    pub(crate) fn set_replica_groups(&self, mut groups: Vec<Vec<NodeId>>) {
        groups.iter_mut().for_each(|group| group.retain(|node| *node != self.own));
        let mut state = self.lock();
        state.timeline.offsets.set_groups(groups.clone());
        state.offsets.set_groups(groups);
    }

    /// Whether a shard with these voters may use a [minority](EntryTime::is_minority) timestamp.
    /// The clocks of another shard's replicas say nothing about its next leader.
    pub(crate) fn is_confirmed_by(&self, voters: &[NodeId]) -> bool {
        self.lock().timeline.is_confirmed_by(self.read(), voters)
    }

    /// The wall clock, trusted or not, for reporting to peers.
    pub(crate) fn wall(&self) -> Timestamp {
        self.clock.wall()
    }

    /// Monotonic time since an arbitrary origin, including time spent suspended.
    pub(crate) fn boot(&self) -> Duration {
        self.clock.boot()
    }

    /// Records a sample of a peer's clock.
    pub(crate) fn sample(&self, peer: NodeId, round: PingRound) {
        let mut state = self.lock();
        let now = self.read();
        if peer == self.own || !state.known.contains(&peer) {
            return;
        }
        // Detect any jump first, so that it does not discard this newer sample.
        Self::detect_jump(&mut state, now);
        state.offsets.sample(peer, round);
        let status = state.offsets.status(now);
        drop(state);
        if let Some(offset_us) = status.offset_us {
            let node = node_label(self.own);
            metrics::gauge!(CLOCK_OFFSET, "node" => node).set(offset_us as f64 / 1e6);
        }
    }

    /// The current cluster time.
    ///
    /// # Errors
    /// If the clock is not trusted.
    pub(crate) fn stamp(&self) -> Result<Timestamp, ClockFault> {
        let mut state = self.lock();
        let now = self.read();
        Self::check_trust(&mut state, now)?;
        Ok(state.timeline.report(now).time())
    }

    /// Like [`Self::stamp`], with what a shard has to know about the timestamp.
    pub(crate) fn entry_time(&self) -> Result<EntryTime, ClockFault> {
        // Read under the lock: samples that are judged out of order would repeat a clock jump.
        let mut state = self.lock();
        let now = self.read();
        Self::check_trust(&mut state, now)?;
        let own = state.timeline.report(now);
        let at = own.time();
        let is_minority = !state.has_majority(now);
        let may_lag = now.wall.since(at) > STEP_MIN || self.may_have_missed_outage(&state, now);
        Ok(EntryTime { at, era: own.era(), may_lag, is_minority })
    }

    /// Whether this process may issue timestamps.
    pub(crate) fn trusted(&self) -> bool {
        self.stamp().is_ok()
    }

    /// Estimates the timestamp that `peer` would issue. Falls back to the local clock if there is
    /// no sample.
    pub(crate) fn estimate(&self, peer: NodeId) -> Timestamp {
        let state = self.lock();
        let now = self.read();
        let own = state.timeline.report(now);
        let known = match own.era() {
            Some(_) => state.timeline.estimate(peer, now.boot),
            None => state.offsets.estimate(peer, now.boot),
        };
        known.unwrap_or(own.time())
    }

    /// The one-way latency to a peer: half the shortest recent round trip, or `Duration::MAX` if
    /// there is no sample.
    pub(crate) fn distance(&self, peer: NodeId) -> Duration {
        let now = self.read();
        self.lock().offsets.distance(peer, now.boot).unwrap_or(Duration::MAX)
    }

    /// Whether the shortest recent round trip to a peer [is distant](is_distant), if it has any.
    pub(crate) fn is_distant(&self, peer: NodeId) -> Option<bool> {
        self.distance(peer).checked_mul(2).map(is_distant)
    }

    /// How far a leader's timestamp is ahead of the local clock, if by more than two trusted clocks
    /// can differ. Such an entry must be rejected.
    pub(crate) fn too_far_ahead(&self, stamp: Timestamp) -> Option<Millis> {
        let ahead = stamp.since(self.lock().timeline.ceiling(self.read()));
        (ahead > MAX_CLOCK_SKEW.times(2)).then_some(ahead)
    }

    /// Whether this process is in an era, and in another one than `era`.
    pub(crate) fn is_other_era(&self, era: u64) -> bool {
        self.lock().timeline.report(self.read()).era().is_some_and(|own| own != era)
    }

    /// The clock status reported to operators.
    pub(crate) fn reading(&self) -> Reading {
        let mut state = self.lock();
        let now = self.read();
        let distrust = Self::check_trust(&mut state, now).err();
        let offset_us = state.offsets.status(now).offset_us;
        Reading { offset_ms: offset_us.map(|offset_us| offset_us / 1000), distrust }
    }

    fn check_trust(state: &mut State, now: ClockSample) -> Result<(), ClockFault> {
        Self::detect_jump(state, now);
        let own = state.timeline.report(now);
        let time = own.time();
        let needs_majority = own.era().is_none() || time.since(now.wall) > STEP_MIN;
        let apart = time.since(now.wall).max(now.wall.since(time));
        let trust = match state.timeline.agreement(now) {
            _ if needs_majority && !state.has_majority(now) => Err(state.offsets.unconfirmed(now)),
            Some(Ok(())) if apart <= MAX_CLOCK_SKEW => Ok(()),
            // The peers' wall clocks are sampled on connecting, their cluster time only later.
            Some(Err(ClockFault::Unconfirmed { .. })) if apart <= MAX_CLOCK_SKEW => {
                state.offsets.status(now).trust
            }
            agreement => state.offsets.status(now).trust.and(agreement.unwrap_or(Ok(()))),
        };
        if state.trusted != trust.is_ok() {
            state.trusted = trust.is_ok();
            match trust {
                Ok(()) => tracing::info!("wall clock is trusted"),
                Err(reason) => tracing::warn!(%reason, "wall clock is not trusted"),
            }
        }
        trust
    }

    fn detect_jump(state: &mut State, now: ClockSample) {
        if let Some(jump_us) = state.offsets.look(now) {
            metrics::counter!(CLOCK_JUMPS).increment(1);
            tracing::warn!(
                jump_ms = jump_us / 1000,
                "wall clock jumped relative to the boot-time clock"
            );
        }
    }

    /// Reads both clocks, retrying if preempted in between, which would look like a clock jump.
    fn read(&self) -> ClockSample {
        let mut before = self.clock.boot();
        for attempt in 1.. {
            let wall = self.clock.wall();
            let after = self.clock.boot();
            if after.saturating_sub(before) <= TOGETHER || attempt == READINGS_MAX {
                return ClockSample { wall, boot: before };
            }
            before = after;
        }
        unreachable!("the last attempt returns")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the clock's state")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SimulatedClock;

    const OWN: NodeId = NodeId(1);

    fn guard(clock: &SimulatedClock, members: u64) -> ClockGuard {
        let members = (1..=members).map(NodeId).collect();
        ClockGuard::new(Arc::new(clock.clone()), OWN, members)
    }

    /// A zero-latency sample of `clock`.
    fn ping(guard: &ClockGuard, clock: &SimulatedClock) -> PingRound {
        let boot = guard.boot();
        PingRound { sent_at: boot, wall: clock.wall(), received_at: boot }
    }

    #[tokio::test(start_paused = true)]
    async fn single_node_without_cluster_time_stamps_its_wall_clock() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 1);
        assert_eq!(guard.stamp(), Ok(clock.wall()));
        clock.jump_to(3_600_000);
        assert_eq!(guard.stamp(), Ok(clock.wall()));
        assert_eq!(guard.reading(), Reading { offset_ms: Some(0), distrust: None });
    }

    #[tokio::test(start_paused = true)]
    async fn stamps_stop_at_a_jump_and_return_when_peers_confirm_the_clock() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        assert!(!guard.trusted(), "nobody was sampled yet");
        guard.sample(NodeId(2), ping(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Ok(clock.wall()));

        clock.jump_to(2_000);
        assert_eq!(guard.stamp(), Err(ClockFault::Unconfirmed { responding: 1, needed: 2 }));
        guard.sample(NodeId(2), ping(&guard, &clock.beside(0)));
        guard.sample(NodeId(3), ping(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Err(ClockFault::Off { offset_ms: 2_000 }));

        clock.jump_to(0);
        assert!(!guard.trusted(), "a second jump, back to the true time, needs confirming too");
        guard.sample(NodeId(2), ping(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Ok(clock.wall()));
    }

    #[tokio::test(start_paused = true)]
    async fn response_that_reveals_a_jump_counts_as_received_after_it() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        guard.sample(NodeId(2), ping(&guard, &clock.beside(0)));
        clock.jump_to(-9_000);
        let peers = clock.beside(-9_000);
        guard.sample(NodeId(3), ping(&guard, &peers));
        assert!(guard.trusted(), "node 3 was sampled after the jump and agrees");
    }

    #[tokio::test(start_paused = true)]
    async fn estimates_follow_the_peer_and_fall_back_on_the_own_clock() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        let peer = clock.beside(-300);
        assert_eq!(guard.estimate(NodeId(2)), clock.wall());
        guard.sample(NodeId(2), ping(&guard, &peer));
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(guard.estimate(NodeId(2)), peer.wall());
        assert_eq!(guard.estimate(OWN), clock.wall());
    }

    #[tokio::test(start_paused = true)]
    async fn non_members_do_not_affect_the_time_estimate() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        guard.sample(NodeId(9), ping(&guard, &clock.beside(0)));
        guard.sample(OWN, ping(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Err(ClockFault::Unconfirmed { responding: 1, needed: 2 }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stamp_more_than_twice_the_skew_ahead_is_too_far_ahead() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        let bound = MAX_CLOCK_SKEW.times(2);
        assert_eq!(guard.too_far_ahead(clock.wall().plus(bound)), None);
        let over = bound.plus(Millis::new(1));
        assert_eq!(guard.too_far_ahead(clock.wall().plus(over)), Some(over));
        assert_eq!(guard.too_far_ahead(Timestamp::ZERO), None);
    }

    /// Pauses once, for a second, between the wall clock and boot-time clock reads.
    struct Sleepy {
        inner: SimulatedClock,
        sleeps: std::sync::atomic::AtomicBool,
        slept_ms: std::sync::atomic::AtomicU64,
    }

    impl Clock for Sleepy {
        fn wall(&self) -> Timestamp {
            use std::sync::atomic::Ordering::SeqCst;
            let wall = self.inner.wall().plus(Millis::new(self.slept_ms.load(SeqCst)));
            if self.sleeps.swap(false, SeqCst) {
                self.slept_ms.fetch_add(1000, SeqCst);
            }
            wall
        }

        fn boot(&self) -> Duration {
            let slept_ms = self.slept_ms.load(std::sync::atomic::Ordering::SeqCst);
            self.inner.boot() + Duration::from_millis(slept_ms)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn suspend_between_two_readings_is_not_a_jump() {
        let clock = Arc::new(Sleepy {
            inner: SimulatedClock::new(0),
            sleeps: false.into(),
            slept_ms: 0.into(),
        });
        let guard = ClockGuard::new(clock.clone(), OWN, vec![OWN, NodeId(2), NodeId(3)]);
        let boot = guard.boot();
        guard.sample(NodeId(2), PingRound { sent_at: boot, wall: clock.wall(), received_at: boot });
        assert!(guard.trusted());
        clock.sleeps.store(true, std::sync::atomic::Ordering::SeqCst);
        assert!(guard.trusted());
    }
}
